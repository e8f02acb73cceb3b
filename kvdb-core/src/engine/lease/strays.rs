//! Stray keys: keys that this handle has deleted, and that came back because the store has lost its last writes
//! (contract 8.17).
//!
//! A stray key does not expire while the handle renews its lease for other keys, and no other client can know that the key is
//! unused. No store reports every loss of writes. So after the first release on a lease, the handle compares the keys of that
//! lease with the keys in use, once per TTL.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::engine::Engine;
use crate::engine::core::Core;
use crate::engine::lock::claim_of;
use crate::types::Mutex;
use crate::{Batch, Capabilities, Entry, ErrorKind, Guard, Key, KeyRange, Lease, LeaseId, Op, Result, key_text};

/// Without LEASE_INFO, at most so many directories are listed one by one. Beyond that, the whole scope is listed.
const DIRECTORIES: usize = 8;

/// The keys that are in use on a lease which serves one key after another.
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
    /// The numbers of users. The next waiter can get an id before the last one with that id has ended.
    in_use: HashMap<Key, usize>,
    /// The directories in which a key was given up; at most one more than [`DIRECTORIES`].
    directories: BTreeSet<Vec<u8>>,
    /// The keys that were given up and are not in use again, such as by a waiter with the same id. Only these can be strays.
    given_up: BTreeSet<Key>,
    /// Whether there were too many of them to keep.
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

    /// Notes that a user of a key has ended.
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
                // Also after `LeaseNotFound`: the store can lose the end of the lease before a keep-alive has noticed that end.
                Err(error) => tracing::debug!(%error, "the keys of a lease cannot be checked; trying again later"),
            }
        }
    }

    async fn delete_strays(&self, core: &Arc<Core>) -> Result<()> {
        for entry in self.candidates(core).await? {
            // Checked after the read: a key is attached before it is written, so the user of this entry has ended. A later
            // user of the key has another revision.
            if entry.lease.as_ref() == Some(&self.lease) && self.is_stray(&entry.key) {
                let batch = delete_stray(&entry, self.has_claims);
                core.deadline(None).harmless(|| core.backend.commit(&batch)).await?;
            }
        }
        Ok(())
    }

    /// Reads entries that include all strays. Sends nothing if no key can be one.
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

/// Deletes a stray and its claim, unless the key was written since it was read.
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
    /// Deletes the strays of a recipe's lease in the directory of `key`, until the returned function is dropped. The recipe
    /// calls that function with the name of a key in the directory before it writes the key, and with `None` once the
    /// key is deleted. The lease has one key at a time.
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
