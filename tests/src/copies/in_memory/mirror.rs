//! Tests a running mirror: its time limit for outages, resuming, mirrors in opposite directions, and chains of mirrors.

use std::time::Duration;

use kvdb_copy::Mirror;
use kvdb_core::Options;
use kvdb_core::prelude::*;
use kvdb_test_helpers::warnings;

use crate::harness::in_memory::{CLIENT, simulated, soon, store};

async fn copied(to: &Handle, value: &str) {
    soon("the copy", async {
        while to.get("a").await.unwrap().is_none_or(|pair| pair.value != value) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_of_an_outage_starts_again_with_each_outage() {
    let (from, (sim, to)) = (store(), simulated(&Options::new()));
    from.put("a", "1").await.unwrap();
    let mirror = tokio::spawn(Mirror::new(&from, &to).run());
    copied(&to, "1").await;
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(300)).await;
        // Longer than the TTL of its lock.
        sim.outage();
        tokio::time::sleep(Duration::from_secs(15)).await;
        // No lease expires while the store is down.
        sim.end_leases(CLIENT);
        sim.recover();
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(!mirror.is_finished(), "{:?}", mirror.await);
    from.put("a", "2").await.unwrap();
    copied(&to, "2").await;
}

#[tokio::test(start_paused = true)]
async fn only_a_running_mirror_in_the_other_direction_gets_a_warning() {
    warnings::collect();
    let settle = || tokio::time::sleep(Duration::from_secs(30));
    for (theirs, ours, expected) in [("", "", 1), ("a", "a/", 1), ("a/b", "a", 1), ("", "a", 1), ("a", "ab", 0)] {
        let one = store();
        let other = store();
        let running = tokio::spawn(Mirror::new(&one, &other).prefix(theirs).run());
        settle().await;
        Mirror::new(&other, &store()).prefix(ours).once().run().await.unwrap();
        assert_eq!(warnings::take(&["two-way"]), 0, "a chain");
        Mirror::new(&other, &one).prefix(ours).once().run().await.unwrap();
        assert_eq!(warnings::take(&["two-way mirroring"]), expected, "{theirs} and {ours}");
        running.abort();
        settle().await;
        Mirror::new(&other, &one).prefix(ours).once().run().await.unwrap();
        assert_eq!(warnings::take(&["two-way"]), 0, "the way back");
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_run_ends_if_the_last_write_was_to_a_hidden_key() {
    let from = store();
    let to = store();
    from.put("a", "1").await.unwrap();
    Mirror::new(&from, &to).once().run().await.unwrap();

    from.lock("job").await.unwrap().release().await.unwrap();
    soon("the run after a lock", Mirror::new(&from, &to).once().run()).await.unwrap();

    // Another mirror saves its position in the source.
    let upstream = store();
    upstream.put("b/1", "1").await.unwrap();
    Mirror::new(&upstream, &from).prefix("b").once().run().await.unwrap();
    soon("the run after another mirror", Mirror::new(&from, &to).once().run()).await.unwrap();
    assert_eq!(to.count("").await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_chain_of_mirrors_writes_nothing_while_its_source_is_idle() {
    let shared = crate::harness::in_memory::backend();
    let in_one_store =
        ["a", "b", "c"].map(|domain| Handle::open("mem", shared.clone(), domain, &Options::new()).unwrap());
    for chain in [[store(), store(), store()], in_one_store] {
        let [first, second, third] = &chain;
        let mirrors = [Mirror::new(first, second), Mirror::new(second, third)].map(|mirror| tokio::spawn(mirror.run()));
        let revisions = async || {
            tokio::time::sleep(Duration::from_secs(600)).await;
            let mut revisions = Vec::new();
            for kv in &chain {
                revisions.push(kv.snapshot(&[""]).await.unwrap().revision());
            }
            revisions
        };
        revisions().await;
        first.put("a", "1").await.unwrap();
        copied(third, "1").await;
        revisions().await;
        first.lock("job").await.unwrap().release().await.unwrap();
        assert_eq!(revisions().await, revisions().await);
        for mirror in mirrors {
            assert!(!mirror.is_finished(), "{:?}", mirror.await);
            mirror.abort();
        }
    }
}
