//! Checks the invariants of everything that has a holder: locks, elections, jobs and claimed keys (contract 8.1, 8.5,
//! 8.6, 8.9, 8.14, 8.18).

use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::{LockMode, LockState};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::destructive_faults::{Damage, Stamp};
use crate::ledger::Ledger;
use crate::workloads::{Client, one_in};

/// How often a holder reads its `valid_until`.
const TICK: Duration = Duration::from_millis(500);

/// Longer than a run.
const FOREVER: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Exclusive,
    Shared,
    Permits(usize),
}

/// A request to hold something. Make it before the call.
#[derive(Clone, Debug)]
pub(crate) struct HoldRequest {
    pub(crate) name: String,
    pub(crate) mode: Mode,
    pub(crate) at: Instant,
    /// Consul's lock delay keeps the next holder out if the lease ends early.
    pub(crate) has_delay: bool,
    /// The recovery delay keeps the next holder out if the store loses writes.
    pub(crate) has_recovery: bool,
}

impl HoldRequest {
    pub(crate) fn lock(client: &Client, name: &str, mode: Mode) -> Self {
        Self { has_delay: client.ledger.backend.extras().lock_delay.is_some(), mode, ..Self::job(client, name) }
    }

    pub(crate) fn job(client: &Client, name: &str) -> Self {
        // The ledger's delay is below its TTLs, which protects a holder only where the delay always caps `valid_until`.
        let has_recovery =
            client.ledger.backend.facts().recovery.is_some_and(|recovery| recovery.durable_after.is_none());
        Self { has_recovery, ..Self::claim(name) }
    }

    pub(crate) fn claim(name: &str) -> Self {
        Self { name: name.to_owned(), mode: Mode::Exclusive, at: Instant::now(), has_delay: false, has_recovery: false }
    }
}

#[derive(Debug)]
pub(crate) struct Holder {
    request: HoldRequest,
    client: &'static str,
    token: Revision,
    /// The revision of the last key that makes it the holder.
    written: Revision,
    /// When it first had a promise.
    since: Option<Instant>,
    /// Nobody else may hold before this time.
    until: Instant,
    /// When it first noticed its loss.
    noticed: Option<Instant>,
    /// The writes that the store has accepted with its fence.
    writes: Vec<Stamp>,
}

impl Holder {
    fn may_lack_its_key(&self, damage: &Damage) -> bool {
        damage.may_have_lost(Stamp { began: self.request.at, revision: self.written })
    }

    fn may_lack_its_lease(&self, damage: &Damage) -> bool {
        damage.has_ended_leases(self.client, self.request.at)
    }

    /// Returns whether the store can have lost the release of an earlier holder, whose key is first again.
    fn may_be_behind(&self, damage: &Damage) -> bool {
        damage.losses_since(self.request.at) > 0
    }

    /// Returns whether contract 8.5 lets another one hold before this holder's deadline.
    fn is_unprotected(&self, damage: &Damage) -> bool {
        (self.may_lack_its_key(damage) && !self.request.has_recovery)
            || (self.may_lack_its_lease(damage) && !self.request.has_delay)
            || damage.may_have_revived_leases(self.client, self.request.at, self.noticed.unwrap_or_else(Instant::now))
    }

    /// Returns whether the two may never hold at the same time, whoever else holds.
    fn excludes(&self, other: &Self) -> bool {
        self.request.mode == Mode::Exclusive || other.request.mode == Mode::Exclusive
    }

    /// Checks a new holder against the earlier ones.
    fn check_against(&self, others: &[Self], damage: &Damage) {
        if self.is_unprotected(damage) {
            return;
        }
        let Self { token, request: HoldRequest { name, mode, .. }, .. } = self;
        let mut beside = Vec::new();
        for other in others.iter().filter(|other| other.since.is_some() && !other.is_unprotected(damage)) {
            if other.until > Instant::now() {
                assert!(!self.excludes(other), "{token} got `{name}` before the valid_until of {}", other.token);
                beside.push(other.token);
            }
            assert!(
                !self.excludes(other) || *token > other.token,
                "`{name}` had the token {}, then {token}",
                other.token
            );
        }
        if let Mode::Permits(permits) = mode {
            assert!(beside.len() < *permits, "{token} got `{name}` before the valid_until of {beside:?}");
        }
    }

    /// Checks that the store has accepted no write of this holder after `next` had taken over.
    fn check_fence(&self, next: &Self, damage: &Damage) {
        let first = next.writes.iter().map(|write| write.revision).min();
        let is_late = |write: &&Stamp| {
            next.since.is_some_and(|since| since < write.began) || first.is_some_and(|first| first < write.revision)
        };
        let Some(late) = self.writes.iter().find(is_late) else { return };
        // The fence is valid again if the store has lost the hand-over, which came before the first write of `next`.
        let hand_over = Stamp { began: self.request.at.max(next.request.at), revision: first.unwrap_or(late.revision) };
        assert!(
            damage.may_have_lost(hand_over),
            "{} wrote at revision {} after {} had got `{}`",
            self.token,
            late.revision,
            next.token,
            self.request.name
        );
    }
}

/// Checks the fenced writes of a whole run.
pub(crate) fn check_fences(ledger: &Ledger) {
    for holders in ledger.holders.borrow().values() {
        for holder in holders {
            for next in holders.iter().filter(|next| next.token > holder.token && holder.excludes(next)) {
                holder.check_fence(next, &ledger.damage);
            }
        }
    }
}

/// Calls `check` for each holder of `name` that had a promise from before `began` until now.
fn for_steady_holders(ledger: &Ledger, name: &str, began: Instant, check: impl FnMut(&Holder)) {
    let is_steady = |holder: &&Holder| {
        holder.since.is_some_and(|since| since < began)
            && holder.until > Instant::now()
            && !holder.is_unprotected(&ledger.damage)
            && !holder.may_lack_its_key(&ledger.damage)
    };
    ledger.holders.borrow().get(name).into_iter().flatten().filter(is_steady).for_each(check);
}

/// Checks the result of a `lock_holder` that was called at `began` and has just returned.
pub(crate) fn check_shown(ledger: &Ledger, name: &str, began: Instant, shown: Option<&LockHolder>) {
    let shown = shown.map(|holder| holder.token);
    for_steady_holders(ledger, name, began, |holder| {
        let is_right = match shown {
            Some(token) if holder.request.mode == Mode::Exclusive => token == holder.token,
            Some(token) => token <= holder.token || holder.may_lack_its_lease(&ledger.damage),
            // During a lock delay there is no holder.
            None => holder.may_lack_its_lease(&ledger.damage),
        };
        assert!(
            is_right || holder.may_be_behind(&ledger.damage),
            "{} holds `{name}`, but lock_holder shows {shown:?}",
            holder.token
        );
    });
}

/// Checks the entry of `name` in a list of locks that was requested at `began` and has just arrived.
pub(crate) fn check_listed(ledger: &Ledger, name: &str, began: Instant, lock: Option<&LockState>) {
    for_steady_holders(ledger, name, began, |holder| {
        let is_in = |list: &[LockHolder]| list.iter().any(|listed| listed.token == holder.token);
        let is_right = lock.is_some_and(|lock| {
            is_in(&lock.holders)
                || (is_in(&lock.delayed) && holder.may_lack_its_lease(&ledger.damage))
                || (is_in(&lock.waiters) && holder.may_be_behind(&ledger.damage))
        });
        assert!(is_right, "{} holds `{name}`, but the list has {:?}", holder.token, lock.map(tokens));
    });
    let Some(lock) = lock else { return };
    let queue = lock.holders.iter().chain(&lock.waiters);
    assert!(queue.is_sorted_by_key(|listed| listed.token), "`{name}` is listed out of order: {}", tokens(lock));
    for holder in lock.holders.iter().filter(|holder| holder.mode == LockMode::Exclusive) {
        let is_first = lock.delayed.iter().all(|former| former.token > holder.token);
        assert!(lock.holders.len() == 1 && is_first, "`{name}` is listed with too many holders: {}", tokens(lock));
    }
}

/// Describes a lock without its time stamps, which come from the real clock.
fn tokens(lock: &LockState) -> String {
    let of = |list: &[LockHolder]| Vec::from_iter(list.iter().map(|listed| listed.token.get()));
    format!("holders {:?}, waiters {:?}, delayed {:?}", of(&lock.holders), of(&lock.waiters), of(&lock.delayed))
}

/// A guard, a campaign or a job.
pub(crate) trait Held {
    fn valid_until(&self) -> Option<std::time::Instant>;
    fn reserved_until(&self) -> Option<std::time::Instant>;
    async fn lost(&mut self);
}

/// A holder's entry in the ledger. Its last promise outlasts it, as it outlasts a crash.
pub(crate) struct Holding<'a> {
    client: &'a Client,
    name: String,
    token: Revision,
    /// The promise has no deadline, and ends when this is dropped.
    is_open: bool,
    /// Its place among the holders of `name`.
    index: usize,
}

impl<'a> Holding<'a> {
    pub(crate) fn new(client: &'a Client, request: HoldRequest, token: Revision) -> Self {
        let name = request.name.clone();
        client.note(format_args!("got `{name}` with {token}, {:?}", request.mode));
        let mut all = client.ledger.holders.borrow_mut();
        let holders = all.entry(name.clone()).or_default();
        holders.push(Holder {
            request,
            client: client.id.client,
            token,
            written: token,
            since: None,
            until: Instant::now(),
            noticed: None,
            writes: Vec::new(),
        });
        Self { client, name, token, is_open: false, index: holders.len() - 1 }
    }

    /// For work that the engine has to stop before another one can hold.
    pub(crate) fn until_dropped(client: &'a Client, request: HoldRequest, token: Revision) -> Self {
        let mut holding = Self::new(client, request, token);
        holding.is_open = true;
        holding.promise(Instant::now() + FOREVER);
        holding
    }

    fn change<T>(&self, change: impl FnOnce(&mut Holder) -> T) -> T {
        change(&mut self.client.ledger.holders.borrow_mut().get_mut(&self.name).unwrap()[self.index])
    }

    /// Notes that the lock also depends on a key with a revision above its token.
    pub(crate) fn depends_on(&self, written: Revision) {
        self.change(|holder| holder.written = holder.written.max(written));
    }

    fn promise(&self, until: Instant) {
        if until <= Instant::now() {
            return;
        }
        let ledger = &self.client.ledger;
        if self.change(|holder| holder.since.is_none()) {
            let holders = &ledger.holders.borrow()[&self.name];
            holders[self.index].check_against(holders, &ledger.damage);
        }
        self.change(|holder| {
            holder.since.get_or_insert_with(Instant::now);
            holder.until = until;
        });
    }

    /// Checks that a loss before the deadline has a fault as its cause. So nothing deletes a key that is in use.
    fn check_loss(&self, sign: &str) {
        let Self { name, token, client, .. } = self;
        client.note(format_args!("has lost `{name}` with {token}: {sign}"));
        let damage = &client.ledger.damage;
        let has_cause = self.change(|holder| {
            holder.noticed.get_or_insert_with(Instant::now);
            holder.until <= Instant::now() || holder.may_lack_its_key(damage) || holder.may_lack_its_lease(damage)
        });
        assert!(has_cause, "{token} lost `{name}` before its valid_until: {sign}");
    }

    pub(crate) async fn write(&self, fence: &Fence) {
        let began = Instant::now();
        match self.client.kv.put("fenced", "x").fenced_by(fence).await {
            Ok(pair) => self.change(|holder| holder.writes.push(Stamp { began, revision: pair.modified_index })),
            Err(error) if error == ErrorKind::LockLost => self.check_loss("its fence was refused"),
            Err(_) => {}
        }
    }

    /// Works for a while and follows `valid_until`. Returns whether `lost()` has resolved.
    pub(crate) async fn work(&self, fence: &Fence, held: &mut impl Held) -> bool {
        let end = Instant::now() + self.client.time_of_work();
        let is_lost = loop {
            let Some(until) = held.valid_until() else {
                let is_reported = timeout(Duration::from_millis(1), held.lost()).await.is_ok();
                assert!(is_reported, "{} no longer holds `{}`, but lost() does not resolve", self.token, self.name);
                break true;
            };
            assert!(Instant::from(until) > Instant::now(), "the valid_until of `{}` is in the past", self.name);
            self.promise(until.into());
            if Instant::now() >= end {
                break false;
            }
            if timeout(TICK, held.lost()).await.is_ok() {
                break true;
            }
        };
        if is_lost {
            self.check_loss("lost() has resolved");
            if let Some(until) = held.reserved_until() {
                self.promise(until.into());
            }
            if one_in(2) {
                sleep_until(end).await;
            }
        }
        // Also after a loss, as a holder that was suspended does.
        self.write(fence).await;
        is_lost
    }

    /// Works for a while, and relies on being dropped after a loss.
    pub(crate) async fn work_blindly(&self, fence: &Fence) {
        self.write(fence).await;
        sleep(self.client.time_of_work()).await;
        self.write(fence).await;
    }

    /// Ends the promise. Call this before the release is sent.
    pub(crate) fn release(&self) {
        self.client.note(format_args!("releases `{}` with {}", self.name, self.token));
        self.change(|holder| holder.until = Instant::now());
    }
}

impl Drop for Holding<'_> {
    fn drop(&mut self) {
        if self.is_open {
            self.release();
        }
    }
}
