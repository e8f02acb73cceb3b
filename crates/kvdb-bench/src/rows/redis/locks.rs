//! Lock benchmarks. Each task uses its own lock, except when measuring a hand-over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::{Handle, KvdbExt, Options};
use redis::aio::MultiplexedConnection;
use rslock::LockManager;

use super::fixture::{Fixture, MANY, SCRIPTS, WINDOW};
use super::recording::{Words, command, record, send};
use crate::pairs::{Pair, Side, side};
use crate::rows::tasks::{median, our_hand_over};
use crate::rows::{Failure, Setup};

/// Enough for several hand-overs; `rslock` pauses for a random time of up to 200 ms.
const LONG_WINDOW: Duration = Duration::from_secs(2);
/// How long the waiter is queued before the holder releases the lock.
const QUEUED: Duration = Duration::from_millis(20);
const TTL: Duration = Duration::from_secs(16);

/// What kvdb has sent for a lock and its release.
struct Recorded {
    lock: Words,
    release: Words,
}

pub(in crate::rows) fn locks(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    // The first lock of a handle also asks for the lease.
    fixture.runtime.block_on(lock_and_release(&fixture.kv, "first"))?;
    let mut pairs = Vec::new();
    for (tasks, what) in [(1, "Redis lock and release, 1 task"), (MANY, "Redis lock and release, 64 tasks")] {
        let ours = || fixture.side(tasks, |on, task, end| our_locks(on.kv.clone(), task, end));
        let manager = manager(&fixture);
        let rslock = fixture.side(tasks, move |_, task, end| rslocks(manager.clone(), task, end));
        pairs.push(Pair { what, against: SCRIPTS, window: WINDOW, ours: ours(), raw: scripts(&fixture, tasks)? });
        pairs.push(Pair { what, against: "rslock", window: WINDOW, ours: ours(), raw: rslock });
    }
    Ok(pairs)
}

pub(in crate::rows) fn hand_over(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    // Holder and waiter have separate clients, like separate processes.
    let waiter = fixture.handle(Options::new())?;
    let raw_holder = manager(&fixture);
    let raw_waiter = manager(&fixture);
    let ours = Arc::clone(&fixture);
    Ok(vec![Pair {
        what: "lock hand-over to a waiter that queued 20 ms before",
        against: "rslock with its default pause",
        window: LONG_WINDOW,
        ours: side(move |window| {
            median(&ours.runtime, window, || our_hand_over(ours.kv.clone(), waiter.clone(), QUEUED))
        }),
        raw: side(move |window| {
            median(&fixture.runtime, window, || raw_hand_over(raw_holder.clone(), raw_waiter.clone()))
        }),
    }])
}

fn manager(fixture: &Fixture) -> LockManager {
    LockManager::from_clients(vec![fixture.client.clone()])
}

fn name(task: usize) -> String {
    format!("job-{task}")
}

async fn lock_and_release(kv: &Handle, name: &str) -> Result<(), Failure> {
    Ok(kv.lock(name).await?.release().await?)
}

async fn our_locks(kv: Handle, task: usize, end: Instant) -> Result<u64, Failure> {
    let name = name(task);
    let mut operations = 0;
    while Instant::now() < end {
        lock_and_release(&kv, &name).await?;
        operations += 1;
    }
    Ok(operations)
}

async fn rslocks(manager: LockManager, task: usize, end: Instant) -> Result<u64, Failure> {
    let name = name(task);
    let mut operations = 0;
    while Instant::now() < end {
        manager.lock(name.as_bytes(), TTL).await?.release().await;
        operations += 1;
    }
    Ok(operations)
}

/// Returns a side that replays the commands kvdb sent for each task's lock, using the handle's lease. Fails unless kvdb
/// sent exactly two commands.
fn scripts(fixture: &Arc<Fixture>, tasks: usize) -> Result<Box<dyn Side>, Failure> {
    let of_task = |task| -> Result<_, Failure> {
        let commands = record(fixture, 2, lock_and_release(&fixture.kv, &name(task)))?;
        let [lock, release] = commands.try_into().map_err(|_| "no recording")?;
        Ok(Arc::new(Recorded { lock, release }))
    };
    let recorded = (0..tasks).map(of_task).collect::<Result<Vec<_>, _>>()?;
    Ok(fixture.side(tasks, move |on, task, end| repeat(on.raw.clone(), recorded.get(task).cloned(), end)))
}

async fn repeat(mut raw: MultiplexedConnection, recorded: Option<Arc<Recorded>>, end: Instant) -> Result<u64, Failure> {
    let Recorded { lock, release } = &*recorded.ok_or("no recording")?;
    // A release is conditional on the lock's revision, so substitute the new one. No other argument is a binary number
    // of this size.
    let is_revision = |word: &[u8]| matches!(word, [0, 1..=255, _, _, _, _, _, _]);
    let mut operations = 0;
    while Instant::now() < end {
        let call = command(lock.iter().map(Vec::as_slice));
        let revision = send(&mut raw, &call).await?.to_be_bytes();
        let call = command(release.iter().map(|word| if is_revision(word) { &revision } else { word.as_slice() }));
        send(&mut raw, &call).await?;
        operations += 1;
    }
    Ok(operations)
}

async fn raw_hand_over(holder: LockManager, waiter: LockManager) -> Result<Duration, Failure> {
    let held = holder.lock("job", TTL).await?;
    let waiting = tokio::spawn(async move {
        let next = waiter.acquire("job", TTL).await?;
        Ok::<_, Failure>((Instant::now(), next))
    });
    tokio::time::sleep(QUEUED).await;
    let released = Instant::now();
    held.release().await;
    let (taken, next) = waiting.await??;
    next.release().await;
    Ok(taken.saturating_duration_since(released))
}
