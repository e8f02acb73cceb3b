//! Creates the parent nodes of keys, and the library's own nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Call;

use crate::connection::Settings;
use crate::connection::wire::{Multi, Session, Write};
use crate::error::{Cause, explain};
use crate::keys::plan::{Role, Step};
use crate::state::Ensemble;
use crate::state::acls::Lookup;
use crate::znode::layout::RESERVED;
use crate::znode::{Acl, Mode, acl, path};

/// When the servers may remove a new container. They keep one that has never had a child (`ContainerManager.getCandidates`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Whenever it is empty, so that a refused write leaves nothing behind.
    WhenEmpty,
    /// Only after it has had a child, so that it cannot be removed before the write arrives.
    AfterUse,
}

/// The parent nodes that one commit has created.
#[derive(Default)]
pub(crate) struct Parents {
    has_created: bool,
    /// The containers that the servers keep until they have had a child.
    awaiting_use: BTreeSet<String>,
}

impl Parents {
    pub(crate) const fn has_created(&self) -> bool {
        self.has_created
    }

    /// Creates the parent nodes and generation nodes that these steps need. Returns the denied generation nodes.
    ///
    /// If a commit needs its parents a second time, the servers have probably removed them, so they now stay until they are used.
    pub(crate) async fn create(
        &mut self,
        ensemble: &Ensemble,
        client: &Session,
        steps: &[Step],
    ) -> Result<Vec<String>> {
        let value_nodes: Vec<&str> = steps.iter().filter(|step| step.creates()).map(|step| &*step.path).collect();
        let generations = steps.iter().filter(|step| step.role == Role::Generation);
        let generations: Vec<&str> = generations.map(|step| &*step.path).collect();
        let removal = if self.has_created { Removal::AfterUse } else { Removal::WhenEmpty };
        self.has_created = true;
        if removal == Removal::AfterUse {
            let directories = value_nodes.iter().map(|node| path::parent(node));
            let containers = directories.filter(|path| *path != "/" && !ensemble.layout().is_plain(path));
            self.awaiting_use.extend(containers.map(str::to_owned));
        }
        create(ensemble, client, &value_nodes, &generations, removal).await
    }

    /// Lets the servers remove the containers of a refused write, by adding and deleting a child in each. A failure leaves
    /// only an empty container, so it is not reported.
    pub(crate) async fn abandon(self, client: &Session, settings: &Settings) {
        if self.awaiting_use.is_empty() {
            return;
        }
        let acl = settings.acl();
        let uses = self
            .awaiting_use
            .iter()
            .map(|directory| client.multi(passing_child(&format!("{directory}/{RESERVED}=="), &acl)));
        join_all(uses).await;
    }
}

/// Creates the parents of `value_nodes`, and `generations` with their barriers. It is not an error if a parent disappears in the
/// meantime, because the caller retries. Returns the generation nodes that the user may not create.
///
/// A parent is a container, which the servers remove once it is empty. In the plain layout it is persistent, because it can get a
/// value. So is a domain's znode, whose ACL would vanish with it.
///
/// # Errors
/// `PermissionDenied` if the user may not create a missing directory above a value node.
pub(crate) async fn create(
    ensemble: &Ensemble,
    client: &Session,
    value_nodes: &[&str],
    generations: &[&str],
    removal: Removal,
) -> Result<Vec<String>> {
    let barriers: BTreeSet<String> = generations.iter().map(|node| path::barrier_beside(node)).collect();
    let own: BTreeSet<&str> = barriers.iter().map(String::as_str).chain(generations.iter().copied()).collect();
    let directories = value_nodes.iter().chain(&own).flat_map(|node| path::ancestors(node));
    // A directory sorts before everything below it.
    let paths: BTreeSet<&str> = directories.chain(own.iter().copied()).collect();
    let lookups = try_join_all(paths.iter().map(|path| ensemble.acls.read(client, path))).await?;
    let found: BTreeMap<&str, Lookup> = paths.iter().copied().zip(lookups).collect();
    let mut missing = Vec::new();
    for path in paths.into_iter().filter(|path| matches!(found.get(path), Some(Lookup::Absent))) {
        missing.push((path, acl_of(ensemble, client, path, &own, &found).await?));
    }
    let create = |path: &str, acl: &[Acl]| {
        let is_plain = ensemble.layout().is_plain(path);
        let stays = is_plain || own.contains(path) || ensemble.domains.lock().contains(path);
        let node =
            Write::Create { path, value: b"", acl, mode: if stays { Mode::Persistent } else { Mode::Container } };
        // Once a node has had a child, the plain layout never lists it, and the servers can remove it if it is a container. The
        // child's name is invalid as a key in the node's layout.
        let child = format!("{path}/{RESERVED}{}", if is_plain { "=" } else { "==" });
        let needs_child = is_plain || (!stays && removal == Removal::WhenEmpty);
        client.multi([node].into_iter().chain(passing_child(&child, acl).into_iter().filter(|_| needs_child)))
    };
    let requests: Vec<_> =
        missing.iter().map(|(path, acl)| (*path, acl.as_ref().map(|acl| create(path, acl)))).collect();
    let mut refused = Vec::new();
    for (path, request) in requests {
        let outcome = match request {
            Some(request) => request.await.map_err(|cause| explain(Call::Read, cause))?,
            None => Multi::Refused { index: 0, cause: Cause::NoAuth },
        };
        match outcome {
            Multi::Applied { .. } | Multi::Refused { cause: Cause::NodeExists | Cause::NoNode, .. } => {}
            // Only the temporary child was rejected. The caller's next attempt omits it.
            Multi::Refused { index: 1.., .. } if !ensemble.layout().is_plain(path) => {}
            // Another user may have created it in the meantime.
            Multi::Refused { cause: Cause::NoAuth, .. } => refused.push((path, client.exists(path))),
            Multi::Refused { cause, .. } => return Err(explain(Call::Read, cause)),
        }
    }
    let mut denied = Vec::new();
    for (path, stat) in refused {
        match stat.await {
            Ok(None) => {}
            Ok(Some(_)) | Err(Cause::NoAuth) => continue,
            Err(cause) => return Err(explain(Call::Read, cause)),
        }
        let needs = |node: &str| node.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        if value_nodes.iter().copied().any(needs) {
            let message = format!("the user may not create the znode {path}; create it with permissions for this user");
            return Err(Error::new(ErrorKind::PermissionDenied, message).with_source(Cause::NoAuth));
        }
        denied.extend(generations.iter().copied().filter(|node| needs(node)).map(str::to_owned));
    }
    Ok(denied)
}

/// Returns the ACL of a missing node, or `None` if the user may not read or use the one that it would inherit.
///
/// With a login, the generation nodes are shared with the other writers of their top-level znode, because only then can they be
/// trusted. They hold no data.
async fn acl_of(
    ensemble: &Ensemble,
    client: &Session,
    path: &str,
    own_nodes: &BTreeSet<&str>,
    found: &BTreeMap<&str, Lookup>,
) -> Result<Option<Arc<[Acl]>>> {
    if let Some(login) = ensemble.sessions.settings.login() {
        login.learn_hash(client, path).await?;
        let is_generations = own_nodes.iter().any(|node| path::parent(node) == path) && path.ends_with("/gen");
        let permissions = if is_generations { Acl::READ | Acl::CREATE } else { acl::UPDATE };
        let top = path.rsplit_once("/_kvdb/").map(|(top, _)| if top.is_empty() { "/" } else { top });
        let writers = match top.filter(|_| is_generations || own_nodes.contains(path)).and_then(|top| found.get(top)) {
            Some(Lookup::Known(top)) => &top.entries[..],
            _ => &[],
        };
        return Ok(Some(acl::shared_with_writers(&login.acl(), writers, permissions).into()));
    }
    let nearest =
        path::upwards(path).filter_map(|path| found.get(path)).find(|lookup| !matches!(lookup, Lookup::Absent));
    let Some(Lookup::Known(ancestor)) = nearest else { return Ok(None) };
    ensemble.acls.remember(path, ancestor);
    match ancestor.for_children(client).await {
        Err(error) if error == ErrorKind::PermissionDenied => Ok(None),
        acl => acl.map(Some),
    }
}

/// Returns the steps that create a znode and delete it again.
const fn passing_child<'a>(path: &'a str, acl: &'a [Acl]) -> [Write<'a>; 2] {
    [Write::Create { path, value: b"", acl, mode: Mode::Persistent }, Write::Delete { path, version: None }]
}
