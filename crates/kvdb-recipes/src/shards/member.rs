//! Runs one member of a set, which acquires and releases its locks according to the plan.
//!
//! Members also remove each other when stuck. If a member leaves a free shard in its share unacquired, it becomes a
//! *suspect*. The others then *test* the shard by acquiring and releasing it. If the test succeeds and the suspect
//! still does not acquire the shard, they break its `members` lock.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_core::future::BoxFuture;
use futures_util::future::select;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::{LockPurpose, Requeue, sleep, to_json, with};
use kvdb_core::{
    Cancellation, Capabilities, Error, ErrorKind, Kvdb as _, LockGuard, LockLayout, LockMode, LockOptions, Result,
    Revision,
};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::roster::{Record, Roster, Seat, Share};
use super::work::Replica;
use super::{Shard, Shards, admission};
use crate::LockInspector;
use crate::supervisor::{Failure, Order, Ownership, Supervisor, until};

/// How many shards a member acquires concurrently. More requests would only wait for a connection, and could time out.
/// Shards in a lock delay are counted separately, so that they do not hold up the others.
const MOST_CONCURRENT_LOCKS: usize = 16;

/// How long a suspect has to acquire its shard before the other members test it.
const TIME_BEFORE_TEST: Duration = Duration::from_secs(3);

/// How long a suspect has to acquire its shard after a test. This exceeds its backoff between attempts, which is at most 1 s.
const TIME_AFTER_TEST: Duration = Duration::from_secs(2);

/// If a member has to rejoin within this time, it may be slow rather than stuck. It then asks the others to wait longer,
/// because its shards would otherwise move back and forth forever.
const QUICK_REJOIN: Duration = Duration::from_mins(1);

/// How long a member waits for the watch to deliver a new lock before it checks with a read that the lock still exists.
const UNSEEN_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// A lock that the member holds or is taking.
struct SeatLock {
    order: watch::Sender<Order>,
    /// `None` while the lock is being taken.
    token: Option<Revision>,
    /// The roster has shown the lock.
    is_seen: bool,
}

impl SeatLock {
    fn give(&self, order: Order) {
        order.give(&self.order);
    }
}

/// Another member, and the first free shard of its share.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Suspect {
    token: Revision,
    shard: u32,
}

struct Member<'a> {
    set: &'a Shards,
    id: String,
    roster: Roster,
    locks: BTreeMap<Seat, SeatLock>,
    /// The free shards of its share.
    wanted: Vec<u32>,
    suspects: BTreeMap<Suspect, BoxFuture<'a, !>>,
    /// When it last began to join.
    joined: Option<Instant>,
    /// See [`Record::slow`].
    slow: Option<u8>,
    /// The result of `run`, once the member stops.
    end: Option<Result<()>>,
}

impl<F: FnMut(Shard) -> W, W: Future<Output = Result<(), E>>, E: Into<Failure>> Replica<'_, F> {
    pub(super) async fn run(&self) -> Result<()> {
        let mut backoff = Backoff::new();
        let mut is_newcomer = true;
        while let Err(error) = self.run_on_one_watch(std::mem::take(&mut is_newcomer)).await {
            self.supervisor.tolerate(error)?;
            self.supervisor.pause(backoff.next_delay()).await?;
        }
        Ok(())
    }

    async fn run_on_one_watch(&self, is_newcomer: bool) -> Result<()> {
        let Self { set, supervisor, .. } = *self;
        let id = set.kv.engine().random().unique_id();
        let mut options = lock_options(set, &id, None, None)?;
        set.kv.engine().check_lock(&Seat::Members.lock_name(&set.name), options.clone())?;
        let mut member = Member {
            set,
            id,
            roster: Roster::new(set),
            locks: BTreeMap::new(),
            wanted: Vec::new(),
            suspects: BTreeMap::new(),
            joined: None,
            slow: None,
            end: None,
        };
        let mut changes = set.kv.engine().follow_locks_below(&set.name);
        let admitted = async {
            member.roster.follow(&mut changes).await?;
            supervisor.note_reply();
            member.roster.check_count()?;
            if !is_newcomer {
                return Ok(None);
            }
            // No member takes the shard with this number.
            let unused = Seat::Shard(set.count).lock_name(&set.name);
            let check = supervisor.check_writes(&unused, lock_options(set, "", None, None)?);
            admission::wait(set, &mut member.roster, &mut changes, check).await
        };
        let mut stop = pin!(supervisor.stopped());
        let mut peers = tokio::select! {
            biased;
            () = &mut stop => return Ok(()),
            peers = admitted => peers?,
        };
        let mut is_following = true;
        let mut releasing = FuturesUnordered::new();
        let mut taking = FuturesUnordered::new();
        let mut holding = FuturesUnordered::new();
        // Holds at most one future.
        let mut checking = FuturesUnordered::new();
        loop {
            while let Some(seat) = member.next_seat() {
                if seat == Seat::Members {
                    options = member.join(peers.take())?;
                }
                let (order, orders) = watch::channel(Order::Keep);
                member.locks.insert(seat, SeatLock { order, token: None, is_seen: false });
                taking.push(take(set, supervisor, seat, options.clone(), orders));
            }
            let before = member.roster.revision;
            tokio::select! {
                biased;
                () = &mut stop, if member.end.is_none() => member.stop(Ok(()), Order::Drain),
                followed = member.roster.follow(&mut changes), if is_following => match followed {
                    Ok(()) => member.steer(before),
                    Err(error) => {
                        // Without the watch, a broken lock would go unnoticed.
                        is_following = false;
                        // This cuts any drain short, so report the error instead of a graceful shutdown.
                        member.end.take_if(|end| end.is_ok());
                        member.stop(Err(error), Order::Drop);
                    }
                },
                Some((seat, taken)) = taking.next() => match (taken, member.locks.get_mut(&seat)) {
                    (Ok(Some(guard)), Some(lock)) => {
                        lock.token = Some(LockGuard::fencing_token(&guard));
                        let ownership = Ownership { owned: Arc::new(guard), order: lock.order.clone() };
                        holding.push(self.hold(seat, ownership));
                        if seat == Seat::Members { member.steer(before) } else { member.drop_broken(before) }
                    }
                    (Err(error), _) => {
                        member.locks.remove(&seat);
                        member.stop(Err(error), Order::Drain);
                    }
                    _ => drop(member.locks.remove(&seat)),
                },
                Some(seat) = releasing.next() => drop(member.locks.remove(&seat)),
                Some(broken) = checking.next() => member.drop_all(&broken),
                () = poll_fn(|context| {
                    member.suspects.values_mut().for_each(|removal| _ = removal.poll_unpin(context));
                    Poll::Pending
                }) => {}
                // Poll this branch last, because busy work can exhaust the task's coop budget.
                Some((seat, lock)) = holding.next() => releasing.push(Ownership::release(lock).map(move |()| seat)),
            }
            if member.locks.is_empty()
                && let Some(end) = member.end.take()
            {
                return end;
            }
            let unseen = member.unseen();
            if unseen.is_empty() {
                checking.clear();
            } else if checking.is_empty() {
                checking.push(find_broken(set, unseen));
            }
        }
    }

    /// Keeps a lock until it is lost or has drained.
    async fn hold(&self, seat: Seat, lock: Ownership<LockGuard>) -> (Seat, Ownership<LockGuard>) {
        let orders = lock.order.subscribe();
        match seat {
            Seat::Shard(number) => self.run_shard(number, &lock).await,
            Seat::Members => {
                unconstrained(select(pin!(lock.owned.lost()), pin!(until(&orders, Order::Drain)))).await;
            }
        }
        Order::Drop.give(&lock.order);
        (seat, lock)
    }
}

impl Member<'_> {
    fn stop(&mut self, result: Result<()>, order: Order) {
        self.end.get_or_insert(result);
        self.suspects.clear();
        self.locks.values().for_each(|lock| lock.give(order));
    }

    /// Returns the fencing token of the `members` lock, or `None` if this member does not hold it or is giving it up.
    fn token(&self) -> Option<Revision> {
        self.locks.get(&Seat::Members).filter(|lock| *lock.order.borrow() == Order::Keep)?.token
    }

    fn next_seat(&self) -> Option<Seat> {
        let wanted = self.wanted.iter().filter(|_| self.token().is_some()).map(|shard| Seat::Shard(*shard));
        let mut seats = [Seat::Members].into_iter().chain(wanted);
        let is_delayed = |seat: &Seat| self.roster.delayed.contains(seat);
        let taking = self.locks.iter().filter(|(_, lock)| lock.token.is_none());
        let delayed = taking.clone().filter(|(seat, _)| is_delayed(seat)).count();
        let open = taking.count() - delayed;
        let has_room = |seat: &Seat| {
            *seat == Seat::Members || MOST_CONCURRENT_LOCKS > if is_delayed(seat) { delayed } else { open }
        };
        seats.find(|seat| has_room(seat) && !self.locks.contains_key(seat)).filter(|_| self.end.is_none())
    }

    /// Starts a new membership, and returns the options for its locks.
    fn join(&mut self, peers: Option<usize>) -> Result<LockOptions> {
        let is_soon = self.joined.replace(Instant::now()).is_some_and(|joined| joined.elapsed() < QUICK_REJOIN);
        self.slow = is_soon.then(|| self.slow.map_or(5, |slow| (2 * slow).min(20)));
        lock_options(self.set, &self.id, self.slow, peers)
    }

    /// Drops the locks that are missing from the roster. `before` is the roster's revision at the previous call.
    fn drop_broken(&mut self, before: Revision) {
        let now = self.roster.revision;
        for (seat, lock) in &mut self.locks {
            let Some(token) = lock.token else { continue };
            let is_there = self.roster.queue_has(*seat, token);
            // The revision goes back when the store is restored.
            if !is_there && (lock.is_seen || now >= token || now < before) {
                lock.give(Order::Drop);
            }
            lock.is_seen |= is_there;
        }
    }

    /// Returns the tokens of the locks that the watch may never deliver. Without ORDERED_UPDATES, the watch omits a lock
    /// that is acquired and broken between two snapshots (contract 7.6).
    fn unseen(&self) -> BTreeMap<Seat, Revision> {
        if self.set.kv.capabilities().contains(Capabilities::ORDERED_UPDATES) {
            return BTreeMap::new();
        }
        let unseen = self.locks.iter().filter(|(_, lock)| !lock.is_seen && *lock.order.borrow() != Order::Drop);
        unseen.filter_map(|(seat, lock)| Some((*seat, lock.token?))).collect()
    }

    /// Drops the locks that have these tokens.
    fn drop_all(&self, tokens: &BTreeMap<Seat, Revision>) {
        for (seat, token) in tokens {
            if let Some(lock) = self.locks.get(seat).filter(|lock| lock.token == Some(*token)) {
                lock.give(Order::Drop);
            }
        }
    }

    /// Reconciles this member with the roster: decides which shards to acquire, drain or drop, and which members to suspect.
    fn steer(&mut self, before: Revision) {
        self.drop_broken(before);
        if let Err(error) = self.roster.check_count() {
            self.stop(Err(error), Order::Drain);
        }
        // Cancel acquisitions that have lost the race, because they would wait for as long as the winner lives.
        for (seat, lock) in &self.locks {
            if lock.token.is_none()
                && matches!(seat, Seat::Shard(shard) if self.roster.has_other_owner(*shard, &self.id))
            {
                lock.give(Order::Drain);
            }
        }
        self.wanted.clear();
        let mut suspects = std::mem::take(&mut self.suspects);
        // A member keeps its shards while it rejoins.
        if !self.token().is_some_and(|token| self.roster.admits(token)) {
            return;
        }
        for Share { member, token, slow, shards } in self.roster.plan() {
            let mut free = shards.iter().copied().filter(|shard| self.roster.is_free(*shard));
            if member == self.id {
                self.wanted.extend(free);
                let is_surplus = |seat| matches!(seat, Seat::Shard(shard) if shards.binary_search(&shard).is_err());
                self.locks.iter().filter(|(seat, _)| is_surplus(**seat)).for_each(|(_, it)| it.give(Order::Drain));
            } else if let Some(shard) = free.next() {
                let suspect = Suspect { token, shard };
                let removal =
                    suspects.remove(&suspect).unwrap_or_else(|| remove_if_stuck(self.set, suspect, slow).boxed());
                self.suspects.insert(suspect, removal);
            }
        }
    }
}

fn lock_options(set: &Shards, member: &str, slow: Option<u8>, peers: Option<usize>) -> Result<LockOptions> {
    let record = Record { of: set.count, member: member.to_owned(), address: set.address.clone(), slow, peers };
    Ok(with!(
        LockOptions::default(),
        id = Some(set.id.clone()),
        wait = Some(Duration::MAX),
        ttl = set.ttl,
        hold = Some(Duration::ZERO),
        layout = Some(LockLayout::Kvdb),
        value = to_json(&record)?,
        purpose = LockPurpose::Shard,
    ))
}

/// Acquires a lock, retrying through outages. Returns `None` if the member no longer wants the lock, or has to rejoin.
async fn take(
    set: &Shards,
    supervisor: &Supervisor<'_>,
    seat: Seat,
    options: LockOptions,
    orders: watch::Receiver<Order>,
) -> (Seat, Result<Option<LockGuard>>) {
    let mode = if seat == Seat::Members { LockMode::Shared } else { LockMode::Exclusive };
    // Cancel the call instead of dropping it. A dropped call leaves the lock's queue in the background, after `run` has
    // returned.
    let (cancel, is_cancelled) = watch::channel(false);
    let requeue = (seat != Seat::Members).then_some(Requeue::Always);
    let options = with!(options, mode, requeue, cancellation = Cancellation::by(is_cancelled));
    let name = seat.lock_name(&set.name);
    let attempt = || async {
        if options.cancellation.is_cancelled() {
            return Ok(None);
        }
        match set.kv.lock_opts(&name, options.clone()).await {
            Err(_) if options.cancellation.is_cancelled() => Ok(None),
            // The member was removed while joining, so it rejoins with a new record.
            Err(error) if error == ErrorKind::LockLost => {
                Backoff::new().pause().await;
                Ok(None)
            }
            Err(error) if matches!(error.kind(), ErrorKind::TooLarge { .. }) && seat != Seat::Members => {
                let message = "one member cannot hold more shards on this store: use fewer shards";
                Err(Error::new(error.kind().clone(), message).with_key(set.name.as_str()).with_source(error))
            }
            taken => taken.map(Some),
        }
    };
    let mut retrying = pin!(supervisor.retry(attempt).map(|taken| taken.map(Option::flatten)));
    tokio::select! {
        biased;
        () = until(&orders, Order::Drain) => cancel.send_replace(true),
        taken = &mut retrying => return (seat, taken),
    };
    (seat, retrying.await)
}

/// Sleeps for [`UNSEEN_LOCK_TIMEOUT`], and then returns the locks in `tokens` that no longer exist. Returns an empty map
/// if the read fails.
async fn find_broken(set: &Shards, mut tokens: BTreeMap<Seat, Revision>) -> BTreeMap<Seat, Revision> {
    sleep(UNSEEN_LOCK_TIMEOUT).await;
    let Ok(locks) = set.kv.engine().locks_below(&set.name).await else { return BTreeMap::new() };
    let mut roster = Roster::new(set);
    roster.apply(locks);
    tokens.retain(|seat, token| !roster.queue_has(*seat, *token));
    tokens
}

/// Removes a suspect from the set if it does not acquire a shard that this member can acquire in a test. The suspect
/// keeps the shards that it holds.
///
/// The caller drops this future when the suspect acquires the shard or leaves the set.
async fn remove_if_stuck(set: &Shards, suspect: Suspect, slow: Option<u8>) -> ! {
    sleep(TIME_BEFORE_TEST + Duration::from_secs(slow.unwrap_or(0).into())).await;
    loop {
        // The test fails during an outage, a lock delay or a recovery delay. It runs as a separate task, so that it
        // releases the shard even if this member gets stuck.
        let tested = set.kv.engine().runtime().spawn(test_shard(set.clone(), suspect.shard)).await;
        sleep(TIME_AFTER_TEST).await;
        let members = Seat::Members.lock_name(&set.name);
        if let Ok(Ok(())) = tested
            && let Ok(true) = LockInspector::new(&set.kv).break_lock(&members, suspect.token).await
        {
            tracing::warn!(
                event = "member_removed",
                set = set.name,
                shard = suspect.shard,
                "removed a member that did not take its shard"
            );
        }
    }
}

/// Takes a shard without waiting, and releases it.
async fn test_shard(set: Shards, shard: u32) -> Result<()> {
    let options = with!(lock_options(&set, "", None, None)?, wait = Some(Duration::ZERO));
    set.kv.lock_opts(&Seat::Shard(shard).lock_name(&set.name), options).await?.release().await
}
