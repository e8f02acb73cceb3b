//! Administration: checks a request and sends it to the store.

use std::time::Duration;

use super::core::Core;
use super::deadline::Deadline;
use crate::{AdminReply, AdminRequest, CallOptions, Capabilities, Error, Key, Result, Revision, UserGrant};

impl Core {
    pub(super) async fn compact(&self, before: Revision, options: CallOptions) -> Result<()> {
        self.require(Capabilities::COMPACT)?;
        // Compaction is idempotent, so it is retried like a read if the outcome is unknown.
        self.deadline(options.timeout).read(|| self.backend.compact(before)).await
    }

    pub(super) async fn admin(&self, request: AdminRequest, options: CallOptions) -> Result<AdminReply> {
        self.require(request.needs())?;
        let limit = match request {
            AdminRequest::Defragment { timeout, .. } if timeout.is_zero() => AdminRequest::DEFRAGMENT_TIMEOUT,
            AdminRequest::Defragment { timeout, .. } => timeout,
            // A backup takes as long as the disk needs.
            AdminRequest::Backup { .. } => options.timeout.unwrap_or(Duration::MAX),
            _ => options.timeout.unwrap_or(self.timeout),
        };
        let mut deadline = Deadline::new(limit);
        match request {
            AdminRequest::GrantUserAccess { name, permission, subtree } => {
                for subtree in self.subtrees(&subtree)? {
                    let request = AdminRequest::GrantUserAccess { name: name.clone(), permission, subtree };
                    self.administer(&request, &mut deadline).await?;
                }
                Ok(AdminReply::Done)
            }
            AdminRequest::RevokeUserAccess { name, subtree } => {
                for subtree in self.subtrees(&subtree)? {
                    let request = AdminRequest::RevokeUserAccess { name: name.clone(), subtree };
                    self.administer(&request, &mut deadline).await?;
                }
                Ok(AdminReply::Done)
            }
            AdminRequest::ListMembers { within } => {
                let within = Some(within.unwrap_or(limit / 4));
                self.administer(&AdminRequest::ListMembers { within }, &mut deadline).await
            }
            request => match self.administer(&request, &mut deadline).await? {
                AdminReply::Users(mut users) => {
                    users.values_mut().for_each(|grants| self.inside(grants));
                    Ok(AdminReply::Users(users))
                }
                reply => Ok(reply),
            },
        }
    }

    /// Returns the absolute prefixes that a grant covers. `a/*` is the same as `a/`, and `*` is the whole domain.
    fn subtrees(&self, prefix: &str) -> Result<Vec<String>> {
        let directory = prefix.strip_suffix('*').filter(|rest| rest.is_empty() || rest.ends_with('/'));
        let text = |prefix: Key| {
            String::from_utf8(prefix.as_bytes().to_vec()).map_err(|source| {
                Error::invalid("users are granted directories whose names are UTF-8").with_source(source)
            })
        };
        self.domain.places(directory.unwrap_or(prefix))?.into_iter().map(text).collect()
    }

    /// Drops the grants that don't apply to this domain, and makes the other paths relative to it.
    fn inside(&self, grants: &mut Vec<UserGrant>) {
        grants.retain_mut(|grant| match self.domain.directory_at(&grant.subtree) {
            Some(directory) => {
                grant.subtree = directory;
                true
            }
            None => false,
        });
        grants.sort_by(|a, b| a.subtree.cmp(&b.subtree));
    }

    async fn administer(&self, request: &AdminRequest, deadline: &mut Deadline) -> Result<AdminReply> {
        if request.repeats() {
            return deadline.read(|| self.backend.admin(request)).await;
        }
        deadline.write(|| self.backend.admin(request)).await
    }
}
