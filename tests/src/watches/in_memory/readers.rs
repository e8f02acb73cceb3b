//! Tests watches when history has been compacted, and when readers or callbacks are slow.

use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Change, Changes, KeyRange, Scan, call_back};
use kvdb_testsuite::tap::{Call, Tap};

use crate::harness::in_memory::{Members, Plan, backend, lacking, next, open, soon, store};

async fn item(watch: &mut Watch) -> Result<Event> {
    soon("the next event", watch.next()).await.expect("the watch has ended")
}

#[tokio::test]
async fn a_compacted_change_is_delivered_or_reported_as_lost() {
    let kv = store();
    let mut watch = kv.watch_key("a").await.unwrap();
    let written = kv.put("a", "1").await.unwrap().modified_index;
    kv.compact(written).await.unwrap();
    match item(&mut watch).await {
        Ok(event) => assert_eq!(event.pair().unwrap().modified_index, written),
        Err(error) => assert!(matches!(error.kind(), ErrorKind::Compacted { .. }), "{error}"),
    }
}

#[tokio::test]
async fn after_a_gap_a_watch_delivers_the_differences_and_reports_the_gap() {
    let kv = store();
    kv.put("d/gone", "1").await.unwrap();
    kv.put("d/kept", "1").await.unwrap();
    kv.put("d/set", "1").await.unwrap();
    let mut watch = kv.watch_tree("d").on_gap(OnGap::Resync).await.unwrap();
    kv.delete("d/gone").await.unwrap();
    kv.put("d/set", "2").await.unwrap();
    let last = kv.put("d/new", "1").await.unwrap().modified_index;
    kv.compact(last).await.unwrap();
    let mut delivered = Vec::new();
    let complete = loop {
        match item(&mut watch).await.unwrap() {
            Event::Resynced { complete, .. } => break complete,
            event => delivered.push((event.pair().unwrap().key.clone(), matches!(event, Event::Put(_)))),
        }
    };
    let expected = [("d/set", true), ("d/new", true), ("d/gone", false)];
    assert_eq!(delivered, expected.map(|(key, put)| (key.to_owned(), put)));
    assert!(!complete);
    kv.put("d/kept", "2").await.unwrap();
    assert_eq!(item(&mut watch).await.unwrap().pair().unwrap().key, "d/kept");
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_fell_behind_waits_out_an_outage() {
    let tap = Tap::without(backend(), Capabilities::NATIVE_TXN | Capabilities::WATCH_RESUME);
    let kv = open(tap.clone(), &Options::new());
    let mut watch = kv.watch_tree("d").await.unwrap();
    // More than the watches of a range share.
    for n in 0..1100 {
        kv.put("d/a", n.to_string()).await.unwrap();
    }
    // Time passes once everybody else has nothing to do.
    tokio::time::sleep(Duration::from_secs(1)).await;
    // The shared watch stays open, so only the slow reader needs the store.
    tap.faults.refuse_from_now(&[Call::Get, Call::List, Call::Watch]);
    let reading = tokio::spawn(async move { watch.next().await });
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(!reading.is_finished());
    tap.faults.revive();
    let event = soon("the watch goes on", reading).await.unwrap().unwrap().unwrap();
    assert_eq!(event.pair().and_then(KvPair::text), Some("1099"));
}

#[tokio::test]
async fn from_the_very_beginning_with_resync_is_granted_with_and_without_its_history() {
    let kv = store();
    kv.put("a", "1").await.unwrap();
    let mut watch = kv.watch_tree("").after(0).on_gap(OnGap::Resync).await.unwrap();
    assert_eq!(item(&mut watch).await.unwrap().pair().unwrap().key, "a");
    let last = kv.put("b", "1").await.unwrap().modified_index;
    kv.compact(last).await.unwrap();
    let mut watch = kv.watch_tree("").after(0).on_gap(OnGap::Resync).await.unwrap();
    let mut keys = Vec::new();
    let complete = loop {
        match item(&mut watch).await.unwrap() {
            Event::Resynced { complete, .. } => break complete,
            event => keys.push(event.pair().unwrap().key.clone()),
        }
    };
    assert_eq!((keys, complete), (vec!["a".to_owned(), "b".to_owned()], true));
    let error = kv.watch_tree("").after(0).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::Compacted { .. }), "{error}");
}

#[tokio::test]
async fn a_watch_without_changes_survives_a_compaction() {
    // More at once than a reader may lie behind the others, so that it reads history.
    const CHANGES: usize = 3000;
    let kv = store();
    let mut watches = [kv.watch_key("quiet/a").await.unwrap(), kv.watch_tree("quiet").await.unwrap()];
    let mut last = Revision::ZERO;
    for _ in 0..3000 {
        last = kv.put("busy", "1").await.unwrap().modified_index;
    }
    kv.compact(last).await.unwrap();
    for n in 0..CHANGES {
        kv.put("quiet/a", n.to_string()).await.unwrap();
    }
    for watch in &mut watches {
        for n in 0..CHANGES {
            assert_eq!(item(watch).await.unwrap().pair().unwrap().value, n.to_string());
        }
    }
}

#[tokio::test]
async fn a_large_change_needs_no_history_before_it() {
    let kv = store();
    let mut watch = kv.watch_tree("config").await.unwrap();
    kv.put("other", "1").await.unwrap();
    let last = kv.put("other", "2").await.unwrap().modified_index;
    kv.compact(last).await.unwrap();
    kv.put("config/a", "x".repeat(100_000)).await.unwrap();
    assert_eq!(item(&mut watch).await.unwrap().pair().unwrap().key, "config/a");
}

#[tokio::test]
async fn a_reader_far_behind_the_others_still_gets_every_change_in_order() {
    const CHANGES: u64 = 3000;
    let kv = store();
    let mut slow = kv.watch_key("a").await.unwrap();
    let mut fast = kv.watch_key("a").await.unwrap();
    let first = kv.put("a", "").await.unwrap().modified_index;
    for _ in 1..CHANGES {
        kv.put("a", "").await.unwrap();
        item(&mut fast).await.unwrap();
    }
    for revision in first.get()..first.get() + CHANGES {
        assert_eq!(item(&mut slow).await.unwrap().pair().unwrap().modified_index, revision);
    }
}

#[tokio::test]
async fn a_dropped_next_loses_no_event() {
    let kv = store();
    let mut watch = kv.watch_key("a").await.unwrap();
    for round in 0..50_u64 {
        assert!(futures_util::poll!(Box::pin(watch.next())).is_pending());
        let written = kv.put("a", round.to_string()).await.unwrap().modified_index;
        let mut polls = 0;
        let event = loop {
            match futures_util::poll!(Box::pin(watch.next())) {
                std::task::Poll::Ready(event) => break event.unwrap().unwrap(),
                std::task::Poll::Pending => tokio::task::yield_now().await,
            }
            polls += 1;
            assert!(polls < 10_000, "the event of round {round} was lost");
        };
        assert_eq!(event.pair().unwrap().modified_index, written);
    }
}

/// The state of the whole store, as a store without history reports it after a break.
async fn state(backend: &dyn Backend) -> Changes {
    let page = backend.list(&KeyRange::all(), &Scan::default()).next().await.unwrap().unwrap();
    Changes::Resync { revision: page.revision, present: page.entries }
}

#[tokio::test]
async fn an_older_state_does_not_undo_delivered_events() {
    let (members, backend) = Members::of(lacking(Capabilities::NATIVE_TXN | Capabilities::WATCH_RESUME));
    let script = members.script();
    let kv = open(backend.clone(), &Options::new());
    kv.put("d/a", "1").await.unwrap();
    // The shared watch breaks and reads the state. After another write, a new watch starts and reads a newer state.
    let before = state(&*backend).await;
    let Changes::Resync { revision, .. } = before else { unreachable!() };
    let delivered = kv.put("d/b", "1").await.unwrap().modified_index;
    let mut watch = kv.watch_tree("d").current().await.unwrap();
    for _ in 0..2 {
        assert!(matches!(item(&mut watch).await.unwrap(), Event::Put(_)));
    }
    assert_eq!(item(&mut watch).await.unwrap(), Event::Synced(delivered));
    script.send(before).unwrap();
    // The feed goes on behind that state.
    let after = state(&*backend).await;
    let Changes::Resync { present, .. } = after else { unreachable!() };
    let again = present.into_iter().find(|entry| entry.modified == delivered).unwrap();
    assert!(revision < delivered);
    script
        .send(Changes::Batch { revision: delivered, changes: vec![Change::Put { entry: again, previous: None }] })
        .unwrap();
    assert_eq!(item(&mut watch).await.unwrap(), Event::Resynced { revision: delivered, complete: false });
    let last = kv.put("d/c", "1").await.unwrap();
    let present = match state(&*backend).await {
        Changes::Resync { present, .. } => present,
        _ => unreachable!(),
    };
    let entry = present.into_iter().find(|entry| entry.modified == last.modified_index).unwrap();
    let changes = vec![Change::Put { entry, previous: None }];
    script.send(Changes::Batch { revision: last.modified_index, changes }).unwrap();
    assert_eq!(item(&mut watch).await.unwrap().pair().unwrap().key, "d/c");
}

#[tokio::test(start_paused = true)]
async fn watches_that_end_at_once_are_retried_with_a_backoff() {
    let (members, backend) = Members::of(lacking(Capabilities::NATIVE_TXN));
    (0..100).for_each(|_| drop(members.script()));
    let plan = Plan::over(backend);
    let kv = plan.handle();
    let mut watch = kv.watch_tree("d").await.unwrap();
    tokio::time::sleep(Duration::from_millis(700)).await;
    // Pauses of 5, 10, 20 ms and so on, each between half of it and the whole.
    let asked = plan.count("watch");
    assert!((2..=12).contains(&asked), "{asked} watches");
    members.drop_scripts();
    let written = kv.put("d/a", "1").await.unwrap();
    assert_eq!(item(&mut watch).await.unwrap().pair().unwrap().modified_index, written.modified_index);
}

/// With one worker, so that a callback that keeps it would stop everything.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_callback_that_blocks_holds_up_nothing_else() {
    blocks().await;
}

#[tokio::test]
async fn a_blocking_callback_blocks_nothing_else_on_a_single_thread_runtime() {
    blocks().await;
}

async fn blocks() {
    let kv = store();
    let (go_on, wait) = std::sync::mpsc::channel::<()>();
    let (report, mut delivered) = tokio::sync::mpsc::unbounded_channel();
    let blocks = report.clone();
    let blocking = call_back(kv.watch_key("a").await.unwrap(), move |_| {
        blocks.send("blocked").unwrap();
        let _ = wait.recv();
        Ok(())
    });
    let free = call_back(kv.watch_key("b").await.unwrap(), move |_| {
        report.send("free").unwrap();
        Ok(())
    });
    kv.put("a", "1").await.unwrap();
    assert_eq!(next(&mut delivered).await, "blocked");
    kv.put("b", "1").await.unwrap();
    assert_eq!(next(&mut delivered).await, "free");
    drop(go_on);
    blocking.unwrap().cancel();
    free.unwrap().cancel();
}

#[tokio::test(start_paused = true)]
async fn an_app_that_saves_its_position_among_the_watched_keys_goes_idle() {
    let kv = store();
    let mut watch = kv.watch_tree("app").progress().await.unwrap();
    for number in 0..250 {
        kv.put("app/a", number.to_string()).await.unwrap();
    }
    let mut saves = 0;
    while let Ok(event) = tokio::time::timeout(Duration::from_secs(3600), watch.next()).await {
        if let Event::Progress(revision) = event.unwrap().unwrap() {
            kv.put("app/position", revision.to_string()).await.unwrap();
            saves += 1;
            assert!(saves < 10, "the app keeps writing");
        }
    }
    assert_eq!(saves, 2);
}
