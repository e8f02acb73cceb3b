//! Keeps directories from being removed during a commit.
//!
//! A count check (see `plan.rs`) relies on the number of znodes ever created in a directory. In the native layout, the servers
//! remove empty directories, which resets that count. An *anchor* is an ephemeral child that keeps the directory non-empty.

use std::collections::BTreeMap;

use kvdb_core::Result;
use kvdb_net::Call;

use crate::connection::wire::{Session, Write};
use crate::error::{Cause, explain};
use crate::znode::layout::RESERVED;
use crate::znode::{Acl, Mode, path};

/// One commit's anchors, which are deleted on drop.
pub(crate) struct Anchors<'a> {
    client: &'a Session,
    by_directory: BTreeMap<String, String>,
}

impl<'a> Anchors<'a> {
    pub(crate) fn new(client: &'a Session) -> Self {
        Self { client, by_directory: BTreeMap::new() }
    }

    pub(crate) fn has(&self, directory: &str) -> bool {
        self.by_directory.contains_key(directory)
    }

    /// Anchors a directory. Does nothing if the directory no longer exists.
    pub(crate) async fn add(&mut self, directory: &str, acl: &[Acl]) -> Result<()> {
        // Lists and watches ignore this name: it ends like a value node, but no key has it.
        let anchor = path::child(directory, &format!("{RESERVED}-{:016x}==", rand::random::<u64>()));
        self.by_directory.insert(directory.to_owned(), anchor.clone());
        match self.client.write(Write::Create { path: &anchor, value: b"", acl, mode: Mode::Ephemeral }).await {
            Ok(_) => {}
            Err(Cause::NoNode) => drop(self.by_directory.remove(directory)),
            Err(cause) => return Err(explain(Call::Read, cause)),
        }
        Ok(())
    }
}

impl Drop for Anchors<'_> {
    fn drop(&mut self) {
        for anchor in self.by_directory.values() {
            // The request is sent without being awaited. If it is lost, the znode ends with the session.
            drop(self.client.write(Write::Delete { path: anchor, version: None }));
        }
    }
}
