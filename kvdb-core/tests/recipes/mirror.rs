use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kvdb_core::Options;
use kvdb_core::prelude::*;
use kvdb_core::recipes::Mirror;
use kvdb_memory::ManualClock;

use crate::common::{Faulty, open, soon, store};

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
    let faulty = Arc::new(Faulty::with_clock(Arc::new(ManualClock::new())));
    let (from, to) = (store(), open(faulty.clone(), &Options::new()));
    from.put("a", "1").await.unwrap();
    let mirror = tokio::spawn(Mirror::new(&from, &to).run());
    copied(&to, "1").await;
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(300)).await;
        // Longer than the TTL of its lock.
        faulty.refusals.store(usize::MAX, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(15)).await;
        // The store would do this on a thread, for which the paused clock does not wait.
        faulty.delete_all("app/_kvdb/lock/").await;
        faulty.refusals.store(0, Ordering::SeqCst);
    }
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(!mirror.is_finished(), "{:?}", mirror.await);
    from.put("a", "2").await.unwrap();
    copied(&to, "2").await;
}
