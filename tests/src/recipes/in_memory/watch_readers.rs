//! Tests that recipes built on a watch report missed events and failures instead of hiding them.

use std::time::Duration;

use futures_util::FutureExt as _;
use kvdb_core::prelude::*;
use kvdb_core::{Options, Replay, Revision, UpdatesCollector};
use kvdb_recipes::{Condition, Membership, PersistentLeaseOptions, PersistentState, wait_for_within, watch_prefix};
use tokio::time::sleep;

use crate::harness::in_memory::{simulated, soon, store};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_value_that_is_no_longer_read_blocks_no_other_watch() {
    let (_sim, kv) = simulated(&Options::new());
    let mut parked = kv.watch_value::<u32>("a");
    assert!(parked.next().now_or_never().is_none());
    kv.watch_key("a").await.unwrap();
    assert_eq!(parked.next().await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_that_continue_after_the_returned_revision_lose_nothing() {
    let kv = store();
    let collector = UpdatesCollector::new(&kv, "d", None).await.unwrap();
    let mut after = Revision::ZERO;
    for _ in 0..30 {
        kv.put_many((0..100).map(|number| (format!("d/{number}"), ""))).await.unwrap();
        let written = kv.get("d/99").await.unwrap().unwrap().modified_index;
        let mut count = 0;
        let replays = async {
            while after < written {
                let callback = Box::new(|_: &KvPair| {
                    count += 1;
                    Ok(())
                });
                after = collector.replay(&mut [Replay { prefix: String::new(), after, callback }]).unwrap();
                tokio::task::yield_now().await;
            }
        };
        soon("the replay", replays).await;
        assert_eq!(count, 100);
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_decode_ends_the_watch_with_its_message() {
    let kv = store();
    kv.put("d/a", "").await.unwrap();
    let mut states = watch_prefix::<(), (), Error, _>(&kv, "d", |_| panic!("no such field")).unwrap();
    let error = soon("the error", states.next()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("no such field"), "{error}");
    assert!(states.next().await.is_none());
}

#[test]
fn the_watch_of_a_prefix_ends_with_its_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let kv = runtime.block_on(async { store() });
    let mut states = watch_prefix(&kv, "d", |_| Ok::<_, Error>(((), ()))).unwrap();
    drop(runtime);
    assert_eq!(states.next().now_or_never().unwrap().unwrap().unwrap_err(), ErrorKind::Closed);
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_ends_in_an_outage_makes_no_claim_about_the_key() {
    let (sim, kv) = simulated(&Options::new());
    let wait = async || wait_for_within(&kv, "a", Condition::Exists, 5 * SECOND).await.unwrap_err();
    assert!(wait().await.message().contains("still does not exist"));
    let (interrupted, ()) = tokio::join!(wait(), sleep(SECOND).map(|()| sim.outage()));
    for error in [interrupted, wait().await] {
        assert!(error == ErrorKind::Timeout && error.message().contains("unreachable"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_notices_a_loss_that_is_repaired_immediately() {
    let kv = store();
    let group = Membership::new(&kv, "web");
    let member = group.join(Some("me".to_owned()), "", PersistentLeaseOptions::default()).await.unwrap();
    sleep(SECOND).await;
    let mut lost = std::pin::pin!(member.lost());
    member.set_data("new").unwrap();
    assert!(tokio::time::timeout(SECOND, &mut lost).await.is_err());
    kv.delete("web/me").await.unwrap();
    sleep(SECOND).await;
    assert_eq!(soon("the loss", lost).await, PersistentState::Lost);
}
