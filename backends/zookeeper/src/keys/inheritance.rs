//! Chooses the ACLs of new znodes. ZooKeeper itself inherits nothing, so a new znode would be open to everyone.
//!
//! | new znode | ACL |
//! |---|---|
//! | one that replaces a znode, as a leased put does | that znode's |
//! | any other, with a login | the user's alone |
//! | any other, without a login | that of its nearest existing ancestor |
//!
//! ACLs are cached. Most commits read the `Stat` of each key's parent anyway, which shows whether the cached ACL is current. A commit
//! that reads nothing first sends a `getACL` along with its multi, and corrects its znodes if the cached ACL was outdated. A lock's
//! waiter needs no `getACL`, because it lists its directory along with its multi, and that reply has the directory's `Stat`.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Call;

use crate::connection::wire::Session;
use crate::error::{Cause, explain};
use crate::keys::plan::{Act, Role, Step, View};
use crate::state::acls::{Acls, Lookup};
use crate::znode::{Acl, Stat, acl, path};

/// The ACLs that a multi's steps create their znodes with.
#[derive(Default)]
pub(crate) struct Chosen {
    /// By the index of the step. Other znodes exist only within the multi.
    by_step: BTreeMap<usize, Arc<[Acl]>>,
    /// The steps whose ACL comes from the cache, and may be outdated.
    unchecked: Vec<usize>,
}

impl Chosen {
    pub(crate) fn of(&self, step: usize) -> Option<&[Acl]> {
        self.by_step.get(&step).map(|acl| &**acl)
    }

    /// Returns the znodes whose ACL may be outdated, by their directory.
    fn assumed<'a>(&'a self, steps: &'a [Step]) -> BTreeMap<&'a str, Vec<Assumed<'a>>> {
        let mut directories: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (step, acl) in self.unchecked.iter().filter_map(|index| steps.get(*index).zip(self.of(*index))) {
            directories.entry(path::parent(&step.path)).or_default().push(Assumed { path: &step.path, acl });
        }
        directories
    }
}

impl Acls {
    /// Chooses the ACL of each znode that outlasts the multi. `own` is the entry of the user who has logged in.
    pub(crate) async fn choose(
        &self,
        client: &Session,
        steps: &[Step],
        view: &View,
        own: Option<&Acl>,
    ) -> Result<Chosen> {
        let mut chosen = Chosen::default();
        // The requests of a large batch share one round trip.
        let mut choices = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            if !matches!((&step.act, step.role), (Act::Create { .. }, Role::Op(_) | Role::Directory)) {
                continue;
            }
            let is_replacement = matches!(step.role, Role::Op(_)) && view.of(&step.path).is_some();
            if is_replacement || own.is_none() {
                choices.push(async move {
                    let kept = if is_replacement { kept(client, &step.path, own).await? } else { None };
                    Ok::<_, Error>((index, step, kept))
                });
            }
        }
        let mut directories: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for (index, step, kept) in try_join_all(choices).await? {
            if let Some(kept) = kept {
                chosen.by_step.insert(index, kept);
            } else if own.is_none() {
                directories.entry(path::parent(&step.path)).or_default().push(index);
            }
        }
        let inherited = directories.keys().map(|directory| self.inherit(client, directory, view.stat_of(directory)));
        for (inherited, indexes) in try_join_all(inherited).await?.into_iter().zip(directories.values()) {
            chosen.by_step.extend(indexes.iter().map(|index| (*index, Arc::clone(&inherited.acl))));
            if !inherited.is_checked {
                chosen.unchecked.extend(indexes);
            }
        }
        Ok(chosen)
    }

    async fn inherit(&self, client: &Session, directory: &str, stat: Option<&Stat>) -> Result<Inherited> {
        let cached = self.last_known(directory);
        let lookup = match (stat, cached) {
            (Some(stat), _) => self.current(client, directory, stat).await?,
            // If the cached ACL is unusable, the present one may not be.
            (None, Some(cached)) => match cached.for_children(client).await {
                Ok(acl) if acl::is_correctable(&acl) => return Ok(Inherited { acl, is_checked: false }),
                _ => Lookup::Absent,
            },
            (None, None) => Lookup::Absent,
        };
        let lookup = if matches!(lookup, Lookup::Absent) { self.nearest(client, directory).await? } else { lookup };
        let Lookup::Known(known) = lookup else { return Err(hidden(directory)) };
        // Another client may create a missing directory with its own ACL before the multi arrives.
        Ok(Inherited { acl: known.for_children(client).await?, is_checked: known.path == directory })
    }

    /// Asks for the ACLs that `chosen` has assumed, except for that of the directory `listed`. Call this just before the multi is
    /// sent, and await it if that has been applied.
    pub(crate) fn correct<'a>(
        &'a self,
        client: &'a Session,
        steps: &'a [Step],
        chosen: &'a Chosen,
        listed: Option<&str>,
    ) -> impl Future<Output = ()> + use<'a> {
        let unlisted = chosen.assumed(steps).into_iter().filter(|(directory, _)| Some(*directory) != listed);
        let lookups: Vec<_> = unlisted.map(|(directory, made)| (self.read(client, directory), made)).collect();
        async move {
            for (lookup, made) in lookups {
                replace_outdated(client, lookup.await, made).await;
            }
        }
    }

    /// Corrects the znodes that an applied multi has created in a directory that was listed after it. `stat` is `None` if the listing
    /// has failed. This sends no request if the `Stat` shows that the cached ACL is current.
    pub(crate) async fn correct_listed(
        &self,
        client: &Session,
        steps: &[Step],
        chosen: &Chosen,
        directory: &str,
        stat: Option<&Stat>,
    ) {
        let Some(made) = chosen.assumed(steps).remove(directory) else { return };
        let lookup = match stat {
            Some(stat) => self.current(client, directory, stat).await,
            // A listing needs the permission `r`, whereas `a` is enough to read the ACL.
            None => self.read(client, directory).await,
        };
        replace_outdated(client, lookup, made).await;
    }
}

/// A znode that was created with a cached ACL.
struct Assumed<'a> {
    path: &'a str,
    acl: &'a [Acl],
}

/// Gives new znodes the ACL that they should have inherited from their directory. A znode keeps the assumed ACL if this fails,
/// because its write has succeeded.
async fn replace_outdated(client: &Session, directory: Result<Lookup>, made: Vec<Assumed<'_>>) {
    let Ok(Lookup::Known(known)) = directory else { return };
    let Ok(present) = known.for_children(client).await else { return };
    let outdated = made.into_iter().filter(|znode| *znode.acl != *present);
    join_all(outdated.map(|znode| client.set_acl(znode.path, &present))).await;
}

struct Inherited {
    acl: Arc<[Acl]>,
    /// Whether it comes from the directory's present ACL.
    is_checked: bool,
}

/// Returns the ACL of a znode that is about to be replaced, if anything of it can be copied.
async fn kept(client: &Session, path: &str, own: Option<&Acl>) -> Result<Option<Arc<[Acl]>>> {
    match client.get_acl(path).await {
        Ok((entries, _)) => Ok(Some(acl::copy(&entries, own)).filter(|copied| !copied.is_empty()).map(Arc::from)),
        Err(Cause::NoNode | Cause::NoAuth) => Ok(None),
        Err(cause) => Err(explain(Call::Read, cause)),
    }
}

fn hidden(directory: &str) -> Error {
    let message = format!(
        "the user may not read the ACL that a new znode in {directory} would inherit; give this client the permission `r` there, \
         or log in"
    );
    Error::new(ErrorKind::PermissionDenied, message).with_source(Cause::NoAuth)
}
