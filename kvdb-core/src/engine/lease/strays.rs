//! Deletes *stray* keys, which this handle had deleted but which reappeared because the store lost its latest writes
//! (contract 8.17).
//!
//! A stray doesn't expire while the handle renews its lease for other keys, and other clients cannot tell that it is
//! unused. No store reports every loss of writes, so after a lease's first release, the handle compares the lease's
//! keys with the keys in use once per TTL.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::engine::Engine;
use crate::engine::core::Core;
use crate::engine::lock::claim_of;
use crate::types::Mutex;
use crate::{Batch, Capabilities, Entry, ErrorKind, Guard, Key, KeyRange, Lease, LeaseId, Op, Result, key_text};

/// Without LEASE_INFO, up to this many directories are listed individually. Beyond that, the whole scope is listed.
const DIRECTORIES: usize = 8;

/// Tracks which keys are in use on a lease that is reused for many keys.
#[derive(Debug)]
pub(super) struct LeaseKeys {
    lease: LeaseId,
    /// The prefix of all these keys. Users can attach other keys to the lease, which are never strays.
    scope: Key,
    /// Whether a key can have a claim, see `lock/delay.rs`.
    has_claims: bool,
    /// Never locked across an await.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Each key's reference count. A waiter can reuse an id before the previous waiter has detached it.
    in_use: HashMap<Key, usize>,
    /// The directories of released keys. Holds at most [`DIRECTORIES`] + 1 entries.
    directories: BTreeSet<Vec<u8>>,
    /// Keys that were released and have not been reused, for example by a waiter with the same id. Only these can be
    /// strays.
    given_up: BTreeSet<Key>,
    /// Whether too many keys were released to track in `given_up`.
    has_given_up_many: bool,
}

impl State {
    fn suspect_directories(&self) -> Vec<KeyRange> {
        let has_suspects = self.has_given_up_many || !self.given_up.is_empty();
        self.directories.iter().filter(|_| has_suspects).map(|directory| KeyRange::prefix(directory)).collect()
    }
}

impl LeaseKeys {
    pub(super) fn new(lease: LeaseId, scope: Key, has_claims: bool) -> Arc<Self> {
        Arc::new(Self { lease, scope, has_claims, state: Mutex::default() })
    }

    /// Notes that a key is in use. Call this before the key is written.
    pub(super) fn attach(&self, key: Key) {
        let mut state = self.state.lock();
        state.given_up.remove(&key);
        *state.in_use.entry(key).or_default() += 1;
    }

    /// Releases one reference to a key.
    pub(super) fn detach(&self, key: &Key) {
        let mut state = self.state.lock();
        match state.in_use.get_mut(key) {
            Some(users) if *users > 1 => *users -= 1,
            _ => drop(state.in_use.remove(key)),
        }
        state.has_given_up_many |= state.given_up.len() >= DIRECTORIES;
        if !state.has_given_up_many && !state.in_use.contains_key(key) {
            state.given_up.insert(key.clone());
        }
        let directory = directory_of(key);
        if state.directories.len() <= DIRECTORIES && !state.directories.contains(directory) {
            state.directories.insert(directory.to_vec());
        }
    }

    fn is_stray(&self, key: &Key) -> bool {
        key.as_bytes().starts_with(self.scope.as_bytes()) && !self.state.lock().in_use.contains_key(key)
    }

    /// Deletes the strays once per TTL. Resolves when the handle or the store has ended.
    pub(super) async fn sweep(self: Arc<Self>, core: Weak<Core>, ttl: Duration) {
        loop {
            tokio::time::sleep(ttl).await;
            let Some(core) = core.upgrade().filter(|core| !core.is_closed()) else { return };
            match self.delete_strays(&core).await {
                Ok(()) => {}
                Err(error) if *error.kind() == ErrorKind::StoreGone => return,
                // Continue even after `LeaseNotFound`: the store can lose the write that ended the lease before a
                // keep-alive notices.
                Err(error) => tracing::debug!(%error, "the keys of a lease cannot be checked; trying again later"),
            }
        }
    }

    async fn delete_strays(&self, core: &Arc<Core>) -> Result<()> {
        for entry in self.candidates(core).await? {
            // Check after the read. Keys are attached before they are written, so if this key is not in use, its writer
            // has finished. A later writer's entry has a different revision.
            if entry.lease.as_ref() == Some(&self.lease) && self.is_stray(&entry.key) {
                let batch = delete_stray(&entry, self.has_claims);
                core.deadline(None).harmless(|| core.backend.commit(&batch)).await?;
            }
        }
        Ok(())
    }

    /// Returns a superset of the strays. Does not contact the store if there cannot be any.
    async fn candidates(&self, core: &Arc<Core>) -> Result<Vec<Entry>> {
        let mut directories = self.state.lock().suspect_directories();
        let mut entries = Vec::new();
        if !directories.is_empty() && core.has(Capabilities::LEASE_INFO) {
            for key in core.deadline(None).read(|| core.backend.lease_info(&self.lease)).await?.keys {
                let key = key_text::to_bytes(&key).ok().map(|key| Key::new(key.into_owned()));
                if let Some(key) = key.filter(|key| self.is_stray(key)) {
                    entries.extend(core.fetch(&key, &mut core.deadline(None)).await?.entry);
                }
            }
            return Ok(entries);
        }
        if directories.len() > DIRECTORIES {
            directories = vec![KeyRange::prefix(self.scope.as_bytes())];
        }
        for directory in directories {
            entries.extend(core.present(&directory, core.deadline(None)).await?.0);
        }
        Ok(entries)
    }
}

/// Returns a batch that deletes a stray and its claim, unless the key has been written since it was read.
pub(crate) fn delete_stray(stray: &Entry, has_claim: bool) -> Batch {
    let keys = [stray.key.clone()].into_iter().chain(has_claim.then(|| claim_of(&stray.key)));
    Batch {
        guards: vec![Guard::Unchanged(stray.key.clone(), stray.modified)],
        ops: keys.map(|key| Op::Delete { key, previous: false }).collect(),
    }
}

/// Returns a key up to its last slash.
fn directory_of(key: &Key) -> &[u8] {
    let key = key.as_bytes();
    key.split_at(key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)).0
}

impl Engine {
    /// Deletes strays on a recipe's lease, in the directory of `key`, until the returned closure is dropped.
    ///
    /// The lease has one key at a time. The recipe must call the closure with a key's name, relative to the directory,
    /// before writing the key, and with `None` after deleting it.
    pub(crate) fn sweep(&self, lease: &Lease, key: &str) -> Result<impl FnMut(Option<&str>) + Send + Sync + use<>> {
        let scope = Key::copy_from(directory_of(&self.core.domain.key(key)?));
        let (keys, mut task) = (LeaseKeys::new(lease.id.clone(), scope, false), JoinSet::new());
        task.spawn_on(Arc::clone(&keys).sweep(Arc::downgrade(&self.core), lease.ttl), &self.core.runtime);
        let mut in_use: Option<Key> = None;
        Ok(move |name: Option<&str>| {
            // Moves the task into the function, so that both end together.
            let _task = &task;
            let key = name.map(|name| Key::new([keys.scope.as_bytes(), name.as_bytes()].concat()));
            if let Some(key) = &key {
                keys.attach(key.clone());
            }
            if let Some(last) = std::mem::replace(&mut in_use, key) {
                keys.detach(&last);
            }
        })
    }
}
