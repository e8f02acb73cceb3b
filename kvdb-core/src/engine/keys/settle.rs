//! What a write returns if its reply was lost (contract 10.4). On Consul, the backend's `commit.rs` tries to prove it first.
//!
//! A plain put, without conditions, returns `Ambiguous` at once: a second attempt could apply it twice. So does every
//! write whose time is over.
//!
//! A write under conditions can often be finished: it returns its result if the key proves that it was applied, or is sent
//! again. A read cannot prove that the first attempt will not still be applied. So the write is only sent again if at most
//! one of both attempts can be applied:
//!
//! - If the guard names a revision, it no longer holds once one attempt was applied.
//! - If the key must be absent, the attempt also requires that its *cancel key* `<key>/_kvdb/void/<unique id>` does not
//!   exist. Creating that key makes the attempt fail, however late it arrives. The key's history then shows whether it was
//!   applied before.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;

use super::condition::check;
use super::write::{Applied, Attempt, KeyWrite, Request, unchanged};
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::{
    Batch, Capabilities, Change, Changes, Entry, Error, ErrorKind, Fence, Guard, Key, KeyRange, Op, OpResult, Result,
    Revision, WatchSpec,
};

/// How long a cancel key exists: far longer than a server keeps a request to which it has not replied.
const TTL: Duration = Duration::from_secs(600);

/// How many bytes longer a cancel key is than its key: `/_kvdb/void/` and the id.
const ADDED: usize = 12 + 32;

/// The guards and operations of a batch with a cancel key: the guards of key and cancel key, and the write. Each fence
/// adds a guard.
const PARTS: usize = 3;

/// An attempt whose outcome is unknown, and the guard under which the write can be sent again.
pub(super) struct Unknown {
    pub(super) error: Error,
    pub(super) guard: Guard,
}

/// The outcome of an attempt whose reply was lost.
#[expect(clippy::large_enum_variant, reason = "lives for one call, and most are of the largest variant")]
pub(super) enum Settled {
    Applied(Applied),
    /// The write can be sent again: at most one of both attempts is applied.
    Again(Unknown),
}

impl Unknown {
    /// The error of a write. An earlier attempt may still be applied: that a later one failed does not change that.
    pub(super) fn or(earlier: Option<Self>, error: Error) -> Error {
        earlier.map_or(error, |earlier| earlier.error)
    }
}

impl Core {
    /// Finds out what became of an attempt. `before` is a revision that the store had reached before it.
    ///
    /// # Errors
    /// `error`, if the outcome stays unknown.
    pub(super) async fn settle(
        &self,
        write: &KeyWrite<'_>,
        attempt: &Attempt,
        before: Revision,
        error: Error,
        deadline: &mut Deadline,
    ) -> Result<Settled> {
        let is_native = matches!(attempt.request, Request::Txn(_));
        let can_settle = is_native || matches!(attempt.guard, Some(Guard::Absent(_) | Guard::Unchanged(..)));
        // After a timeout no time is left.
        if !can_settle || *error.kind() == ErrorKind::Timeout {
            return Err(error);
        }
        let Ok(now) = self.fetch(write.key, deadline).await else { return Err(error) };
        if let Some(applied) = write.proof(attempt, now.entry.as_ref()) {
            return Ok(Settled::Applied(applied));
        }
        let may_repeat = match &attempt.guard {
            Some(guard) => *guard == unchanged(write.key, now.entry.as_ref()),
            None => check(&write.when, now.entry.as_ref()).is_ok(),
        };
        if !may_repeat {
            return Err(error);
        }
        if let Some(guard @ Guard::Unchanged(..)) = &attempt.guard {
            return Ok(Settled::Again(Unknown { error, guard: guard.clone() }));
        }
        let Some(cancel) = &attempt.cancel else { return Err(error) };
        if self.create_cancel_key(cancel, deadline).await.is_err() {
            return Err(error);
        }
        let Ok(now) = self.fetch(write.key, deadline).await else { return Err(error) };
        if let Some(applied) = write.proof(attempt, now.entry.as_ref()) {
            return Ok(Settled::Applied(applied));
        }
        let is_older = before <= now.revision && now.entry.as_ref().is_some_and(|entry| entry.modified <= before);
        if is_older || self.was_not_applied(write, before, now.revision, deadline).await {
            return Ok(Settled::Again(Unknown { error, guard: unchanged(write.key, now.entry.as_ref()) }));
        }
        Err(error)
    }

    /// The cancel key of an attempt; `None` if the store could not create it or read the history.
    pub(super) fn cancel_key(&self, write: &KeyWrite<'_>) -> Option<Key> {
        if !self.has(Capabilities::WATCH_RESUME | Capabilities::LEASES) {
            return None;
        }
        let limits = self.backend.limits();
        let bytes = ADDED + 2 * write.key.len() + write.value_len();
        let fits = write.key.len() + ADDED <= limits.key_bytes && bytes <= limits.batch_bytes;
        (fits && PARTS + Fence::each(write.fence).count() <= limits.batch_ops)
            .then(|| Key::new([write.key.as_bytes(), b"/_kvdb/void/", self.random.unique_id().as_bytes()].concat()))
    }

    async fn create_cancel_key(&self, key: &Key, deadline: &mut Deadline) -> Result<()> {
        let ttl = self.backend.limits().nearest_ttl(TTL);
        let (lease, _) = deadline.harmless(|| self.backend.grant(ttl)).await?;
        let put = Op::Put { key: key.clone(), value: Bytes::new(), lease: Some(lease), previous: false };
        let batch = Batch { guards: Vec::new(), ops: vec![put] };
        deadline.harmless(|| self.backend.commit(&batch)).await.map(drop)
    }

    /// Whether the history of the key after one revision up to another certainly does not contain the write. False also if
    /// the history is gone, the store was restored, or it does not reply in time.
    async fn was_not_applied(
        &self,
        write: &KeyWrite<'_>,
        after: Revision,
        until: Revision,
        deadline: &mut Deadline,
    ) -> bool {
        if after >= until {
            // If both are the same, nothing was written in between.
            return after == until;
        }
        // Without ORDERED_UPDATES the history leaves out writes that were overwritten: any change may hide this one.
        let ordered = self.has(Capabilities::ORDERED_UPDATES);
        let read = async {
            let spec = WatchSpec::new(KeyRange::single(write.key.clone()), Some(after), false);
            let mut feed = self.open_feed(&spec).await?;
            while let Some(step) = feed.changes.next().await.transpose()? {
                let reached = match step {
                    Changes::Batch { revision, changes } => {
                        if revision <= until && changes.iter().any(|change| !ordered || write.may_be(change)) {
                            return Ok(false);
                        }
                        revision
                    }
                    Changes::Progress(revision) => revision,
                    Changes::Resync { .. } => return Ok(false),
                };
                if reached >= until {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        deadline.one(read).await.unwrap_or(false)
    }
}

impl KeyWrite<'_> {
    /// The result of the write, if the present entry proves that it was applied.
    pub(super) fn proof(&self, attempt: &Attempt, now: Option<&Entry>) -> Option<Applied> {
        let (entry, own_lease) = (now?, self.own_lease?);
        (entry.lease.as_ref() == Some(own_lease))
            .then(|| (entry.modified, OpResult::Put { entry: entry.clone(), previous: attempt.read.clone() }))
    }

    /// The number of bytes in the value.
    pub(super) fn value_len(&self) -> usize {
        match &self.op {
            Op::Put { value, .. } => value.len(),
            Op::Delete { .. } | Op::DeleteRange { .. } => 0,
        }
    }

    /// Whether a change can be this write.
    fn may_be(&self, change: &Change) -> bool {
        match (&self.op, change) {
            (Op::Put { value, lease, .. }, Change::Put { entry, .. }) => entry.value == *value && entry.lease == *lease,
            (Op::Delete { .. }, Change::Delete { expired, .. }) => !expired,
            _ => false,
        }
    }
}
