//! Tests a handle whose Tokio runtime has shut down or is idle.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::Either;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::prelude::*;
use kvdb_core::{AtOnce, Backend, Fetched, Key, LockGuard, Read};
use kvdb_testsuite::decorate::Fault;
use tokio::runtime::{Builder, Runtime};

use crate::harness::in_memory::{ANY, Plan, lacking, open, soon};

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

/// A store without the memory store's calls that never wait.
async fn store() -> Handle {
    Plan::over(lacking(Capabilities::NATIVE_TXN)).handle()
}

#[test]
fn once_its_runtime_has_ended_every_call_reports_it() {
    let first = runtime();
    let (kv, lock, mut watch, mut pages): (_, LockGuard, _, _) = first.block_on(async {
        let kv = store().await;
        kv.put("a", "1").await.unwrap();
        let (lock, watch) = (kv.lock("job").await.unwrap(), kv.watch_key("a").await.unwrap());
        let pages = kv.list_opts(Target::Tree(""), kvdb_core::ListOptions::default()).await.unwrap();
        (kv, lock, watch, pages)
    });
    drop(first);
    runtime().block_on(async {
        let closed =
            |error: Error| assert!(error == ErrorKind::Closed && error.to_string().contains("runtime"), "{error}");
        closed(kv.get("a").await.unwrap_err());
        closed(kv.put("a", "2").await.unwrap_err());
        closed(kv.put("a", "2").ttl(Duration::from_secs(60)).await.unwrap_err());
        closed(kv.delete("a").await.unwrap_err());
        closed(kv.list("").await.unwrap_err());
        closed(kv.lock("other").await.unwrap_err());
        closed(kv.watch_key("a").await.unwrap_err());
        closed(pages.next().await.unwrap().unwrap_err());
        closed(soon("the end of the watch", watch.next()).await.unwrap().unwrap_err());
        assert_eq!(*soon("the loss", lock.lost()).await.kind(), ErrorKind::LockLost);
        assert!(!lock.is_held());
        closed(lock.release().await.unwrap_err());
        closed(kv.close().await.unwrap_err());
    });
}

/// Also a call that waits when it happens.
#[test]
fn a_call_under_way_ends_with_the_runtime() {
    let first = runtime();
    let plan = Plan::over(lacking(Capabilities::NATIVE_TXN));
    let kv = first.block_on(async { plan.handle() });
    plan.then(ANY, usize::MAX, || Fault::Stall);
    runtime().block_on(async {
        let call = std::pin::pin!(kv.put("a", "1").into_future());
        let Either::Right((_, call)) =
            futures_util::future::select(call, std::pin::pin!(tokio::time::sleep(Duration::from_millis(20)))).await
        else {
            panic!("it has returned")
        };
        let ended = std::thread::spawn(move || drop(first));
        let error = soon("its end", call).await.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (&ErrorKind::Closed, kvdb_core::Retry::Ambiguous));
        ended.join().unwrap();
    });
}

#[test]
fn a_value_watch_pauses_between_errors_after_its_runtime_has_ended() {
    let kv = runtime().block_on(store());
    let mut values = kv.watch_value::<u32>("a");
    runtime().block_on(async {
        let mut errors = 0;
        while let Some(next) = futures_util::FutureExt::now_or_never(values.next()) {
            assert_eq!(next.unwrap_err(), ErrorKind::Closed);
            errors += 1;
            assert!(errors < 100, "it never yields");
        }
        assert_eq!(soon("the next error", values.next()).await.unwrap_err(), ErrorKind::Closed);
    });
}

#[test]
fn a_value_watch_on_memory_delivers_while_its_runtime_is_idle() {
    const TIMEOUT: Duration = Duration::from_millis(50);
    let idle = Builder::new_current_thread().enable_all().build().unwrap();
    let [watched, written] = crate::harness::in_memory::two_backends();
    let kv = idle.block_on(async { crate::harness::in_memory::open(watched, &Options::new().timeout(TIMEOUT)) });
    let mut values = kv.watch_value::<u32>("a");
    runtime().block_on(async {
        let writer = crate::harness::in_memory::open(written, &Options::new());
        assert_eq!(values.next().await.unwrap(), None);
        for value in 0..3 {
            assert!(tokio::time::timeout(4 * TIMEOUT, values.next()).await.is_err());
            writer.put_value("a", &value).await.unwrap();
            // Each poll has a new future, as in a busy `select!`.
            let mut poll = || futures_util::FutureExt::now_or_never(values.next());
            crate::harness::in_memory::until("the value arrives", async || {
                poll().is_some_and(|next| next.unwrap() == Some(value))
            })
            .await;
        }
    });
}

/// A store whose reads stop in the middle of a poll, and then use a timer of the handle's runtime.
#[derive(Debug)]
struct Stalling {
    inner: Arc<dyn Backend>,
    has_stalled: mpsc::Sender<()>,
}

impl Decorator for Stalling {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.has_stalled.send(()).unwrap();
        // Long enough for the shutdown to finish unless it waits for this poll.
        std::thread::sleep(Duration::from_millis(200));
        tokio::time::sleep(Duration::from_secs(600)).await;
        self.inner.get(key, read).await
    }
}

#[test]
fn a_call_that_is_being_polled_while_its_runtime_shuts_down_returns_closed() {
    let first = runtime();
    let (has_stalled, stalled) = mpsc::channel();
    let backend = Arc::new(Stalling { inner: lacking(Capabilities::NATIVE_TXN), has_stalled });
    let kv = first.block_on(async { open(backend, &Options::new().set("timeout", "600s")) });
    let call = std::thread::spawn(move || runtime().block_on(async { kv.get("a").await }));
    stalled.recv().unwrap();
    drop(first);
    assert_eq!(call.join().unwrap().unwrap_err(), ErrorKind::Closed);
}
