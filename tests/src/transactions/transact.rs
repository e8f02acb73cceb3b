//! Tests `run_transaction`: retries, contention and errors from the closure (contract 4.7, 4.11).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use kvdb_core::Error;
use kvdb_core::prelude::*;
use kvdb_core::txn::put;
use kvdb_testsuite::help::{DELAY, expect_kind};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::LONG;

pub(super) async fn counter(ctx: Ctx) -> Proof {
    const TASKS: u64 = 64;
    const EACH: u64 = 4;
    let kv = ctx.open().await?;
    let runs = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let (kv, runs) = (kv.clone(), Arc::clone(&runs));
        tasks.spawn(async move {
            let mut results = Vec::new();
            for _ in 0..EACH {
                results.push(
                    kv.run_transaction(|tx| {
                        runs.fetch_add(1, Ordering::SeqCst);
                        async move {
                            let count: u64 = tx.get_value("count").await?.unwrap_or_default();
                            // Other tasks can run between the read and the write.
                            tokio::task::yield_now().await;
                            tx.put_value("count", &(count + 1))?;
                            Ok::<_, Error>(count + 1)
                        }
                    })
                    .timeout(LONG)
                    .await?,
                );
            }
            Ok::<_, Error>(results)
        });
    }
    let mut results = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        results.extend(ended??);
    }
    // Each call has returned a different count: none is lost, and none came twice.
    results.sort_unstable();
    ensure_eq!(results, (1..=TASKS * EACH).collect::<Vec<_>>());
    ensure_eq!(kv.get_value::<u64>("count").await?, Some(TASKS * EACH));
    ensure!(runs.load(Ordering::SeqCst) > (TASKS * EACH) as usize, "nothing was ever in conflict: this proves nothing");
    Ok(())
}

pub(super) async fn always_conflicts(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    kv.put("k", "0").await?;
    let mut limit = Duration::from_millis(400);
    loop {
        let (runs, began) = (AtomicUsize::new(0), Instant::now());
        let outcome = kv
            .run_transaction(|tx| {
                let run = runs.fetch_add(1, Ordering::SeqCst);
                let other = &other;
                async move {
                    tx.get("k").await?;
                    other.put("k", format!("{run}")).await?;
                    tx.put("left", "1")
                }
            })
            .timeout(limit)
            .await;
        let error = expect_kind(outcome, &ErrorKind::Contention)?;
        ensure!(began.elapsed() < limit + DELAY, "{limit:?} took {:?}", began.elapsed());
        ensure_eq!(error.retry(), Retry::Safe, "the retry class of {error:?}");
        let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
        ensure!(cause.contains(ErrorKind::Modified.describe()), "the cause of {error:?}");
        let runs = runs.load(Ordering::SeqCst);
        if runs > 2 {
            break;
        }
        // If the store is so slow that two runs use up the time, the test repeats it with more time.
        limit *= 2;
        ensure!(limit < Duration::from_secs(30), "given up after {runs} runs");
    }
    ensure_eq!(kv.get("left").await?, None, "what a transaction in contention left");
    // Even with a timeout of 0 it runs once.
    let once = kv.run_transaction(|tx| async move { tx.put("once", "1") }).timeout(Duration::ZERO).await;
    ensure!(once.is_ok(), "{once:?}");
    ensure!(kv.get("once").await?.is_some());
    Ok(())
}

pub(super) async fn own_error(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    other.txn().then(put("x", "1")).then(put("y", "1")).await?.or_err()?;
    // In the first run, two keys that always change together are read in different states. So the error of that run
    // does not count.
    let runs = AtomicUsize::new(0);
    ensure_eq!(
        kv.run_transaction(|tx| {
            let run = runs.fetch_add(1, Ordering::SeqCst);
            let other = &other;
            async move {
                let x = tx.get("x").await?.map(|pair| pair.value);
                if run == 0 {
                    other.txn().then(put("x", "2")).then(put("y", "2")).await?.or_err()?;
                }
                let y = tx.get("y").await?.map(|pair| pair.value);
                if x != y {
                    return Err(Error::new(ErrorKind::Internal, "the two differ"));
                }
                tx.put("equal", x.unwrap_or_default())?;
                Ok::<_, Error>(run)
            }
        })
        .await?,
        1,
        "the run that committed"
    );
    ensure_eq!(kv.get("equal").await?.map(|pair| pair.value), Some("2".into()));
    // If the reads are consistent, the error is returned at once, and nothing is written.
    let runs = AtomicUsize::new(0);
    let error = expect_kind(
        kv.run_transaction(|tx| {
            runs.fetch_add(1, Ordering::SeqCst);
            async move {
                tx.get("x").await?;
                tx.put("left", "1")?;
                Err::<(), _>(Error::new(ErrorKind::PermissionDenied, "not on a Sunday"))
            }
        })
        .await,
        &ErrorKind::PermissionDenied,
    )?;
    ensure!(error.message().contains("Sunday"), "{error:?}");
    ensure_eq!((runs.load(Ordering::SeqCst), kv.get("left").await?), (1, None), "runs, and what they left");
    // If the reads change all the time, a closure that always fails is not repeated for ever.
    let within = kv
        .run_transaction(|tx| {
            let other = &other;
            async move {
                tx.get("x").await?;
                other.put("x", "changed").await?;
                Err::<(), _>(Error::new(ErrorKind::PermissionDenied, "not on a Sunday"))
            }
        })
        .timeout(Duration::from_millis(300))
        .await;
    expect_kind(within, &ErrorKind::Contention)?;
    Ok(())
}

pub(super) async fn ends_itself(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let aborted = kv
        .run_transaction(|tx| async move {
            tx.put("aborted", "1")?;
            tx.abort()?;
            Ok::<_, Error>(7)
        })
        .await?;
    ensure_eq!((aborted, kv.get("aborted").await?), (7, None));
    let revision = kv
        .run_transaction(|tx| async move {
            tx.put("committed", "1")?;
            tx.commit().await
        })
        .await?;
    ensure_eq!(kv.get("committed").await?.map(|pair| pair.modified_index), Some(revision));
    // A closure that commits itself and has a conflict is repeated, like one without its own commit.
    let (other, runs) = (ctx.open().await?, AtomicUsize::new(0));
    let last = kv
        .run_transaction(|tx| {
            let (run, other) = (runs.fetch_add(1, Ordering::SeqCst), &other);
            async move {
                tx.get("k").await?;
                if run == 0 {
                    other.put("k", "1").await?;
                }
                tx.put("own", format!("{run}"))?;
                tx.commit().await?;
                Ok::<_, Error>(run)
            }
        })
        .await?;
    ensure_eq!((last, kv.get("own").await?.map(|pair| pair.value)), (1, Some("1".into())));
    // A closure that uses the transaction after its end gets an error.
    let late = kv
        .run_transaction(|tx| async move {
            tx.abort()?;
            tx.put("late", "1")
        })
        .await;
    expect_kind(late, &ErrorKind::InvalidArgument)?;
    Ok(())
}

async fn raise(tx: &Tx<'_, Handle>, key: &str) -> Result<()> {
    let count: u64 = tx.get_value(key).await?.unwrap_or_default();
    tokio::task::yield_now().await;
    tx.put_value(key, &(count + 1)).map(drop)
}

pub(super) async fn not_polled(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let add_one = async || kv.run_transaction(async |tx| raise(&tx, "count").await).await;
    let mut added = stream::iter(0..8).map(|_| add_one()).buffer_unordered(4);
    while added.next().await.transpose()?.is_some() {
        add_one().await?;
    }
    ensure_eq!(kv.get_value("count").await?, Some(16));
    Ok(())
}

pub(super) async fn take_turns(ctx: Ctx) -> Proof {
    const TASKS: usize = 200;
    let (kv, runs) = (ctx.open().await?, Arc::new(AtomicUsize::new(0)));
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let (kv, runs) = (kv.clone(), Arc::clone(&runs));
        tasks.spawn(async move {
            let raised = kv.run_transaction(async |tx| {
                runs.fetch_add(1, Ordering::SeqCst);
                raise(&tx, "count").await
            });
            raised.await
        });
    }
    tasks.join_all().await.into_iter().collect::<Result<()>>()?;
    ensure_eq!(kv.get_value("count").await?, Some(TASKS));
    ensure!(runs.load(Ordering::SeqCst) <= 3 * TASKS, "{runs:?} runs for {TASKS} calls");
    Ok(())
}

/// Raises a key, and reads `settings`. The first run has a conflict; the second one has the turn, and awaits `during`.
async fn after_a_conflict<W>(kv: &Handle, key: &str, during: impl Fn() -> W + Send + Sync) -> Result<()>
where
    W: Future<Output = Result<()>> + Send,
{
    let runs = AtomicUsize::new(0);
    let raised = kv.run_transaction(async |tx| {
        tx.get("settings").await?;
        raise(&tx, key).await?;
        match runs.fetch_add(1, Ordering::SeqCst) {
            0 => kv.put(key, "0").await.map(drop),
            1 => during().await,
            _ => Ok(()),
        }
    });
    raised.timeout(LONG).await
}

pub(super) async fn other_keys(ctx: Ctx) -> Proof {
    let (kv, runs) = (ctx.open().await?, Arc::new(AtomicUsize::new(0)));
    let in_another_task = async || {
        let (kv, runs) = (kv.clone(), Arc::clone(&runs));
        let task = tokio::spawn(async move {
            let raised = kv.run_transaction(async |tx| {
                runs.fetch_add(1, Ordering::SeqCst);
                tx.get("settings").await?;
                raise(&tx, "b").await
            });
            raised.await
        });
        task.await.expect("no panic")
    };
    after_a_conflict(&kv, "a", in_another_task).await?;
    ensure_eq!(runs.load(Ordering::SeqCst), 1, "a transaction that waits for a turn runs twice");
    Ok(())
}

pub(super) async fn nested(ctx: Ctx) -> Proof {
    let (kv, runs) = (ctx.open().await?, AtomicUsize::new(0));
    let inner = || {
        let raised = kv.run_transaction(async |tx| {
            runs.fetch_add(1, Ordering::SeqCst);
            raise(&tx, "a").await
        });
        raised.into_future()
    };
    after_a_conflict(&kv, "a", inner).await?;
    ensure_eq!((runs.load(Ordering::SeqCst), kv.get_value("a").await?), (1, Some(2)));
    // The outer one cannot be known in another task, so the inner one stops waiting after a while.
    let spawned = async || {
        let kv = kv.clone();
        tokio::spawn(async move { kv.run_transaction(async |tx| raise(&tx, "b").await).await }).await.expect("no panic")
    };
    after_a_conflict(&kv, "b", spawned).await?;
    ensure_eq!(kv.get_value("b").await?, Some(2));
    Ok(())
}
