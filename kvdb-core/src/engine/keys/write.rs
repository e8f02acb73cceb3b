//! Conditional writes to a single key. [`Core::write_key`] is the retry loop, and [`super::settle`] determines the
//! outcome of an attempt whose reply was lost.

use std::time::Duration;

use bytes::Bytes;

use super::condition::{Plan, check, not_found};
use super::read::action_of;
use super::settle::{Settled, Unknown};
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::{
    Batch, Capabilities, DeleteOptions, Deleted, Entry, Error, ErrorKind, Fence, Guard, Key, KvAction, KvPair, LeaseId,
    NativeTxn, Op, OpResult, Outcome, Precondition, PutOptions, Result, Retry, Revision,
};

pub(super) struct KeyWrite<'a> {
    pub(super) key: &'a Key,
    pub(super) op: Op,
    pub(super) when: Precondition,
    pub(super) fence: Option<&'a Fence>,
    /// A lease granted for this write alone. If the key has this lease, the write was applied.
    pub(super) own_lease: Option<&'a LeaseId>,
    /// See [`NativeTxn::skips_recovery_delay`].
    pub(super) skips_recovery_delay: bool,
}

/// The result of a write, and its revision.
pub(super) type Applied = (Revision, OpResult);

pub(super) struct Attempt {
    pub(super) request: WriteRequest,
    /// The guard of the key; `None` if there is none, or if the store checks the conditions itself.
    pub(super) guard: Option<Guard>,
    /// The attempt fails while this key exists, see [`super::settle`].
    pub(super) cancel: Option<Key>,
    /// The entry that was read to check the conditions.
    pub(super) read: Option<Entry>,
}

pub(super) enum WriteRequest {
    Batch(Batch),
    /// Conditions that no single guard expresses, on a store that checks them itself.
    Txn(NativeTxn),
}

impl Core {
    /// Puts a key. A put with a TTL goes through [`crate::engine::lease::Leases::put`], which grants its lease.
    pub(crate) async fn put(&self, name: &str, value: Bytes, options: PutOptions) -> Result<KvPair> {
        self.ensure_open()?;
        let key = self.domain.key(name)?;
        self.check_put(&key, &value)?;
        if options.lease.is_some() {
            self.require(Capabilities::LEASES)?;
        }
        self.put_key(&key, value, options).await
    }

    /// Puts an absolute key. If `options.ttl` is set, `options.lease` must have been granted for this put alone.
    pub(crate) async fn put_key(&self, key: &Key, value: Bytes, options: PutOptions) -> Result<KvPair> {
        let own_lease = options.ttl.and(options.lease.as_ref());
        let op = Op::Put { key: key.clone(), value, lease: options.lease.clone(), previous: options.previous };
        let skips_recovery_delay = options.ttl.is_some_and(|ttl| self.outlasts_recovery_delay(ttl));
        let write =
            KeyWrite { key, op, when: options.when, fence: options.fence.as_ref(), own_lease, skips_recovery_delay };
        match self.write_key(write, &mut self.deadline(options.timeout)).await? {
            (revision, OpResult::Put { entry, previous }) => {
                let action = action_of(&entry);
                let mut pair = self.pair(entry, action, revision).ok_or_else(mismatched_reply)?;
                let previous = previous.filter(|_| options.previous);
                pair.previous = previous.and_then(|old| self.pair(old, KvAction::Get, revision)).map(Box::new);
                Ok(pair)
            }
            _ => Err(mismatched_reply()),
        }
    }

    pub(crate) async fn delete(&self, name: &str, options: DeleteOptions) -> Result<Deleted> {
        let key = self.domain.key(name)?;
        self.check_key_size(&key)?;
        if options.when.exists == Some(false) {
            return Err(Error::invalid("a deletion cannot ask for an absent key"));
        }
        let op = Op::Delete { key: key.clone(), previous: true };
        let write = KeyWrite {
            key: &key,
            op,
            when: options.when,
            fence: options.fence.as_ref(),
            own_lease: None,
            skips_recovery_delay: false,
        };
        match self.write_key(write, &mut self.deadline(options.timeout)).await? {
            (_, OpResult::Deleted { removed: 0, .. }) => Err(not_found()),
            (revision, OpResult::Deleted { removed, previous }) => {
                let pair = self.deleted_pair(&key, previous, revision, KvAction::Delete);
                Ok(Deleted { removed, revision, pair })
            }
            _ => Err(mismatched_reply()),
        }
    }

    /// Writes a key if its conditions hold. This takes one round trip if a single guard or a native transaction can
    /// check them.
    ///
    /// If an attempt's outcome remains unknown, the error is `Ambiguous` even if a later attempt definitely fails. It
    /// never becomes `Modified` or `AlreadyExists`, which the write itself could have caused (contract 10.4).
    async fn write_key(&self, mut write: KeyWrite<'_>, deadline: &mut Deadline) -> Result<Applied> {
        let plan = Plan::of(&mut write.when)?;
        let before = self.last_seen();
        let mut unknown: Option<Unknown> = None;
        loop {
            let attempt = self.prepare(&plan, &write, unknown.is_none(), deadline).await;
            let attempt = attempt.map_err(|error| Unknown::or(unknown.take(), error))?;
            // Two attempts exclude each other only if they have the same guard. A different guard means that the key
            // has been written since, possibly by our first attempt.
            if let Some(unknown) = unknown.take_if(|unknown| Some(&unknown.guard) != attempt.guard.as_ref()) {
                return Err(unknown.error);
            }
            match self.attempt(&write, &attempt, deadline).await {
                Ok(Some(applied)) => {
                    self.saw(applied.0);
                    return Ok(applied);
                }
                Ok(None) => {
                    let now = self
                        .fetch(write.key, deadline)
                        .await
                        .map_err(|error| Unknown::or(unknown.take(), error))?
                        .entry;
                    if let Some(applied) = write.proof(&attempt, now.as_ref()) {
                        return Ok(applied);
                    }
                    if let Some(unknown) = unknown {
                        return Err(unknown.error);
                    }
                    self.check_fence(write.fence, deadline).await?;
                    check(&write.when, now.as_ref())?;
                    // The conditions hold again: another client has written in between.
                    let contention = Error::new(ErrorKind::Contention, "others kept writing the key; try again later");
                    deadline.pause(contention).await?;
                }
                Err(error) if error.retry() != Retry::Ambiguous => return Err(Unknown::or(unknown, error)),
                // A full store would refuse the next attempt too.
                Err(error) if error == ErrorKind::StorageFull => return Err(error),
                Err(error) => match self.settle(&write, &attempt, before, error, deadline).await? {
                    Settled::Applied(applied) => return Ok(applied),
                    Settled::Again(again) => {
                        deadline.pause(again.error.duplicate()).await?;
                        unknown = Some(again);
                    }
                },
            }
        }
    }

    /// Prepares an attempt; reads the key first if the conditions need that.
    async fn prepare(
        &self,
        plan: &Plan,
        write: &KeyWrite<'_>,
        is_first: bool,
        deadline: &mut Deadline,
    ) -> Result<Attempt> {
        let mut guard = plan.guard(write.key);
        let mut read = None;
        if matches!(plan, Plan::Examine) {
            if let Some(attempt) = is_first.then(|| self.native_attempt(write)).flatten() {
                return Ok(attempt);
            }
            read = self.fetch(write.key, deadline).await?.entry;
            check(&write.when, read.as_ref())?;
            guard = Some(unchanged(write.key, read.as_ref()));
        }
        let cancel = matches!(guard, Some(Guard::Absent(_))).then(|| self.cancel_key(write)).flatten();
        let guards = guard.iter().cloned().chain(Fence::guards(write.fence)).chain(cancel.clone().map(Guard::Absent));
        let batch = Batch { guards: guards.collect(), ops: vec![write.op.clone()] };
        Ok(Attempt { request: WriteRequest::Batch(batch), guard, cancel, read })
    }

    /// Returns `None` if a guard has failed.
    async fn attempt(
        &self,
        write: &KeyWrite<'_>,
        attempt: &Attempt,
        deadline: &mut Deadline,
    ) -> Result<Option<Applied>> {
        match &attempt.request {
            WriteRequest::Batch(batch) => match deadline.write(|| self.commit(write, batch)).await? {
                Outcome::Conflict => Ok(None),
                Outcome::Committed { revision, results } => {
                    Ok(Some((revision, results.into_iter().next().ok_or_else(mismatched_reply)?)))
                }
            },
            WriteRequest::Txn(txn) => {
                write.native_result(deadline.write(|| self.backend.native_txn(txn)).await?).map(Some)
            }
        }
    }

    async fn commit(&self, write: &KeyWrite<'_>, batch: &Batch) -> Result<Outcome> {
        if !write.skips_recovery_delay || !batch.is_claim() {
            return self.backend.commit(batch).await;
        }
        let txn = NativeTxn { skips_recovery_delay: true, ..batch.into() };
        Ok(self.backend.native_txn(&txn).await?.into_outcome())
    }

    /// Returns whether a key with this plain TTL need not wait for the store's recovery delay (contract 8.18).
    pub(super) fn outlasts_recovery_delay(&self, ttl: Duration) -> bool {
        self.backend.facts().recovery.is_some_and(|recovery| ttl > recovery.delay) && self.has(Capabilities::NATIVE_TXN)
    }

    /// Checks with the store that each fence's lock is still held.
    pub(super) async fn check_fence(&self, fences: Option<&Fence>, deadline: &mut Deadline) -> Result<()> {
        for fence in Fence::each(fences) {
            fence_holds(fence, self.fetch(&fence.key, deadline).await?.entry.as_ref())?;
        }
        Ok(())
    }
}

/// Returns a guard that holds as long as the key still matches `entry`.
pub(super) fn unchanged(key: &Key, entry: Option<&Entry>) -> Guard {
    match entry {
        Some(entry) => Guard::Unchanged(key.clone(), entry.modified),
        None => Guard::Absent(key.clone()),
    }
}

/// Checks that a fence's lock is held, given the current entry of the fence's key.
pub(super) fn fence_holds(fence: &Fence, entry: Option<&Entry>) -> Result<()> {
    if entry.is_some_and(|entry| entry.modified == fence.written) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::LockLost,
        format!("the lock with token {} is no longer held; nothing was written", fence.token),
    ))
}

pub(crate) fn mismatched_reply() -> Error {
    Error::new(ErrorKind::Internal, "the backend's reply does not fit the request; report this as a bug")
}
