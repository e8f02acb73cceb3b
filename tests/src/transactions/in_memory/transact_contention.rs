//! Tests how conflicting `transact` calls on one handle take turns (contract 4.11), in simulated time. Taking turns
//! must avoid reruns without delaying other calls for long.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{Either, join_all, try_join_all};
use futures_util::{StreamExt, stream};
use kvdb_core::prelude::*;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::harness::in_memory::{CLIENT, simulated};

/// The simulated time in which 16 calls must end. They need about 0.1 s if nothing holds them up.
const BRIEF: Duration = Duration::from_secs(1);

async fn raise(tx: &Tx<'_, Handle>, key: &str) -> Result<()> {
    let count: u64 = tx.get_value(key).await?.unwrap_or_default();
    tx.put_value(key, &(count + 1)).map(drop)
}

async fn add_one(kv: &Handle) -> Result<()> {
    kv.run_transaction(async |tx| raise(&tx, "count").await).await
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_not_polled_hold_up_no_other_call() {
    for (calls, at_once) in [(8, 4), (8, 8), (64, 32)] {
        let (_sim, kv) = simulated(&Options::new());
        let began = Instant::now();
        let mut added = stream::iter(0..calls).map(|_| add_one(&kv)).buffer_unordered(at_once);
        while let Some(result) = added.next().await {
            result.unwrap();
            add_one(&kv).await.unwrap();
        }
        assert!(began.elapsed() < BRIEF * calls / 8, "{calls} calls, {at_once} at once: {:?}", began.elapsed());
        assert_eq!(kv.get_value("count").await.unwrap(), Some(2 * calls));
    }
}

#[tokio::test(start_paused = true)]
async fn a_closure_can_wait_for_a_lock_whose_holder_transacts() {
    for (in_store, reads_first) in [(false, false), (false, true), (true, false), (true, true)] {
        let (_sim, kv) = simulated(&Options::new());
        let mutex = Mutex::new(());
        let lock = async || -> Result<_> {
            Ok(if in_store { Either::Left(kv.lock("door").await?) } else { Either::Right(mutex.lock().await) })
        };
        let call = async |number: u32| {
            if number.is_multiple_of(2) {
                let _held = lock().await?;
                return add_one(&kv).await;
            }
            let inside = kv.run_transaction(async |tx| {
                if reads_first {
                    tx.get("count").await?;
                }
                let _held = lock().await?;
                raise(&tx, "count").await
            });
            inside.await
        };
        let began = Instant::now();
        try_join_all((0..16).map(call)).await.unwrap();
        assert!(began.elapsed() < BRIEF, "in_store {in_store}, reads_first {reads_first}: {:?}", began.elapsed());
        assert_eq!(kv.get_value("count").await.unwrap(), Some(16));
    }
}

/// Starts 200 calls that raise these keys. Returns how often their closures ran.
async fn runs_of_200(kv: &Handle, keys: impl Fn(usize) -> Vec<String>) -> usize {
    let runs = AtomicUsize::new(0);
    let call = async |keys: Vec<String>| {
        let raised = kv.run_transaction(async |tx| {
            runs.fetch_add(1, Ordering::SeqCst);
            for key in &keys {
                raise(&tx, key).await?;
            }
            Ok::<_, kvdb_core::Error>(())
        });
        raised.await
    };
    try_join_all((0..200).map(keys).map(call)).await.unwrap();
    runs.into_inner()
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_keeps_the_calls_in_their_queue() {
    for slow_after in [Duration::ZERO, Duration::from_millis(100)] {
        let (sim, kv) = simulated(&Options::new());
        let slow_down = async {
            sleep(slow_after).await;
            sim.delay(CLIENT, Duration::from_millis(500));
        };
        let (runs, ()) = tokio::join!(runs_of_200(&kv, |_| vec!["count".to_owned()]), slow_down);
        assert!(runs <= 450, "{runs} runs on a store that is slow after {slow_after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_keeps_its_turn_while_it_waits_for_another_key() {
    let (_sim, kv) = simulated(&Options::new());
    let runs = runs_of_200(&kv, |number| vec![format!("account/{}", number % 20), "total".to_owned()]).await;
    assert!(runs <= 450, "{runs} runs");
}

/// A slow call beside four tasks that update its key in a loop. All times are milliseconds.
#[derive(Debug)]
struct SlowCall {
    /// The times of its runs. The last one repeats.
    runs: &'static [u64],
    timeout: Option<u64>,
}

const SLOW_CALLS: &[SlowCall] = &[
    SlowCall { runs: &[400], timeout: Some(1000) },
    SlowCall { runs: &[900], timeout: Some(1000) },
    SlowCall { runs: &[40], timeout: Some(100) },
    SlowCall { runs: &[60, 400], timeout: Some(1000) },
    SlowCall { runs: &[60, 400], timeout: None },
    SlowCall { runs: &[10, 100, 1000, 3000], timeout: None },
    SlowCall { runs: &[2000], timeout: None },
    SlowCall { runs: &[4000], timeout: Some(10_000) },
    SlowCall { runs: &[60, 4000], timeout: None },
];

#[tokio::test(start_paused = true)]
async fn quick_calls_in_a_loop_do_not_starve_a_slow_one() {
    let mut starved = Vec::new();
    for case in SLOW_CALLS {
        let (_sim, kv) = simulated(&Options::new());
        let raise_in = async |tx: Tx<'_, Handle>, millis: u64| {
            raise(&tx, "count").await?;
            sleep(Duration::from_millis(millis)).await;
            Ok::<_, kvdb_core::Error>(())
        };
        let runs = AtomicUsize::new(0);
        let next_run = || case.runs[runs.fetch_add(1, Ordering::SeqCst).min(case.runs.len() - 1)];
        let mut slow = kv.run_transaction(|tx| raise_in(tx, next_run()));
        if let Some(millis) = case.timeout {
            slow = slow.timeout(Duration::from_millis(millis));
        }
        let quick = async |_| loop {
            kv.run_transaction(|tx| raise_in(tx, 2)).await.unwrap();
        };
        tokio::select! {
            biased;
            done = slow => starved.extend(done.is_err().then_some(case)),
            _ = join_all((0..4).map(quick)) => {}
        }
    }
    assert!(starved.is_empty(), "{starved:?}");
}
