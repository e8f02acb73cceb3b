//! Determines the outcome of a write whose reply was lost (contract 10.4). On Consul, the backend's `commit.rs` tries
//! first.
//!
//! An unconditional put returns `Ambiguous` immediately, because a retry could apply it twice. So does any write that
//! has timed out.
//!
//! A conditional write can often be completed: we return its result if the key proves that it was applied, or else
//! resend it. A read cannot prove that the first attempt won't be applied later, so we resend only if at most one of
//! the two attempts can succeed:
//!
//! - If the guard names a revision, it no longer holds once one attempt was applied.
//! - If the key must be absent, the attempt also requires that its *cancel key* `<key>/_kvdb/void/<unique id>` does not
//!   exist. Creating that key makes the attempt fail, however late it arrives. The key's history then shows whether it was
//!   applied before.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;

use super::condition::check;
use super::write::{Applied, Attempt, KeyWrite, WriteRequest, unchanged};
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::{
    Batch, Capabilities, Change, Changes, Entry, Error, ErrorKind, Fence, Guard, Key, KeyRange, Op, OpResult, Result,
    Revision, WatchSpec,
};

/// A cancel key's lifetime, which is far longer than a server keeps an unanswered request.
const TTL: Duration = Duration::from_mins(10);

/// How many bytes longer a cancel key is than its key: `/_kvdb/void/` and the id.
const ADDED: usize = 12 + 32;

/// The size of a batch with a cancel key: one guard each for the key and the cancel key, plus the write. Each fence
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
    /// Returns the earlier attempt's error if there is one, because that attempt may still be applied even though a
    /// later one failed.
    pub(super) fn or(earlier: Option<Self>, error: Error) -> Error {
        earlier.map_or(error, |earlier| earlier.error)
    }
}

impl Core {
    /// Determines an attempt's outcome. `before` is a revision that the store had reached before the attempt.
    ///
    /// # Errors
    /// Returns `error` if the outcome remains unknown.
    pub(super) async fn settle(
        &self,
        write: &KeyWrite<'_>,
        attempt: &Attempt,
        before: Revision,
        error: Error,
        deadline: &mut Deadline,
    ) -> Result<Settled> {
        let is_native = matches!(attempt.request, WriteRequest::Txn(_));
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

    /// Returns a new cancel key for an attempt, or `None` if the store cannot create one or cannot read the history.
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

    /// Returns whether the key's history in `(after, until]` proves that the write was not applied. Returns false if
    /// the history is gone, the store was restored, or the read times out.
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
        // Without ORDERED_UPDATES, the history omits overwritten writes, so any change could be hiding ours.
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
