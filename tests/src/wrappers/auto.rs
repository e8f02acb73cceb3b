//! Tests when the no-quorum wrapper's automatic mode starts and stops rejecting calls (contract 12.2).

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::{Error, ErrorKind};
use kvdb_testsuite::decorate::{Call, Fault};
use kvdb_testsuite::help::{eventually, expect_error, expect_kind, next_pair, soon};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use tokio::time::Instant;

use super::On;

/// The present state of the store.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Health {
    Up,
    NoQuorum,
    Away,
    Silent,
}

#[derive(Clone, Debug)]
struct Network {
    state: Arc<Mutex<Health>>,
    asked: Arc<AtomicUsize>,
}

impl Network {
    fn set(&self, state: Health) {
        *self.state.lock().unwrap() = state;
    }

    fn asked(&self) -> usize {
        self.asked.load(Ordering::SeqCst)
    }
}

/// The deadline of a write to a healthy store, however busy its disk is.
const LONG: Duration = Duration::from_secs(20);
const UNREACHABLE: Duration = Duration::from_millis(1500);

/// Opens a handle with short timeouts and the wrapper. The state of its store can be set.
async fn open(on: &On) -> Proof<(Handle, Network)> {
    open_with(on, UNREACHABLE).await
}

async fn open_with(on: &On, unreachable: Duration) -> Proof<(Handle, Network)> {
    let network = Network { state: Arc::new(Mutex::new(Health::Up)), asked: Arc::default() };
    let seen = network.clone();
    let plan = move |_: &Call| {
        seen.asked.fetch_add(1, Ordering::SeqCst);
        match *seen.state.lock().unwrap() {
            Health::Up => Fault::None,
            Health::NoQuorum => Fault::Refuse(Error::new(ErrorKind::NoQuorum, "no leader")),
            Health::Away => Fault::Refuse(Error::new(ErrorKind::Unavailable, "no route")),
            Health::Silent => Fault::Stall,
        }
    };
    let kv = on.over(Options::new().timeout(Duration::from_millis(150)), plan).await?;
    let unreachable = format!("{}ms", unreachable.as_millis());
    let options = Options::new().set("auto", true).set("unreachable", unreachable).set("probe", "30ms");
    kv.add_wrapper("no-quorum", &options)?;
    Ok((kv, network))
}

/// Checks that the wrapper refuses calls without a request to the store. Only its probes send requests.
async fn refused(kv: &Handle, network: &Network) -> Proof {
    network.set(Health::Silent);
    let error = expect_kind(soon("a refused call", kv.put("k", "refused").into_future()).await?, &ErrorKind::NoQuorum)?;
    ensure!(error.to_string().contains("no-quorum"), "the store itself replied: {error}");
    let (before, began) = (network.asked(), Instant::now());
    let mut probed = 0;
    for _ in 0..200 {
        expect_kind(kv.get("k").await, &ErrorKind::NoQuorum)?;
        probed = network.asked() - before;
    }
    // The 200 calls take less time than one that waits for the store. If the machine was suspended, this proves
    // nothing.
    ensure!(probed < 100 || began.elapsed() > Duration::from_secs(2), "refused calls asked the store {probed} times");
    Ok(())
}

/// Checks that the wrapper lets calls pass again when the store is back.
async fn recovers(kv: &Handle, network: &Network) -> Proof {
    network.set(Health::Up);
    eventually("the wrapper is down again", async || Ok(kv.get("k").timeout(LONG).await.is_ok())).await?;
    kv.put("k", "back").timeout(LONG).await?;
    ensure_eq!(kv.get("k").timeout(LONG).await?.map(|pair| pair.value), Some("back".into()));
    ensure_eq!(kv.info().wrappers, ["no-quorum"], "a wrapper that is down is still on");
    Ok(())
}

pub(super) async fn lost_quorum(on: On) -> Proof {
    // A busy server can be silent for seconds. Only the lost quorum may start the refusals here.
    let (kv, network) = open_with(&on, LONG).await?;
    kv.put("k", "1").timeout(LONG).await?;
    for round in 0..3 {
        network.set(Health::NoQuorum);
        // The first call returns the store's error. After that the wrapper refuses calls.
        let first = expect_kind(soon("the first call", kv.get("k").into_future()).await?, &ErrorKind::NoQuorum)?;
        ensure!(first.to_string().contains("no leader"), "round {round}: {first}");
        refused(&kv, &network).await?;
        let waiting = {
            let kv = kv.clone();
            tokio::spawn(async move { kv.watch_tree("").timeout(LONG).await })
        };
        tokio::task::yield_now().await;
        ensure!(!waiting.is_finished(), "round {round}: a watch did not wait");
        recovers(&kv, &network).await?;
        let mut watch = soon("the watch that waited", waiting).await???;
        kv.put("seen", "1").timeout(LONG).await?;
        while next_pair(&mut watch).await?.key != "seen" {}
    }
    Ok(())
}

pub(super) async fn out_of_reach(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    for state in [Health::Away, Health::Silent] {
        network.set(state);
        let began = Instant::now();
        let raised = loop {
            let error = expect_error(kv.get("k").await, "a failure", |_| true)?;
            match error.kind() {
                ErrorKind::NoQuorum => break began.elapsed(),
                ErrorKind::Unavailable | ErrorKind::Timeout => {}
                other => kvdb_testsuite::fail!("{state:?}: {other:?}"),
            }
            ensure!(began.elapsed() < Duration::from_secs(20), "{state:?}: it does not rise");
        };
        ensure!(raised >= UNREACHABLE, "{state:?}: up after {raised:?} of {UNREACHABLE:?}");
        refused(&kv, &network).await?;
        recovers(&kv, &network).await?;
    }
    Ok(())
}

pub(super) async fn reply_in_between(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    let unavailable = |kind: &ErrorKind| matches!(kind, ErrorKind::Unavailable | ErrorKind::Timeout);
    network.set(Health::Away);
    expect_error(kv.get("k").await, "Unavailable", unavailable)?;
    network.set(Health::Up);
    // Any reply of the store counts, also an error.
    expect_kind(kv.update("absent", "1").timeout(LONG).await, &ErrorKind::NotFound)?;
    // This test is about time. It sleeps longer than the wrapper waits before it refuses calls.
    tokio::time::sleep(UNREACHABLE).await;
    network.set(Health::Away);
    expect_error(kv.get("k").await, "Unavailable", unavailable)?;
    expect_error(kv.get("k").await, "Unavailable", unavailable)?;
    Ok(())
}

pub(super) async fn stays_down(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    let other = on.open().await?;
    // Errors of a healthy store do not count as an outage.
    for n in 0..50 {
        expect_kind(kv.update("absent", "1").timeout(LONG).await, &ErrorKind::NotFound)?;
        expect_kind(kv.get("a/_kvdb/b").await, &ErrorKind::InvalidArgument)?;
        other.put("k", format!("{n}")).await?;
        ensure!(kv.get("k").timeout(LONG).await?.is_some());
    }
    // There are no probes while the store can be reached.
    let asked = network.asked();
    tokio::time::sleep(Duration::from_millis(200)).await;
    ensure_eq!(network.asked(), asked, "what an idle handle asked of the store");
    // If the wrapper is removed while it refuses calls, it refuses nothing and sends no probes any more.
    network.set(Health::NoQuorum);
    expect_kind(kv.get("k").await, &ErrorKind::NoQuorum)?;
    kv.remove_wrapper("no-quorum")?;
    network.set(Health::Up);
    kv.put("k", "1").timeout(LONG).await?;
    kv.close().await?;
    Ok(())
}

/// Only calls that reached the store show its state. Calls that were refused before, and lists that were never read, do
/// not count.
pub(super) async fn only_what_was_asked(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    network.set(Health::Away);
    let began = Instant::now();
    let up = |error: &Error| *error.kind() == ErrorKind::NoQuorum;
    while !up(&expect_error(kv.get("a/_kvdb/b").await, "a failure", |_| true)?) {
        let error = expect_error(kv.list("").await, "a failure", |_| true)?;
        ensure!(began.elapsed() < Duration::from_secs(20), "lists alone do not make it rise: {error}");
    }
    ensure!(began.elapsed() >= UNREACHABLE, "up after {:?} of {UNREACHABLE:?}", began.elapsed());
    refused(&kv, &network).await?;
    recovers(&kv, &network).await
}

/// Calls that began before the wrapper refused others, and end meanwhile, do not count later.
pub(super) async fn forgets_the_outage(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    network.set(Health::Silent);
    let under_way = {
        let kv = kv.clone();
        tokio::spawn(async move { kv.get("k").await })
    };
    let asked = network.asked();
    eventually("the call is under way", async || Ok(network.asked() > asked)).await?;
    network.set(Health::NoQuorum);
    expect_kind(kv.get("k").await, &ErrorKind::NoQuorum)?;
    refused(&kv, &network).await?;
    expect_kind(soon("the call that was under way", under_way).await??, &ErrorKind::Timeout)?;
    network.set(Health::Up);
    eventually("the wrapper is down again", async || {
        Ok(!kv.put("a/_kvdb/b", "1").await.is_err_and(|error| *error.kind() == ErrorKind::NoQuorum))
    })
    .await?;
    // This test is about time. It sleeps longer than the wrapper waits before it refuses calls.
    tokio::time::sleep(UNREACHABLE).await;
    network.set(Health::Away);
    let error = expect_error(kv.get("k").await, "one failure", |_| true)?;
    ensure!(*error.kind() != ErrorKind::NoQuorum, "{error}");
    expect_kind(kv.put("a/_kvdb/b", "1").await, &ErrorKind::InvalidArgument)?;
    Ok(())
}

pub(super) async fn unfinished_call(on: On) -> Proof {
    let (kv, network) = open(&on).await?;
    network.set(Health::Silent);
    let began = Instant::now();
    eventually("calls are refused", async || {
        let dropped = tokio::time::timeout(Duration::from_millis(10), kv.get("k").timeout(LONG)).await;
        Ok(matches!(dropped, Ok(Err(error)) if error == ErrorKind::NoQuorum))
    })
    .await?;
    ensure!(began.elapsed() >= UNREACHABLE, "up after {:?} of {UNREACHABLE:?}", began.elapsed());
    recovers(&kv, &network).await
}

pub(super) async fn long_wait(on: On) -> Proof {
    let (kv, _network) = open(&on).await?;
    let _held = kv.lock("job").timeout(LONG).await?;
    let waited = tokio::time::timeout(UNREACHABLE * 3 / 2, kv.lock("job").timeout(LONG)).await;
    ensure!(waited.is_err(), "the wait has ended: {waited:?}");
    kv.get("k").timeout(LONG).await?;
    Ok(())
}
