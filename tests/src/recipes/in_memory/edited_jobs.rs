//! Tests that a worker's changes to the public fields of its job don't affect what the queue stores.

use std::time::Duration;

use kvdb_recipes::{Job, Queue};

async fn claim_and_edit(queue: &Queue, id: &str, attempt: u32) -> Job {
    let mut job = tokio::time::timeout(Duration::from_secs(600), queue.next()).await.unwrap().unwrap();
    assert_eq!(std::mem::take(&mut job.value), "payload");
    assert_eq!(std::mem::take(&mut job.id), id);
    assert_eq!(std::mem::take(&mut job.attempt), attempt);
    job
}

#[tokio::test(start_paused = true)]
async fn every_transition_stores_the_job_that_was_claimed() {
    for delay in [3600, 0] {
        let kv = kvdb::sim::Sim::new().client("worker").unwrap();
        let queue = Queue::new(&kv, "q").tries(2);
        let id = queue.after(Duration::from_secs(delay)).put("payload").await.unwrap();
        queue.make_due(&id).await.unwrap();
        assert!(!claim_and_edit(&queue, &id, 1).await.fail_with("no").await.unwrap());
        claim_and_edit(&queue, &id, 2).await.give_back().await.unwrap();
        assert!(claim_and_edit(&queue, &id, 2).await.fail_with("no").await.unwrap());
        queue.revive(&id).await.unwrap();
        claim_and_edit(&queue, &id, 1).await.finish().await.unwrap();
        assert!(queue.is_empty().await.unwrap());
    }
}
