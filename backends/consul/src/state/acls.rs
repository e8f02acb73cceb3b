//! Remembers whether the cluster uses ACLs.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::connection::{ApiRequest, Client};
use crate::error::has_text;

/// How long the answer that ACLs are disabled is trusted. Enabling them takes a restart of every server.
const WITHOUT_ACLS_FOR: Duration = Duration::from_mins(1);

/// What the agent has said about its ACLs.
#[derive(Debug, Default)]
pub(crate) struct Acls(Mutex<AclState>);

#[derive(Clone, Copy, Debug, Default)]
enum AclState {
    #[default]
    Unknown,
    Disabled(Instant),
    Enabled,
}

impl Acls {
    /// Returns `false` only if the agent has recently reported that ACLs are disabled.
    pub(crate) async fn may_be_enabled(&self, client: &Client) -> bool {
        match *self.0.lock() {
            AclState::Enabled => return true,
            AclState::Disabled(since) if since.elapsed() < WITHOUT_ACLS_FOR => return false,
            AclState::Disabled(_) | AclState::Unknown => {}
        }
        // This endpoint needs no permission.
        let reply = client.send(&ApiRequest::get("/v1/acl/replication")).await;
        let is_disabled = reply.is_err_and(|error| has_text(&error, "ACL support disabled"));
        *self.0.lock() = if is_disabled { AclState::Disabled(Instant::now()) } else { AclState::Enabled };
        !is_disabled
    }
}
