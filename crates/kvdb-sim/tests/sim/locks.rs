//! Seeded workloads for locks, reader-writer locks, semaphores and elections (contract 8, 13.10, 13.13 to 13.15).

use std::cell::Cell;
use std::future::pending;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_core::{LockLayout, LockState};
use kvdb_recipes::{Campaign, Election, ElectionEvent, LockInspector, LockManager, RwLock, Semaphore};
use tokio::time::{Instant, sleep, timeout};

use crate::holders::{Held, HoldRequest, Holding, Mode, check_listed, check_shown};
use crate::ledger::{Ledger, Phase};
use crate::reachability::{FailedWait, LateRelease};
use crate::workloads::{
    CLIENTS, Client, Kind, NO_CHECK, ROUND_TRIPS, Subject, Task, impatiently, one_in, one_of, up_to,
};

const PERMITS: u32 = 2;

/// A release in the background is done within this time if the store can be reached. It has room for a pause between tries.
const BACKGROUND_RELEASE: Duration = Duration::from_secs(3);

pub(crate) const LOCK: Subject = Subject {
    tasks: &[
        Task { name: "lock", kind: Kind::Rounds, round: |client| Box::pin(lock(client)) },
        Task { name: "brief wait", kind: Kind::Background, round: |client| Box::pin(brief_wait(client)) },
        Task { name: "inspect", kind: Kind::Background, round: |client| Box::pin(inspect(client, "locks/one")) },
    ],
    at_the_end: |ledger| {
        Box::pin(async { ledger.witness.try_lock("locks/one").layout(ledger.locks.layout).await?.release().await })
    },
    after_the_crash: NO_CHECK,
};

pub(crate) const RW_LOCK: Subject = Subject {
    tasks: &[
        Task { name: "read or write", kind: Kind::Rounds, round: |client| Box::pin(read_or_write(client)) },
        Task { name: "inspect", kind: Kind::Background, round: |client| Box::pin(inspect(client, "rw")) },
    ],
    at_the_end: |ledger| Box::pin(async { RwLock::new(&ledger.witness, "rw").try_write().await?.release().await }),
    after_the_crash: NO_CHECK,
};

pub(crate) const SEMAPHORE: Subject = Subject {
    tasks: &[
        Task { name: "semaphore", kind: Kind::Rounds, round: |client| Box::pin(semaphore(client)) },
        Task { name: "inspect", kind: Kind::Background, round: |client| Box::pin(inspect(client, "semaphore")) },
    ],
    at_the_end: |ledger| Box::pin(all_permits_are_free(ledger)),
    after_the_crash: NO_CHECK,
};

pub(crate) const ELECTION: Subject = Subject {
    tasks: &[
        Task { name: "election", kind: Kind::Rounds, round: |client| Box::pin(election(client)) },
        Task { name: "observe", kind: Kind::Standing, round: |client| Box::pin(observe(client)) },
        Task { name: "inspect", kind: Kind::Background, round: |client| Box::pin(inspect(client, "election")) },
    ],
    at_the_end: |ledger| Box::pin(nobody_is_a_candidate(ledger)),
    after_the_crash: NO_CHECK,
};

pub(crate) const OWN_LOCK: Subject = Subject {
    tasks: &[
        Task { name: "own lock", kind: Kind::Standing, round: |client| Box::pin(own_lock(client)) },
        Task { name: "hold time", kind: Kind::Rounds, round: |client| Box::pin(hold_time(client)) },
    ],
    at_the_end: NO_CHECK,
    after_the_crash: |ledger| Box::pin(own_locks_become_free(ledger)),
};

#[derive(Debug)]
pub(crate) struct Settings {
    /// The layout of the lock `locks/one` (contract 8.12, 8.13).
    layout: LockLayout,
}

impl Settings {
    pub(crate) fn random(kv: &Handle) -> Self {
        let mut layouts = vec![LockLayout::Kvdb; 2];
        layouts.extend(kv.capabilities().contains(Capabilities::ETCD_LOCKS).then_some(LockLayout::Etcd));
        layouts.extend(kv.capabilities().contains(Capabilities::PORTWORX_LOCKS).then_some(LockLayout::Portworx));
        Self { layout: one_of(&layouts) }
    }
}

/// The calls of the fatal callbacks of all clients. A callback runs on another thread, while the clock stands still.
pub(crate) type FatalCalls = Arc<Mutex<Vec<FatalCall>>>;

#[derive(Debug)]
pub(crate) struct FatalCall {
    lock: String,
    error: ErrorKind,
}

/// The payload of a panic that a workload causes on purpose.
struct PlannedPanic {
    at: Instant,
    fence: Fence,
}

impl Held for &LockGuard {
    fn valid_until(&self) -> Option<std::time::Instant> {
        LockGuard::valid_until(self)
    }

    fn reserved_until(&self) -> Option<std::time::Instant> {
        LockGuard::reserved_until(self)
    }

    async fn lost(&mut self) {
        assert_eq!(LockGuard::lost(self).await, ErrorKind::LockLost);
    }
}

impl Held for Campaign {
    fn valid_until(&self) -> Option<std::time::Instant> {
        self.valid_until()
    }

    fn reserved_until(&self) -> Option<std::time::Instant> {
        self.reserved_until()
    }

    async fn lost(&mut self) {
        let event = self.next().await;
        assert!(matches!(event, Some(Ok(ElectionEvent::Lost))), "a leader got {event:?}");
    }
}

async fn hold(client: &Client, request: HoldRequest, guard: LockGuard) -> Result<()> {
    let holding = Holding::new(client, request, guard.fencing_token());
    holding.depends_on(guard.modified_index);
    let is_lost = holding.work(&guard.fence(), &mut &guard).await;
    holding.release();
    if one_in(3) {
        return Ok(());
    }
    if is_lost {
        let released = timeout(Duration::from_secs(1) + ROUND_TRIPS, guard.release()).await;
        assert!(matches!(released, Ok(Ok(()))), "the release of a lost lock returned {released:?}");
    }
    let released = guard.release().await;
    guard.release().await.unwrap_or_else(|error| panic!("the second release failed: {error}"));
    released
}

async fn lock(client: &Client) -> Result<()> {
    let name = "locks/one";
    let layout = client.ledger.locks.layout;
    let request = HoldRequest::lock(client, name, Mode::Exclusive);
    let call = client.kv.lock(name).layout(layout);
    let guard = match within(0..9) {
        0 => lock_within(client, Duration::ZERO).await?,
        1 => lock_within(client, up_to(5)).await?,
        2 | 3 if layout != LockLayout::Portworx => {
            let work = async |fence: Fence| {
                Holding::until_dropped(client, request, fence.token()).work_blindly(&fence).await;
                Ok(())
            };
            return impatiently(call.run(work)).await;
        }
        5 if layout != LockLayout::Portworx => {
            let has_panicked = Cell::new(false);
            let work = async |fence: Fence| {
                Holding::until_dropped(client, request, fence.token()).work_blindly(&fence).await;
                has_panicked.set(true);
                panic_with(fence)
            };
            return check_panic(client, name, Duration::ZERO, &has_panicked, call.run(work)).await;
        }
        // A manager has the default layout, which shares a lock with Portworx's.
        4 if layout != LockLayout::Etcd => return managed_lock(client, request).await,
        _ => impatiently(call).await?,
    };
    hold(client, request, guard).await
}

/// Waits for `locks/one` with a limit (contract 8.3).
async fn lock_within(client: &Client, wait: Duration) -> Result<LockGuard> {
    let Client { kv, ledger, id, .. } = client;
    let began = Instant::now();
    let call = if wait.is_zero() { kv.try_lock("locks/one") } else { kv.lock("locks/one").wait(wait) };
    call.layout(ledger.locks.layout).await.inspect_err(|error| {
        if let ErrorKind::LockTimeout { holder } = error.kind() {
            assert!(began.elapsed() >= wait, "a wait of {wait:?} ended after {:?}", began.elapsed());
            let is_delayed = ledger.backend.facts().recovery.is_some() && error.message().contains("recovery_delay");
            assert!(holder.is_some() || is_delayed, "the error does not name the holder: {error}");
        }
        let failed = FailedWait { client: id.client, call: began..Instant::now(), wait, error: error.kind().clone() };
        ledger.calls.failed_waits.borrow_mut().push(failed);
    })
}

/// Waits often during the faults, so that outages begin while a client waits.
async fn brief_wait(client: &Client) -> Result<()> {
    if client.ledger.has_reached(Phase::Recovery) {
        return pending().await;
    }
    lock_within(client, up_to(5)).await?.release().await
}

/// Compares `lock_holder` and the list of locks with the holders of the ledger (contract 8.9, 8.14).
async fn inspect(client: &Client, name: &str) -> Result<()> {
    let Client { kv, ledger, .. } = client;
    // A handle shows the layout `etcd` only if that is its own layout.
    if ledger.has_reached(Phase::Settling) || (name == "locks/one" && ledger.locks.layout == LockLayout::Etcd) {
        return pending().await;
    }
    let began = Instant::now();
    if one_in(2) {
        let holder = kv.lock_holder(name).await?;
        check_shown(ledger, name, began, holder.as_ref());
    } else {
        let locks = LockInspector::new(kv).list().await?;
        let lock = locks.iter().find(|lock| lock.name == name);
        check_listed(ledger, name, began, lock);
        let kind = lock.map(LockState::kind);
        // The claim of a former leader does not store its kind.
        let is_delayed = lock.is_some_and(|lock| lock.holders.is_empty() && lock.waiters.is_empty());
        let is_right = kind.is_none_or(|kind| (kind == "election") == (name == "election"));
        assert!(is_right || is_delayed, "`{name}` is listed as {kind:?}");
    }
    sleep(up_to(4)).await;
    Ok(())
}

/// Holds a lock with a hold time, and counts the calls of the fatal callback (contract 8.8).
async fn hold_time(client: &Client) -> Result<()> {
    let Client { kv, ledger, .. } = client;
    let calls = Arc::clone(&ledger.fatal_calls);
    kv.set_fatal_callback(Arc::new(move |error| {
        let lock = error.key().unwrap_or_default().to_owned();
        calls.lock().unwrap().push(FatalCall { lock, error: error.kind().clone() });
    }));
    let name = format!("timed/{}", ledger.unique());
    let limit = up_to(4) + Duration::from_millis(1);
    let request = HoldRequest::lock(client, &name, Mode::Exclusive);
    let guard = kv.lock(&name).hold(limit).await?;
    let since = Instant::now();
    let lost_after = Cell::new(None);
    let note_loss = async {
        guard.lost().await;
        lost_after.set(Some(since.elapsed()));
        pending().await
    };
    // The holding fails if the lock is lost without a fault, so also if it does not stay held after its hold time.
    let holding = Holding::new(client, request, guard.fencing_token());
    let fence = guard.fence();
    let mut held = &guard;
    tokio::select! {
        biased;
        () = note_loss => {}
        _ = holding.work(&fence, &mut held) => {}
    }
    holding.release();
    let held_for = lost_after.get().unwrap_or_else(|| since.elapsed());
    let released = guard.release().await;
    // A timer that has outlived the lock would fire in this time.
    sleep(limit).await;
    let calls = ledger.fatal_calls.lock().unwrap();
    let errors = Vec::from_iter(calls.iter().filter(|call| call.lock == name).map(|call| &call.error));
    let count = |kind: ErrorKind| errors.iter().filter(|error| ***error == kind).count();
    let timeouts = count(ErrorKind::LockHoldTimeout);
    let losses = count(ErrorKind::LockLost);
    assert!(
        (timeouts == usize::from(held_for > limit) || (held_for == limit && timeouts == 1))
            && losses == usize::from(lost_after.get().is_some())
            && timeouts + losses == errors.len(),
        "`{name}` was held for {held_for:?} of {limit:?}, lost: {}; the fatal callback got {timeouts} timeouts and {losses} \
         losses in {} calls",
        lost_after.get().is_some(),
        errors.len()
    );
    released
}

/// Unwinds without a message.
fn panic_with(fence: Fence) -> Result<()> {
    resume_unwind(Box::new(PlannedPanic { at: Instant::now(), fence }))
}

/// Checks that `run` passes on the panic of its work, and that the lock is released `grace` later (contract 8.16, 13.13).
async fn check_panic(
    client: &Client,
    name: &str,
    grace: Duration,
    has_panicked: &Cell<bool>,
    run: impl Future<Output = Result<()>>,
) -> Result<()> {
    let Client { ledger, id, .. } = client;
    let PlannedPanic { at, fence } = match AssertUnwindSafe(run).catch_unwind().await {
        Ok(result) => {
            assert!(result.is_err() && !has_panicked.get(), "the work on `{name}` panics, but run returned {result:?}");
            return result;
        }
        Err(panic) => *panic.downcast().unwrap_or_else(|check| resume_unwind(check)),
    };
    client.note(format_args!("its work on `{name}` with {} has panicked", fence.token()));
    if !grace.is_zero() {
        sleep(grace).await;
    }
    let time = at..Instant::now();
    let is_held = ledger.witness.put("fenced", "x").fenced_by(&fence).await.is_ok();
    if is_held && ledger.damage.losses_since(at) == 0 {
        ledger.calls.late_releases.borrow_mut().push(LateRelease { client: id.client, name: name.to_owned(), time });
    }
    Ok(())
}

/// Returns whether another lock object of the manager gets `LockHeld`. That needs no reply of the store.
fn refuses_another(manager: &LockManager) -> bool {
    matches!(manager.create("one").acquire().now_or_never(), Some(Err(error)) if error == ErrorKind::LockHeld)
}

/// Checks again and again that the manager is one owner while `is_owner` is true (contract 13.10). Never returns.
async fn check_one_owner<T>(manager: &LockManager, is_owner: impl Fn() -> bool) -> T {
    loop {
        assert!(!is_owner() || refuses_another(manager), "a manager has `one` or waits for it, but gave no LockHeld");
        sleep(Duration::from_millis(700)).await;
    }
}

async fn managed_lock(client: &Client, request: HoldRequest) -> Result<()> {
    let manager = LockManager::new(&client.kv, "locks", client.id.client, client.kv.lock_ttl())?;
    let lock = manager.create("one");
    let acquired = tokio::select! {
        biased;
        acquired = impatiently(lock.acquire()) => acquired,
        never = check_one_owner(&manager, || true) => never,
    };
    let loss =
        acquired.inspect_err(|error| assert!(!refuses_another(&manager), "LockHeld after the error: {error}"))?;
    if let Some(fence) = lock.fence() {
        let holding = Holding::until_dropped(client, request, fence.token());
        tokio::select! {
            biased;
            () = loss.lost() => assert!(!refuses_another(&manager), "LockHeld after the loss of {}", fence.token()),
            () = holding.work_blindly(&fence) => {}
            () = check_one_owner(&manager, || !loss.is_lost()) => {}
        }
    }
    let unlocked = lock.unlock().await;
    assert!(loss.is_lost() && !refuses_another(&manager), "a manager still has `one` after unlock: {unlocked:?}");
    unlocked
}

async fn read_or_write(client: &Client) -> Result<()> {
    let lock = RwLock::new(&client.kv, "rw");
    let mode = one_of(&[Mode::Exclusive, Mode::Shared, Mode::Shared]);
    let request = HoldRequest::lock(client, "rw", mode);
    let guard = impatiently(if mode == Mode::Shared { lock.read() } else { lock.write() }).await?;
    hold(client, request, guard).await
}

async fn semaphore(client: &Client) -> Result<()> {
    let request = HoldRequest::lock(client, "semaphore", Mode::Permits(PERMITS as usize));
    let guard = impatiently(Semaphore::new(&client.kv, "semaphore", PERMITS)?.acquire()).await?;
    hold(client, request, guard).await
}

async fn all_permits_are_free(ledger: &Ledger) -> Result<()> {
    let semaphore = Semaphore::new(&ledger.witness, "semaphore", PERMITS)?;
    let mut permits = Vec::new();
    for _ in 0..PERMITS {
        permits.push(semaphore.try_acquire().await?);
    }
    Ok(())
}

async fn election(client: &Client) -> Result<()> {
    let election = Election::new(&client.kv, "election");
    if one_in(2) {
        return run_as_leader(client, &election).await;
    }
    let request = HoldRequest::lock(client, "election", Mode::Exclusive);
    let mut campaign = election.campaign(client.id.client).await?;
    while !matches!(campaign.next().await.expect("the campaign has ended")?, ElectionEvent::Leader { .. }) {}
    if let Some(fence) = campaign.fence() {
        let holding = Holding::new(client, request, fence.token());
        holding.work(&fence, &mut campaign).await;
        holding.release();
    }
    campaign.resign().await
}

/// `Election::run` drops its work after a loss, and starts it again until it has ended.
async fn run_as_leader(client: &Client, election: &Election) -> Result<()> {
    let request = HoldRequest::lock(client, "election", Mode::Exclusive);
    // Each further campaign begins after the work before it has begun.
    let asked = &Cell::new(request.at);
    let has_ended = &Cell::new(false);
    let panics = one_in(4);
    let work = |fence: Fence| {
        let request = HoldRequest { at: asked.replace(Instant::now()), ..request.clone() };
        has_ended.set(false);
        async move {
            Holding::until_dropped(client, request, fence.token()).work_blindly(&fence).await;
            has_ended.set(true);
            if panics { panic_with(fence) } else { Ok(()) }
        }
    };
    let run = election.run(client.id.client, work);
    let led =
        if panics { check_panic(client, "election", BACKGROUND_RELEASE, has_ended, run).await } else { run.await };
    assert!(led.is_ok() && has_ended.get(), "Election::run returned {led:?}; its work has ended: {}", has_ended.get());
    led
}

async fn observe(client: &Client) -> Result<()> {
    let mut leaders = Election::new(&client.kv, "election").observe().await?;
    let mut last = None;
    while let Some(leader) = client.ledger.before_checks(leaders.next()).await {
        last = Some(leader.expect("the watch has ended").unwrap_or_else(|error| panic!("the watch ended: {error}")));
    }
    assert_eq!(last, Some(None), "all candidates have left, but {} sees a leader", client.id.client);
    client.stay().await
}

async fn nobody_is_a_candidate(ledger: &Ledger) -> Result<()> {
    assert_eq!(Election::new(&ledger.witness, "election").candidates().await?, []);
    Ok(())
}

/// Holds a lock that nobody waits for, until `lost()` resolves. So a loss that is never reported shows at the end.
async fn own_lock(client: &Client) -> Result<()> {
    let Client { kv, ledger, id, .. } = client;
    let name = format!("own/{}", id.client);
    let guard = kv.lock(&name).await?;
    let broken = async {
        if timeout(up_to(120), ledger.until(Phase::Recovery)).await.is_err() {
            let broken = LockInspector::new(&ledger.witness).break_lock(&name, guard.fencing_token()).await;
            client.note(format_args!(
                "`{name}` was broken: {:?}",
                broken.map(drop).map_err(|error| error.kind().clone())
            ));
        }
        ledger.until(Phase::Checks).await;
    };
    tokio::select! {
        biased;
        lost = guard.lost() => return Err(lost),
        () = broken => {}
    }
    let written = kv.put("fenced", "x").fenced_by(&guard).await;
    assert!(written.is_ok(), "`{name}` is lost, but lost() does not resolve: {written:?}");
    client.stay().await
}

async fn own_locks_become_free(ledger: &Ledger) -> Result<()> {
    let kv = &ledger.witness;
    let delay = ledger
        .backend
        .extras()
        .lock_delay
        .map(|store| store.longest_delay().min(kv.lock_ttl()) + Duration::from_secs(1));
    let limit = kv.lock_ttl() + kv.limits().ttl_slack + delay.unwrap_or_default() + ROUND_TRIPS;
    try_join_all(CLIENTS.map(async |client| kv.lock(&format!("own/{client}")).wait(limit).await)).await.map(drop)
}
