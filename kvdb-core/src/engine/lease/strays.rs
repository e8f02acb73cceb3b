//! Deletes *stray* keys, which this handle had deleted but which reappeared because the store lost its latest writes
//! (contract 8.17).
//!
//! A stray doesn't expire while the handle renews its lease for other keys, and other clients cannot tell that it is
//! unused. No store reports every loss of writes, so the handle checks once per TTL. While it is idle, that check is one small
//! request: for the lease's keys on a store with LEASE_INFO, and for a [`Witness`] on any other.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

use crate::engine::Engine;
use crate::engine::core::Core;
use crate::engine::lock::reservation_of;
use crate::{
    Batch, Bytes, Capabilities, Entry, ErrorKind, Guard, Key, KeyRange, Lease, LeaseId, Op, Outcome, Result, Revision,
    key_text,
};

/// Without LEASE_INFO, up to this many directories are listed individually. Beyond that, the whole scope is listed.
const DIRECTORIES: usize = 16;

/// Tracks which keys are in use on a lease that is reused for many keys.
#[derive(Debug)]
pub(super) struct LeaseKeys {
    lease: LeaseId,
    /// The prefix of all these keys. Users can attach other keys to the lease, which are never strays.
    scope: Key,
    /// Whether a key can have a reservation, see `lock/delay.rs`.
    has_reservations: bool,
    /// Never locked across an await.
    state: Mutex<KeyUsage>,
}

#[derive(Debug, Default)]
struct KeyUsage {
    /// Each key's reference count. A waiter can reuse an id before the previous waiter has detached it.
    in_use: HashMap<Key, usize>,
    /// The directories in which a stray can be, although the witness is intact.
    suspects: BTreeMap<Vec<u8>, Suspect>,
    /// The number of releases so far.
    releases: u64,
}

#[derive(Debug)]
struct Suspect {
    /// The number of the last release in the directory.
    release: u64,
    /// The released key, unless there are several. If a waiter with the same id reuses it, it cannot be a stray.
    only: Option<Key>,
}

impl KeyUsage {
    fn suspect(&mut self, directory: &[u8], key: Option<&Key>) {
        match self.suspects.get_mut(directory) {
            Some(suspect) => {
                suspect.release = self.releases;
                suspect.only.take_if(|only| Some(&*only) != key);
            }
            None => {
                _ = self.suspects.insert(directory.to_vec(), Suspect { release: self.releases, only: key.cloned() })
            }
        }
    }
}

/// A key on the lease that was written after the releases. A store loses its latest writes first, so no released key can come back
/// while the witness is intact.
struct Witness {
    key: Key,
    written: Option<Revision>,
}

impl Witness {
    /// Returns `true` once if the store has lost the witness.
    async fn is_lost(&mut self, core: &Core) -> Result<bool> {
        let Some(written) = self.written else { return Ok(false) };
        let found = core.fetch(&self.key, &mut core.deadline(None)).await?.entry;
        self.written = found.map(|entry| entry.modified).filter(|modified| *modified == written);
        Ok(self.written.is_none())
    }

    /// Returns whether the witness now follows all releases so far.
    async fn renew(&mut self, core: &Core, lease: &LeaseId) -> bool {
        let put = Op::Put { key: self.key.clone(), value: Bytes::new(), lease: Some(lease.clone()), previous: false };
        // Overwriting a witness that has just been lost would hide that loss.
        let intact = self.written.map(|written| Guard::Unchanged(self.key.clone(), written));
        let batch = Batch { guards: Vec::from_iter(intact), ops: vec![put] };
        let outcome = core.deadline(None).write(|| core.backend.commit(&batch)).await;
        let Ok(Outcome::Committed { revision, .. }) = outcome else { return false };
        self.written = Some(revision);
        true
    }
}

impl LeaseKeys {
    pub(super) fn new(lease: LeaseId, scope: Key, has_reservations: bool) -> Arc<Self> {
        Arc::new(Self { lease, scope, has_reservations, state: Mutex::default() })
    }

    /// Notes that a key is in use. Call this before the key is written.
    pub(super) fn attach(&self, key: Key) {
        let mut state = self.state.lock();
        let directory = directory_of(key.as_bytes());
        if state.suspects.get(directory).is_some_and(|suspect| suspect.only.as_ref() == Some(&key)) {
            state.suspects.remove(directory);
        }
        *state.in_use.entry(key).or_default() += 1;
    }

    /// Releases one reference to a key.
    pub(super) fn detach(&self, key: &Key) {
        let mut state = self.state.lock();
        if let Some(users) = state.in_use.get_mut(key).filter(|users| **users > 1) {
            *users -= 1;
            return;
        }
        state.in_use.remove(key);
        state.releases += 1;
        let directory = directory_of(key.as_bytes());
        if state.suspects.len() < DIRECTORIES || state.suspects.contains_key(directory) {
            state.suspect(directory, Some(key));
        } else {
            state.suspect(self.scope.as_bytes(), None);
        }
    }

    fn is_stray(&self, key: &Key) -> bool {
        key.as_bytes().starts_with(self.scope.as_bytes()) && !self.state.lock().in_use.contains_key(key)
    }

    /// Deletes the strays once per TTL. Resolves when the handle or the store has ended.
    pub(super) async fn sweep(self: Arc<Self>, core: Weak<Core>, ttl: Duration) {
        let mut witness = None;
        loop {
            let releases = self.state.lock().releases;
            tokio::time::sleep(ttl).await;
            let Some(core) = core.upgrade().filter(|core| !core.is_closed()) else { return };
            let witness = witness.get_or_insert_with(|| Witness {
                key: Key::from(format!("{}witness-{}", core.domain.all_locks(), self.lease)),
                written: None,
            });
            match self.check(&core, witness, releases).await {
                Ok(()) => {}
                Err(error) if *error.kind() == ErrorKind::StoreGone => return,
                // Continue even after `LeaseNotFound`: the store can lose the write that ended the lease before a
                // keep-alive notices.
                Err(error) => tracing::debug!(%error, "the keys of a lease cannot be checked; trying again later"),
            }
        }
    }

    /// Deletes the strays. If there are none, the witness replaces the suspects of the first `releases`, which are a TTL old.
    async fn check(&self, core: &Arc<Core>, witness: &mut Witness, releases: u64) -> Result<()> {
        let is_lost = witness.is_lost(core).await?;
        let has_old_suspects = {
            let mut state = self.state.lock();
            if is_lost {
                state.suspect(self.scope.as_bytes(), None);
            }
            if state.suspects.is_empty() {
                return Ok(());
            }
            state.suspects.values().any(|suspect| suspect.release <= releases)
        };
        let mut is_cleared =
            has_old_suspects && !core.has(Capabilities::LEASE_INFO) && witness.renew(core, &self.lease).await;
        for entry in self.candidates(core).await? {
            // Check after the read. Keys are attached before they are written, so if this key is not in use, its writer
            // has finished. A later writer's entry has a different revision.
            if entry.lease.as_ref() == Some(&self.lease) && entry.key != witness.key && self.is_stray(&entry.key) {
                is_cleared = false;
                let batch = delete_stray(&entry, self.has_reservations);
                core.deadline(None).harmless(|| core.backend.commit(&batch)).await?;
            }
        }
        if is_cleared {
            self.state.lock().suspects.retain(|_, suspect| suspect.release > releases);
        }
        Ok(())
    }

    /// Returns a superset of the strays.
    async fn candidates(&self, core: &Arc<Core>) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        if core.has(Capabilities::LEASE_INFO) {
            for key in core.deadline(None).read(|| core.backend.lease_info(&self.lease)).await?.keys {
                let key = key_text::to_bytes(&key).ok().map(|key| Key::new(key.into_owned()));
                if let Some(key) = key.filter(|key| self.is_stray(key)) {
                    entries.extend(core.fetch(&key, &mut core.deadline(None)).await?.entry);
                }
            }
            return Ok(entries);
        }
        for directory in self.suspect_directories() {
            entries.extend(core.present(&directory, core.deadline(None)).await?.0);
        }
        Ok(entries)
    }

    fn suspect_directories(&self) -> Vec<KeyRange> {
        let suspects = &self.state.lock().suspects;
        if suspects.contains_key(self.scope.as_bytes()) {
            return vec![KeyRange::prefix(self.scope.as_bytes())];
        }
        suspects.keys().map(|directory| KeyRange::prefix(directory)).collect()
    }
}

/// Returns a batch that deletes a stray and its reservation, unless the key has been written since it was read.
pub(crate) fn delete_stray(stray: &Entry, has_reservation: bool) -> Batch {
    let keys = [stray.key.clone()].into_iter().chain(has_reservation.then(|| reservation_of(&stray.key)));
    Batch {
        guards: vec![Guard::Unchanged(stray.key.clone(), stray.modified)],
        ops: keys.map(|key| Op::Delete { key, previous: false }).collect(),
    }
}

/// Returns a key up to its last slash.
fn directory_of(key: &[u8]) -> &[u8] {
    key.split_at(key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)).0
}

impl Engine {
    /// Deletes strays on a recipe's lease, in the directory of `key`, until the returned closure is dropped.
    ///
    /// The recipe must call the closure with the names of all its keys on the lease, relative to the directory, before writing
    /// them, and without a name after deleting them.
    #[doc(hidden)]
    pub fn sweep(&self, lease: &Lease, key: &str) -> Result<impl FnMut(&[&str]) + Send + Sync + use<>> {
        let scope = Key::copy_from(directory_of(self.core.domain.key(key)?.as_bytes()));
        let keys = LeaseKeys::new(lease.id.clone(), scope, false);
        let sweep = Arc::clone(&keys).sweep(Arc::downgrade(&self.core), lease.ttl);
        let task = AbortOnDropHandle::new(self.core.runtime.spawn(sweep));
        let mut in_use: Vec<Key> = Vec::new();
        Ok(move |names: &[&str]| {
            // Moves the task into the function, so that both end together.
            let _task = &task;
            let last = in_use.len();
            for name in names {
                let key = Key::new([keys.scope.as_bytes(), name.as_bytes()].concat());
                keys.attach(key.clone());
                in_use.push(key);
            }
            in_use.drain(..last).for_each(|key| keys.detach(&key));
        })
    }
}
