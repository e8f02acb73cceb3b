//! Tests adding and removing wrappers while calls are in flight (contract 12.4).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kvdb::ErrorKind;
use kvdb::prelude::*;
use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
use kvdb_testsuite::help::{eventually, expect_kind};
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};

use super::On;

const TASKS: usize = 8;
const CHANGES: usize = 1000;
/// The number of changes on a store behind a network. They are enough there.
const FEW_CHANGES: usize = 50;
const ENOUGH: Duration = Duration::from_secs(15);
/// The lock is kept alive every 10 s, and survives a pause of the machine for 20 s.
const LOCK: Duration = Duration::from_secs(30);
/// How many times the wrapper stays until it has refused a call of the tasks, however slow the store is.
const SEEN: usize = 20;

/// The state that the tasks share with the one that changes the wrappers.
#[derive(Debug, Default)]
struct Progress {
    /// Odd from before no-quorum is added until after it was removed.
    epoch: AtomicUsize,
    stop: AtomicBool,
    replied: AtomicUsize,
    refused: AtomicUsize,
}

/// One task, which writes rising numbers to its key. Every write returns, and was applied exactly if it returned Ok.
async fn calls(kv: Handle, task: usize, progress: Arc<Progress>) -> Proof<usize> {
    let key = format!("task/{task}");
    let (mut applied, mut made) = (0, 0);
    for n in 1u64.. {
        if progress.stop.load(Ordering::SeqCst) {
            break;
        }
        let before = progress.epoch.load(Ordering::SeqCst);
        let (put, read) = (kv.put_value(&key, &n).await, kv.get_value::<u64>(&key).await);
        made += 2;
        let quiet = before.is_multiple_of(2) && progress.epoch.load(Ordering::SeqCst) == before;
        for (call, error) in [("put", put.as_ref().err()), ("get", read.as_ref().err())] {
            match error {
                None => progress.replied.fetch_add(1, Ordering::SeqCst),
                Some(error) if *error.kind() == ErrorKind::NoQuorum && !quiet => {
                    progress.refused.fetch_add(1, Ordering::SeqCst)
                }
                Some(error) => {
                    return Err(Failure::new(format_args!("{call} number {n}, wrapper off {quiet}: {error}")));
                }
            };
        }
        if put.is_ok() {
            applied = n;
        }
        if let Ok(found) = read {
            ensure_eq!(found.unwrap_or(0), applied, "what {key} holds after number {n}");
        }
        // Other tests need the processors, too.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let found = kv.base().get_opts(&key, kvdb::GetOptions::default()).await?;
    ensure_eq!(found.map(|pair| pair.json::<u64>()).transpose()?.unwrap_or(0), applied, "what {key} holds in the end");
    Ok(made)
}

/// Adds and removes wrappers, at least until the lock was kept alive once meanwhile.
async fn change(kv: &Handle, lock: &LockGuard, progress: &Progress) -> Proof<usize> {
    let (one, other) = (kv.clone(), kv.clone());
    let (began, until, mut changes) = (Instant::now(), lock.valid_until(), 0);
    while lock.valid_until() == until || changes < FEW_CHANGES || changes < CHANGES && began.elapsed() < ENOUGH {
        progress.epoch.fetch_add(1, Ordering::SeqCst);
        one.add_wrapper("no-quorum", &Options::new())?;
        expect_kind(other.get("probe").await, &ErrorKind::NoQuorum)?;
        if changes < SEEN {
            let refused = || async { Ok(progress.refused.load(Ordering::SeqCst) > changes) };
            eventually("a call of the tasks is refused", refused).await?;
        }
        if changes % 3 == 0 {
            one.remove_wrapper("extra")?;
        } else if changes % 3 == 1 {
            one.wrap(Arc::new(Extra))?;
        }
        tokio::task::yield_now().await;
        other.remove_wrapper("no-quorum")?;
        progress.epoch.fetch_add(1, Ordering::SeqCst);
        // The next call has no wrapper any more, through any clone.
        one.get("probe").await?;
        other.put("probe", "1").await?;
        changes += 1;
        tokio::task::yield_now().await;
    }
    Ok(changes)
}

/// A wrapper of this test, which does nothing.
#[derive(Debug)]
struct Extra;

impl Interceptor for Extra {
    type Note = ();

    fn name(&self) -> &'static str {
        "extra"
    }

    fn placement(&self) -> Placement {
        Placement::Resilience
    }

    fn before<'a>(&'a self, _call: &Call<'_>) -> Before<'a, ()> {
        Before::Go(())
    }

    fn after(&self, (): (), _call: &Call<'_>, _end: &End<'_>) {}
}

pub(super) async fn on_and_off(on: On) -> Proof {
    // There are several threads, so that calls run at every moment of a change.
    let handle = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()?;
        runtime.block_on(under_traffic(on))
    });
    tokio::task::spawn_blocking(move || handle.join()).await?.map_err(|_| Failure::new("the test panicked"))?
}

async fn under_traffic(on: On) -> Proof {
    let directory = tempfile::tempdir()?;
    let path = directory.path().join("calls.log");
    let kv = on.open_with(Options::new().lock_ttl(LOCK)).await?;
    let other = on.open().await?;
    let fatal = Arc::new(AtomicUsize::new(0));
    let delivered = Arc::clone(&fatal);
    kv.set_fatal_callback(Arc::new(move |_| {
        delivered.fetch_add(1, Ordering::SeqCst);
    }));
    let lock = kv.lock("held").await?;
    let token = lock.fencing_token();
    kv.wrap(Arc::new(Extra))?;
    kv.add_wrapper("log", &Options::new().set("log_path", path.display()))?;
    let progress = Arc::<Progress>::default();
    let tasks: Vec<_> = (0..TASKS).map(|task| tokio::spawn(calls(kv.clone(), task, Arc::clone(&progress)))).collect();
    let changes = change(&kv, &lock, &progress).await;
    progress.stop.store(true, Ordering::SeqCst);
    let changes = changes?;
    let mut made = 0;
    for task in tasks {
        made += task.await??;
    }
    // The lock was held all the time.
    ensure!(lock.is_held() && lock.fencing_token() == token, "the lock was lost");
    expect_kind(
        other.try_lock("held").await.map(drop),
        &ErrorKind::LockTimeout { holder: Some(lock.id().to_owned()) },
    )?;
    ensure!(kv.txn().when(lock.fence()).await?.succeeded, "the lock's fence does not hold");
    ensure_eq!(fatal.load(Ordering::SeqCst), 0, "calls of the fatal callback");
    lock.release().await?;
    let (replied, refused) = (progress.replied.load(Ordering::SeqCst), progress.refused.load(Ordering::SeqCst));
    ensure_eq!(replied + refused, made, "calls that have returned");
    ensure!(replied > 100 && refused >= SEEN, "{replied} calls succeeded and {refused} refused prove little");
    // The log was on all the time: it has a line for each call of the tasks, of the one that changed the wrappers, and
    // for the two calls at the end.
    let lines = std::fs::read_to_string(&path)?.lines().count();
    ensure_eq!(lines, made + 3 * changes + 2, "lines of the log");
    Ok(())
}

pub(super) async fn every_clone(on: On) -> Proof {
    let kv = on.open().await?;
    let clones: Vec<Handle> = std::iter::repeat_with(|| kv.clone()).take(5).collect();
    let apart = on.open().await?;
    for round in 0..20 {
        clones[round % 5].add_wrapper("no-quorum", &Options::new())?;
        for clone in &clones {
            expect_kind(clone.get("k").await, &ErrorKind::NoQuorum)?;
            ensure_eq!(clone.info().wrappers, ["no-quorum"]);
        }
        // Other handles, and the handle below all wrappers, are not affected.
        apart.get("k").await?;
        kv.base().get_opts("k", kvdb::GetOptions::default()).await?;
        clones[(round + 2) % 5].remove_wrapper("no-quorum")?;
        for clone in &clones {
            clone.get("k").await?;
            ensure_eq!(clone.info().wrappers, Vec::<&str>::new());
        }
    }
    Ok(())
}

pub(super) async fn log_outermost(on: On) -> Proof {
    let directory = tempfile::tempdir()?;
    for order in [["log", "no-quorum", "extra"], ["no-quorum", "extra", "log"], ["extra", "log", "no-quorum"]] {
        let path = directory.path().join(order.join("-"));
        let kv = on.open().await?;
        for name in order {
            match name {
                "log" => kv.add_wrapper(name, &Options::new().set("log_path", path.display()))?,
                "extra" => kv.wrap(Arc::new(Extra))?,
                _ => kv.add_wrapper(name, &Options::new())?,
            }
        }
        ensure_eq!(kv.info().wrappers, ["extra", "no-quorum", "log"], "added as {order:?}");
        expect_kind(kv.get("k").await, &ErrorKind::NoQuorum)?;
        let text = std::fs::read_to_string(&path)?;
        ensure!(
            text.contains(ErrorKind::NoQuorum.describe()),
            "added as {order:?}, a refused call is not logged: {text}"
        );
        ensure_eq!(text.lines().count(), 1, "{text}");
        kv.close().await?;
    }
    Ok(())
}
