//! Tests work that blocks or panics inside `Store::wait`.

use std::sync::{Arc, Barrier, mpsc};
use std::time::{Duration, Instant};

use kvdb::blocking::Store;
use kvdb::prelude::*;
use kvdb::recipes::{Condition, Election, Once, OnceTurn, Queue, RunningJob, Shard, Shards, Term, wait_for};

const RECIPES: [&str; 6] = ["lock", "next", "queue", "election", "once", "shards"];

/// Blocks under the lock or the claim of a recipe, until that was renewed while all other jobs were blocking, too.
fn block_in(recipe: &'static str, store: &Store, all: Arc<Barrier>) -> kvdb::Result<()> {
    let inner = store.clone();
    let block = move |valid_until: &dyn Fn() -> Option<Instant>| {
        all.wait();
        let first = valid_until();
        while valid_until() == first {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(valid_until() > first, "{recipe} has lost its lease");
        all.wait();
        std::future::ready(inner.put(&format!("done/{recipe}"), "").map(drop))
    };
    store.wait(|kv| async move {
        let done = format!("done/{recipe}");
        let stop = wait_for(&kv, &done, Condition::Exists);
        let queue = Queue::new(&kv, recipe);
        queue.put("job").await?;
        match recipe {
            "lock" => {
                let lock = kv.lock(recipe).await?;
                block(&|| lock.valid_until()).into_inner()
            }
            "next" => {
                let job = queue.next().await?;
                block(&|| job.valid_until()).into_inner()
            }
            "queue" => queue.run_until(stop, |job: RunningJob| block(&|| job.valid_until())).await,
            "election" => Election::new(&kv, recipe).run_until(stop, |term: Term| block(&|| term.valid_until())).await,
            "once" => Once::new(&kv, recipe).run(1, |turn: OnceTurn| block(&|| turn.valid_until())).await.map(drop),
            _ => Shards::new(&kv, recipe, 1).run_until(stop, |shard: Shard| block(&|| shard.valid_until())).await,
        }
    })
}

#[test]
fn blocking_work_delays_no_renewal_and_can_call_the_store() {
    let store = kvdb::blocking::connect("mem:").unwrap();
    let all = Arc::new(Barrier::new(RECIPES.len()));
    let (report, results) = mpsc::channel();
    for recipe in RECIPES {
        let store = store.clone();
        let all = Arc::clone(&all);
        let report = report.clone();
        std::thread::spawn(move || report.send(block_in(recipe, &store, all)));
    }
    for _ in RECIPES {
        results.recv_timeout(Duration::from_secs(60)).expect("a lease is not renewed").unwrap();
    }
}

#[tokio::test]
async fn a_panic_is_an_error_with_its_message() {
    let store = kvdb::blocking::connect("mem:").unwrap();
    let error = store.wait::<(), _, _>(|_| async { panic!("no such invoice") }).unwrap_err();
    assert!(error == ErrorKind::Internal && error.to_string().contains("no such invoice"), "{error}");
    store.put("a", "1").unwrap();
}
