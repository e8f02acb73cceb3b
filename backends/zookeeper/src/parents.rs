//! Creates the parent nodes of keys, and the library's own nodes.

use std::collections::BTreeSet;

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _, err, join_all};
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Call;
use zookeeper::{Acls, Client, CreateMode, CreateOptions, Error as Cause, MultiWriteError};

use crate::client::Settings;
use crate::error::explain;
use crate::layout::RESERVED;
use crate::path;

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
    /// Like [`create`]. If a commit needs its parents a second time, the servers have probably removed them, so they now
    /// stay until they are used.
    pub(crate) async fn create(
        &mut self,
        client: &Client,
        value_nodes: &[&str],
        generations: &[&str],
        settings: &Settings,
    ) -> Result<Vec<String>> {
        let removal = if self.has_created { Removal::AfterUse } else { Removal::WhenEmpty };
        self.has_created = true;
        if removal == Removal::AfterUse {
            let directories = value_nodes.iter().map(|node| path::parent(node));
            let containers = directories.filter(|path| *path != "/" && !settings.layout.is_plain(path));
            self.awaiting_use.extend(containers.map(str::to_owned));
        }
        create(client, value_nodes, generations, removal, settings).await
    }

    /// Lets the servers remove the containers of a refused write, by adding and deleting a child in each. A failure leaves
    /// only an empty container, so it is not reported.
    pub(crate) async fn abandon(self, client: &Client, settings: &Settings) {
        if self.awaiting_use.is_empty() {
            return;
        }
        let acl = settings.acl();
        let options = CreateMode::Persistent.with_acls(Acls::new(&acl));
        let uses = self.awaiting_use.iter().map(async |directory| {
            let child = format!("{directory}/{RESERVED}==");
            let mut writer = client.new_multi_writer();
            writer.add_create(&child, b"", &options)?;
            writer.add_delete(&child, None)?;
            writer.commit().await.map_err(Cause::from)
        });
        join_all(uses).await;
    }
}

/// Creates the parents of `value_nodes`. Except in the plain layout they are containers, which the servers remove once they
/// are empty. Also creates `generations` and their barriers as persistent nodes. All requests are pipelined. It is not an
/// error if a parent disappears in the meantime, because the caller retries. Returns the generation nodes that the user may
/// not create.
///
/// # Errors
/// `PermissionDenied` if the user may not create a missing directory above a value node.
pub(crate) async fn create(
    client: &Client,
    value_nodes: &[&str],
    generations: &[&str],
    removal: Removal,
    settings: &Settings,
) -> Result<Vec<String>> {
    let barriers: BTreeSet<String> = generations.iter().map(|node| path::barrier_beside(node)).collect();
    let own: Vec<&str> = barriers.iter().map(String::as_str).chain(generations.iter().copied()).collect();
    let mut directories = BTreeSet::new();
    for node in value_nodes.iter().chain(&own) {
        let mut directory = path::parent(node);
        while directory != "/" && directories.insert(directory) {
            directory = path::parent(directory);
        }
    }
    let acl = settings.acl();
    let acls = Acls::new(&acl);
    let (container, stays) = (CreateMode::Container.with_acls(acls), CreateMode::Persistent.with_acls(acls));
    // A directory sorts before everything below it. In the plain layout a directory can get a value, so it must stay
    // when its last child is deleted.
    let mode = |path: &str| if settings.layout.is_plain(path) { &stays } else { &container };
    let wanted = directories.into_iter().map(|path| (path, mode(path))).chain(own.iter().map(|path| (*path, &stays)));
    let create = |path, options| match settings.layout.is_plain(path) {
        true => create_unseen(client, path, "=", options).map_err(Cause::from).boxed(),
        false if removal == Removal::WhenEmpty && !own.contains(&path) => {
            let created = create_unseen(client, path, "==", options).map(|created| match created {
                // Only the temporary child was rejected. The caller's next attempt omits it.
                Err(MultiWriteError::OperationFailed { index: 1.., .. }) => Ok(()),
                created => created.map_err(Cause::from),
            });
            created.boxed()
        }
        false => client.create(path, b"", options).map_ok(drop).boxed(),
    };
    let requests: Vec<_> = wanted.map(|(path, options)| (path, create(path, options))).collect();
    let mut refused = Vec::new();
    for (path, request) in requests {
        match request.await {
            Ok(()) | Err(Cause::NodeExists | Cause::NoNode) => {}
            // A user who may not create a directory may still use an existing one.
            Err(Cause::NoAuth) => refused.push((path, client.check_stat(path))),
            Err(cause) => return Err(explain(Call::Read, cause)),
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

/// Creates a parent node, and adds and deletes a temporary child in the same multi. Because the node has had a child, the
/// plain layout never lists it, and the servers can remove it if it is a container. `suffix` must make the child's name
/// invalid as a key in that layout.
fn create_unseen<'a>(
    client: &'a Client,
    path: &'a str,
    suffix: &str,
    options: &'a CreateOptions<'a>,
) -> BoxFuture<'a, std::result::Result<(), MultiWriteError>> {
    let child = format!("{path}/{RESERVED}{suffix}");
    let mut writer = client.new_multi_writer();
    let added = writer
        .add_create(path, b"", options)
        .and_then(|()| writer.add_create(&child, b"", options))
        .and_then(|()| writer.add_delete(&child, None));
    match added {
        Ok(()) => writer.commit().map_ok(drop).boxed(),
        Err(source) => err(MultiWriteError::RequestFailed { source }).boxed(),
    }
}
