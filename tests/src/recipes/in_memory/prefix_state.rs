//! Tests that `watch_prefix` never delivers the same state twice under concurrent writes.

use kvdb_core::{KvPair, KvdbExt};
use kvdb_recipes::watch_prefix;

use crate::harness::in_memory::{soon, store};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_is_delivered_once_although_it_changes_while_the_reader_wakes_up() {
    const WRITES: u64 = 10_000;
    let kv = store();
    let mut states = watch_prefix(&kv, "d", |pair: &KvPair| pair.json::<u64>().map(|number| ((), number))).unwrap();
    states.next().await.unwrap().unwrap();
    tokio::spawn(async move {
        for number in 1..=WRITES {
            kv.put("d/a", number.to_string()).await.unwrap();
            tokio::task::yield_now().await;
        }
    });
    let mut last = 0;
    while last < WRITES {
        let number = soon("a state", states.next()).await.unwrap().unwrap().tree[&()];
        assert!(number > last, "{number} came twice");
        last = number;
    }
}
