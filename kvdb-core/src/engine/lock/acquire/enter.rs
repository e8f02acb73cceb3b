//! Adds a waiter to a lock's queue.
//!
//! Each *attempt* writes a waiter key. If the reply is lost, we either find the key in the store or cancel the attempt,
//! so that a late write cannot leave an abandoned waiter in the queue.

use parking_lot::Mutex;

use super::turn::Listed;
use super::{LockCall, Waiter};
use crate::backend::Enqueued;
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::engine::keys::mismatched_reply;
use crate::engine::lease::{SessionUse, delete_stray};
use crate::engine::lock::Locks;
use crate::engine::lock::delay::reservation_of;
use crate::engine::lock::line::Seat;
use crate::engine::lock::queue::{Queue, WaiterKeys, lease_lost};
use crate::engine::lock::tail::View;
use crate::types::{LockPurpose, LockRole};
use crate::{
    Batch, Bytes, Capabilities, Comparison, Entry, Error, ErrorKind, Fetched, Guard, LockLayout, NativeCompare,
    NativeOp, NativeResult, NativeSubject, NativeTxn, Op, OpResult, Outcome, Result, Retry, Revision, Scan,
};

/// How many shared leases may expire before we give up on writing the key. A TTL shorter than a round trip never suffices.
const LEASES: u32 = 3;

/// Where a call waits.
pub(super) enum Place {
    InQueue {
        waiter: Box<Waiter>,
        listed: Listed,
    },
    /// On standby outside this queue, which contains only the holder.
    Beside(Queue),
}

/// One attempt to write a waiter's key.
struct Attempt {
    session: SessionUse,
    keys: WaiterKeys,
    /// The revision of this id's previous waiter.
    used: Revision,
    /// `None` with a dedicated lease.
    seat: Option<Seat>,
}

impl Attempt {
    fn entered(self, entry: Entry, listed: Listed, is_confirmed: bool) -> Place {
        self.seat.iter().for_each(|seat| seat.queued(&entry));
        Place::InQueue {
            waiter: Box::new(Waiter {
                entry,
                session: self.session,
                seat: self.seat,
                is_confirmed,
                first_seen: Mutex::default(),
            }),
            listed,
        }
    }
}

/// How an attempt has ended.
enum Entering {
    Entered {
        entry: Entry,
        listed: Listed,
    },
    /// The attempt required an empty directory, but found these keys (the newest ones).
    Occupied(Queue),
    /// A key with this id exists already.
    IdInUse,
    /// The attempt used a dedicated lease and failed.
    FailedWithOwnLease(Error),
    /// The shared lease has expired.
    LeaseExpired,
    /// No reply arrived, and the write may still be in flight.
    Unknown(Error),
    Refused(Error),
}

impl LockCall {
    /// Enters the queue. After an error the waiter's key does not exist, and no attempt can create it any more.
    pub(super) async fn enter(&self) -> Result<Place> {
        let mut deadline = Deadline::new(self.timeout);
        let mut expiries = 0;
        let mut only_if_empty = self.role == LockRole::Standby;
        let reservation = self.reservation()?;
        loop {
            let attempt = self.prepare(&mut deadline).await?;
            let written = self.write(&attempt, reservation.as_ref(), only_if_empty, &mut deadline).await;
            match written.unwrap_or_else(|error| self.classify(&attempt, error)) {
                Entering::Entered { entry, listed } => return Ok(attempt.entered(entry, listed, true)),
                Entering::Occupied(queue) if self.has_only_a_job(&attempt, &queue) => return Ok(Place::Beside(queue)),
                Entering::Occupied(_) => only_if_empty = false,
                Entering::IdInUse => self.remove_stray(&attempt, &mut deadline).await?,
                Entering::FailedWithOwnLease(error) => self.end_own_lease(&attempt, error, &mut deadline).await?,
                Entering::LeaseExpired => {
                    expiries += 1;
                    deadline = replace_lease(&attempt, expiries, deadline)?;
                }
                Entering::Unknown(error) => {
                    if let Some(entry) = self.settle(&attempt, error, &mut deadline).await? {
                        return Ok(attempt.entered(entry, Listed::Nothing, false));
                    }
                }
                Entering::Refused(error) => return Err(error),
            }
        }
    }

    /// Returns the value of the waiter's reservation, if the lock has a delay.
    fn reservation(&self) -> Result<Option<Bytes>> {
        let record = || self.directory.record(&self.id, self.mode, self.purpose, &Bytes::new(), self.locks.core.now());
        self.delay.map(|_| record()).transpose()
    }

    async fn prepare(&self, deadline: &mut Deadline) -> Result<Attempt> {
        let Locks { core, leases, waiter_ids, .. } = &*self.locks;
        if self.layout != LockLayout::Kvdb {
            let session = leases.dedicated_session(self.ttl, self.delay, deadline).await?;
            let keys = self.directory.keys_of(&session.lease, &core.random);
            return Ok(Attempt { session, keys, used: Revision::ZERO, seat: None });
        }
        let session = leases.session(self.ttl, self.delay, deadline).await?;
        let id = waiter_ids.take(&core.random);
        let keys = WaiterKeys::new(self.directory.prefix(), &id.id);
        let seat = Some(self.line.seat(&keys.waiter, &session.lease));
        Ok(Attempt { session: session.with_key(&keys.waiter), keys, used: id.used, seat })
    }

    async fn write(
        &self,
        attempt: &Attempt,
        reservation: Option<&Bytes>,
        only_if_empty: bool,
        deadline: &mut Deadline,
    ) -> Result<Entering> {
        let Attempt { session, keys, .. } = attempt;
        let lease = Some(session.lease.clone());
        let mut batch = Batch {
            guards: vec![Guard::Absent(keys.waiter.clone()), Guard::Absent(keys.cancel.clone())],
            ops: vec![Op::Put { key: keys.waiter.clone(), value: self.record.clone(), lease, previous: false }],
        };
        if let Some(value) = reservation {
            let key = reservation_of(&keys.waiter);
            self.locks.leases.reservations.note(keys.waiter.clone(), key.clone(), session.lease.clone());
            batch.guards.push(Guard::Absent(key.clone()));
            batch.ops.push(Op::Put { key, value: value.clone(), lease: None, previous: false });
        }
        let entering = if self.locks.core.has(Capabilities::NATIVE_TXN) {
            self.commit_and_list(batch, only_if_empty, deadline).await?
        } else {
            self.commit(&batch, deadline).await?
        };
        match entering {
            // A dedicated lease is new, so no earlier waiter can have used its keys.
            Entering::IdInUse if session.is_dedicated => Err(mismatched_reply()),
            entering => Ok(entering),
        }
    }

    async fn commit(&self, batch: &Batch, deadline: &mut Deadline) -> Result<Entering> {
        let Core { backend, outages, .. } = &*self.locks.core;
        let Enqueued { outcome, names } = match backend.extras().lock_queues {
            Some(queues) => deadline.write(|| outages.call(queues.enqueue(batch, self.directory.prefix()))).await?,
            None => Enqueued { outcome: deadline.write(|| backend.commit(batch)).await?, names: None },
        };
        match outcome {
            Outcome::Committed { results, .. } => match results.into_iter().next() {
                Some(OpResult::Put { entry, .. }) => {
                    Ok(Entering::Entered { entry, listed: names.map_or(Listed::Nothing, Listed::Names) })
                }
                _ => Err(mismatched_reply()),
            },
            Outcome::Conflict => Ok(Entering::IdInUse),
        }
    }

    async fn commit_and_list(&self, batch: Batch, only_if_empty: bool, deadline: &mut Deadline) -> Result<Entering> {
        let Self { locks, directory, tail, .. } = self;
        let compares = batch.guards.iter().map(Into::into).collect();
        let scan = tail.map_or_else(Scan::default, |tail| tail.scan(Revision::MAX));
        let list = NativeOp::List { range: directory.range(), scan };
        let otherwise = Vec::from_iter(only_if_empty.then(|| list.clone()));
        let then = batch.ops.into_iter().map(NativeOp::Write).chain([list]).collect();
        // A queue's workers must be able to wait for the jobs whose completion frees space.
        let allow_when_full = self.purpose == LockPurpose::Worker;
        let mut txn = NativeTxn { compares, then, otherwise, allow_when_full, ..NativeTxn::default() };
        if only_if_empty {
            let subject = NativeSubject::Created(Revision::ZERO);
            txn.compares.push(NativeCompare { range: directory.range(), comparison: Comparison::Equal, subject });
        }
        let reply = deadline.write(|| locks.core.backend.native_txn(&txn)).await?;
        locks.core.saw(reply.revision);
        let mut results = reply.results.into_iter();
        match (results.next(), results.next_back()) {
            (Some(NativeResult::Written(OpResult::Put { entry, .. })), Some(NativeResult::List(page))) => {
                let view = View::new(*tail, directory, &entry, (page.entries, reply.revision));
                Ok(Entering::Entered { entry, listed: Listed::View(view) })
            }
            (Some(NativeResult::List(page)), None) => {
                Ok(Entering::Occupied(Queue::new(directory, page.entries, reply.revision)))
            }
            (None, None) if !reply.succeeded => Ok(Entering::IdInUse),
            _ => Err(mismatched_reply()),
        }
    }

    /// Returns whether the only waiter is another replica of a periodic job. Standing by outside a longer queue could
    /// take forever.
    fn has_only_a_job(&self, attempt: &Attempt, queue: &Queue) -> bool {
        matches!(&queue.waiters[..], [holder] if holder.key != attempt.keys.waiter && self.directory.has_purpose(holder, LockPurpose::Job))
    }

    /// Classifies a failed write, and forgets the reservation if it was definitely not written.
    fn classify(&self, attempt: &Attempt, error: Error) -> Entering {
        if error.retry() != Retry::Ambiguous {
            self.locks.leases.reservations.forget(&attempt.keys.waiter);
        }
        match (error.kind(), error.retry()) {
            _ if attempt.session.is_dedicated => Entering::FailedWithOwnLease(error),
            (ErrorKind::LeaseNotFound, _) => Entering::LeaseExpired,
            (_, Retry::Ambiguous) => Entering::Unknown(error),
            _ => Entering::Refused(error),
        }
    }

    /// Deletes the leftover key of this id's previous waiter. No other client knows our keys, so a conflict means that
    /// the store has lost that waiter's release.
    async fn remove_stray(&self, attempt: &Attempt, deadline: &mut Deadline) -> Result<()> {
        let Locks { core, leases, .. } = &*self.locks;
        leases.reservations.forget(&attempt.keys.waiter);
        if let Some(stray) = core.fetch(&attempt.keys.waiter, deadline).await?.entry {
            let batch = delete_stray(&stray, core.lock_delay().is_some());
            deadline.harmless(|| core.backend.commit(&batch)).await?;
        }
        let message = "the store has lost the last release of the lock; take the lock again";
        deadline.pause(Error::new(ErrorKind::Unavailable, message).with_retry(Retry::Safe)).await
    }

    /// Revokes the attempt's dedicated lease, which makes the write fail even if it is still in flight. Returns `error`
    /// unless a retry can help.
    async fn end_own_lease(&self, attempt: &Attempt, error: Error, deadline: &mut Deadline) -> Result<()> {
        self.locks.end_later(&attempt.session);
        match (error.kind(), error.retry()) {
            (ErrorKind::Timeout | ErrorKind::StorageFull, _) => Err(error),
            (ErrorKind::LeaseNotFound, _) | (_, Retry::Ambiguous) => deadline.pause(error).await,
            _ => Err(error),
        }
    }

    /// Resolves an attempt whose reply was lost. Returns the waiter's entry if it was applied, and cancels it otherwise.
    async fn settle(&self, attempt: &Attempt, error: Error, deadline: &mut Deadline) -> Result<Option<Entry>> {
        let Locks { core, leases, .. } = &*self.locks;
        let Attempt { session, keys, used, .. } = attempt;
        let has_time = error != ErrorKind::Timeout;
        // An entry that is older or has a different record belongs to an earlier waiter whose release the store has lost.
        let fetched = if has_time { core.fetch(&keys.waiter, deadline).await.ok() } else { None };
        match fetched {
            Some(Fetched { entry: Some(entry), .. }) if entry.value == self.record && entry.created > *used => {
                return Ok(Some(entry));
            }
            // The store has answered, so the write is no longer in flight. A cancel key would not fit either.
            Some(_) if error == ErrorKind::StorageFull => {
                leases.reservations.forget(&keys.waiter);
                return Err(error.with_retry(Retry::Never));
            }
            _ => {}
        }
        // The write may still be in flight, so create its cancel key. The next attempt uses different keys.
        session.keep_cancel_key(keys.cancel.clone());
        leases.cleanup.commit(cancel(keys.clone(), session));
        // That commit fails if the lease has ended, which would leave the reservation behind.
        leases.cleanup.delete_reservation(keys.waiter.clone());
        if has_time && error != ErrorKind::StorageFull {
            deadline.pause(error).await.map(|()| None)
        } else {
            Err(error)
        }
    }
}

/// Abandons an expired shared lease, so that the next attempt gets a new one. Returns that attempt's deadline.
fn replace_lease(attempt: &Attempt, expiries: u32, deadline: Deadline) -> Result<Deadline> {
    attempt.session.lose();
    if expiries == LEASES { Err(lease_lost()) } else { Ok(deadline.renewed()) }
}

/// Returns a batch that creates an attempt's cancel key, and deletes the waiter's key in case the attempt was applied.
/// The cancel key shares the waiter's lease, because the attempt fails anyway once that lease has ended.
fn cancel(keys: WaiterKeys, session: &SessionUse) -> Batch {
    let put = Op::Put { key: keys.cancel, value: Bytes::new(), lease: Some(session.lease.clone()), previous: false };
    let reservation = session.has_delay.then(|| reservation_of(&keys.waiter));
    let deletions = [keys.waiter].into_iter().chain(reservation).map(|key| Op::Delete { key, previous: false });
    Batch { guards: Vec::new(), ops: [put].into_iter().chain(deletions).collect() }
}
