//! Tests calls made outside the handle's runtime, and calls made while that runtime is idle or has shut down
//! (contract 10.10 to 10.12).

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use kvdb_core::{Capabilities, ErrorKind, Kvdb, KvdbExt, UpdatesCollector};
use kvdb_recipes::{Condition, Election, wait_for_within};
use kvdb_testsuite::help::{SOON, expect_kind, soon};
use kvdb_testsuite::{Ctx, Failure, Proof, ensure, ensure_eq};
use tokio::runtime::{Builder, Runtime};

/// Runs a part of a test on a thread without a runtime.
async fn on_a_thread(part: impl FnOnce() -> Proof + Send + 'static) -> Proof {
    let (report, delivered) = tokio::sync::oneshot::channel();
    std::thread::Builder::new().name("without a runtime".to_owned()).spawn(move || drop(report.send(part())))?;
    delivered.await?
}

fn runtime() -> Proof<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}

/// An executor that is not tokio's.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => std::thread::park(),
        }
    }
}

pub(super) async fn without(ctx: Ctx) -> Proof {
    on_a_thread(move || {
        let runtime = runtime()?;
        let kv = runtime.block_on(ctx.open())?;
        block_on(async {
            kv.put("d/a", "1").await?;
            ensure_eq!(kv.get("d/a").await?.and_then(|pair| pair.text().map(str::to_owned)).as_deref(), Some("1"));
            let mut watch = kv.watch_tree("d").await?;
            kv.update("d/a", "2").await?;
            let delivered = loop {
                let event = watch.next().await.ok_or_else(|| Failure::new("the watch has ended"))??;
                if let Some(pair) = event.pair() {
                    break pair.clone();
                }
            };
            ensure_eq!(delivered.text(), Some("2"));
            if ctx.has(Capabilities::LEASES) {
                let lock = kv.lock("job").await?;
                ensure!(kv.try_lock("job").await.is_err(), "two holders");
                lock.release().await?;
            }
            ensure_eq!(kv.list("d").await?.len(), 1);
            kv.delete("d/a").await?;
            // Calls that pause or have a time limit.
            let runs = AtomicUsize::new(0);
            kv.run_transaction(|tx| {
                let (run, kv) = (runs.fetch_add(1, Ordering::SeqCst), &kv);
                async move {
                    tx.get("e").await?;
                    if run == 0 {
                        kv.put("e", "another writer").await?;
                    }
                    tx.put("e", "1")
                }
            })
            .await?;
            ensure_eq!(runs.load(Ordering::SeqCst), 2, "runs of a transaction that meets a conflict");
            let late = wait_for_within(&kv, "absent", Condition::Exists, Duration::from_millis(10)).await;
            expect_kind(late, &ErrorKind::Timeout)?;
            expect_kind(UpdatesCollector::new(&kv, "", None).await, &ErrorKind::InvalidArgument)?;
            if ctx.has(Capabilities::LEASES) {
                let mut leaders = Election::new(&kv, "boss").observe().await?;
                ensure!(leaders.next().await.is_some_and(|leader| leader.is_ok_and(|leader| leader.is_none())));
            }
            kv.close().await?;
            Ok::<(), Failure>(())
        })
    })
    .await
}

pub(super) async fn ended(ctx: Ctx) -> Proof {
    on_a_thread(move || {
        let first = runtime()?;
        let (kv, mut watch, lock) = first.block_on(async {
            let kv = ctx.open().await?;
            kv.put("d/a", "1").await?;
            let watch = kv.watch_tree("d").await?;
            let lock = if ctx.has(Capabilities::LEASES) { Some(kv.lock("job").await?) } else { None };
            Ok::<_, Failure>((kv, watch, lock))
        })?;
        drop(first);
        runtime()?.block_on(async {
            expect_kind(kv.get("d/a").await, &ErrorKind::Closed)?;
            expect_kind(kv.put("d/a", "2").await, &ErrorKind::Closed)?;
            expect_kind(kv.list("d").await, &ErrorKind::Closed)?;
            expect_kind(kv.lock("other").await, &ErrorKind::Closed)?;
            expect_kind(kv.watch_key("d/a").await, &ErrorKind::Closed)?;
            let end = soon("the end of the watch", watch.next()).await?;
            expect_kind(end.ok_or_else(|| Failure::new("the watch ended without a reason"))?, &ErrorKind::Closed)?;
            if let Some(lock) = lock {
                ensure_eq!(*soon("the loss of the lock", lock.lost()).await?.kind(), ErrorKind::LockLost);
            }
            Ok(())
        })
    })
    .await
}

pub(super) async fn idle(ctx: Ctx) -> Proof {
    fn names_the_cause<T>(result: kvdb_core::Result<T>) -> Proof {
        // A store in this process replies to some calls without its runtime.
        let Err(error) = result else { return Ok(()) };
        ensure!(error == ErrorKind::Timeout && error.to_string().contains("current-thread"), "{error}");
        Ok(())
    }
    on_a_thread(move || {
        let idle = Builder::new_current_thread().enable_all().build()?;
        let short = Duration::from_millis(50);
        let (kv, lock, mut watch) = idle.block_on(async {
            let kv = ctx.open_with(kvdb_core::Options::new().timeout(Duration::from_secs(5))).await?;
            let lock = kv.lock("job").ttl(ctx.short_ttl()).timeout(SOON).await?;
            Ok::<_, Failure>((kv.clone(), lock, kv.watch_tree("quiet").timeout(SOON).await?))
        })?;
        runtime()?.block_on(async {
            names_the_cause(soon("a get", kv.get("a").timeout(short)).await?)?;
            names_the_cause(soon("a put", kv.put("a", "1").timeout(short)).await?)?;
            names_the_cause(soon("a list", kv.list("").timeout(short)).await?)?;
            names_the_cause(soon("a lock", kv.lock("job").wait(short).timeout(short)).await?)?;
            let election = Election::new(&kv, "boss");
            let lead = election.run("", |_| async { Ok::<_, kvdb_core::Error>(()) });
            let waits = async { tokio::join!(lead, watch.next(), lock.lost()) };
            let (led, event, lost) = soon("the end of the waits", waits).await?;
            ensure!(event.as_ref().is_some_and(Result::is_err), "{event:?}");
            names_the_cause(led)?;
            names_the_cause(event.transpose())?;
            ensure_eq!(*lost.kind(), ErrorKind::LockLost);
            let closed = soon("the close", kv.close()).await?;
            ensure!(closed.is_err(), "nothing can have released the lock");
            names_the_cause(closed)
        })
    })
    .await
}
