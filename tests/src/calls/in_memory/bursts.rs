//! Tests more writes than a store can take within their timeout, and the deletion of a large directory.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvdb::sim::{Profile, Sim};
use kvdb_core::backend::Facts;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{AtOnce, Backend, Batch, Outcome};
use kvdb_core::prelude::*;
use tokio::time::{sleep, timeout};

use crate::harness::in_memory::backend;

/// A store that applies 100 writes per second, in order. A write that has been sent is applied even if its caller gives up.
#[derive(Debug)]
struct Slow {
    store: Arc<dyn Backend>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Decorator for Slow {
    fn inner(&self) -> &dyn Backend {
        &*self.store
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    fn facts(&self) -> Facts {
        Facts { writes_at_once: Some(16), ..self.store.facts() }
    }

    async fn commit(&self, batch: &Batch) -> kvdb_core::Result<Outcome> {
        let store = Arc::clone(&self.store);
        let turn = Arc::clone(&self.turn);
        let batch = batch.clone();
        let applying = async move {
            let _turn = turn.lock().await;
            sleep(Duration::from_millis(10)).await;
            store.commit(&batch).await
        };
        tokio::spawn(applying).await.unwrap()
    }
}

fn slow() -> Handle {
    Handle::open("slow", Arc::new(Slow { store: backend(), turn: Arc::default() }), "", &Options::new()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_write_that_times_out_before_it_is_sent_is_safe_to_retry() {
    let kv = slow();
    let put = |number: usize| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.put(&number.to_string(), "").await })
    };
    let results = join_all((0..2_000).map(put)).await;
    sleep(Duration::from_secs(60)).await;
    let mut unsent = 0;
    for (number, result) in results.into_iter().map(Result::unwrap).enumerate() {
        assert_eq!(kv.get(&number.to_string()).await.unwrap().is_some(), result.is_ok(), "{result:?}");
        if let Err(error) = result {
            assert_eq!((error.kind(), error.retry()), (&ErrorKind::Timeout, kvdb_core::Retry::Safe));
            unsent += 1;
        }
    }
    assert!((1_000..1_200).contains(&unsent), "{unsent}");
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_not_polled_do_not_block_others() {
    let kv = slow();
    let mut unpolled = Box::pin(join_all((0..200).map(|_| kv.put("a", "").into_future())));
    timeout(Duration::from_millis(1), &mut unpolled).await.unwrap_err();
    kv.put("b", "").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_batches_of_a_large_deletion_run_concurrently_and_count_each_key() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let sim = Sim::like(Profile::Consul);
    let kv = sim.client("a").unwrap();
    for number in 0..4_001 {
        kv.put(&format!("d/{number}"), "").await.unwrap();
    }
    kv.put("e", "").await.unwrap();
    sim.delay("a", ROUND_TRIP / 2);
    let began = tokio::time::Instant::now();
    assert_eq!(kv.delete_tree("d").await.unwrap(), 4_001);
    assert!(began.elapsed() < 50 * ROUND_TRIP, "{:?}", began.elapsed());
    assert_eq!(kv.count("").await.unwrap(), 1);
}
