//! Tests a mirror whose source loses its data, or only appears to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use futures_util::{StreamExt as _, stream};
use kvdb_copy::{Mirror, MirrorStage};
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::portworx::DetailedError;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Capabilities, Changes, Feed, Options, Result, WatchSpec};
use kvdb_test_helpers::warnings;
use kvdb_testsuite::decorate::Fault;
use tokio::sync::broadcast;

use crate::harness::in_memory::{Plan, lacking, open, soon, store, until};

/// What a store with history, one like Redis, and one like Consul lack.
const KINDS: [Capabilities; 3] = [
    Capabilities::empty(),
    Capabilities::REVISION_READS,
    Capabilities::REVISION_READS.union(Capabilities::WATCH_RESUME),
];

/// Two stores, of which one at a time has the address.
#[derive(Debug)]
struct Address {
    old: Arc<dyn Backend>,
    new: Arc<dyn Backend>,
    is_replaced: AtomicBool,
    /// Adds an item to each open feed.
    injected: broadcast::Sender<fn() -> Result<Changes>>,
}

impl Decorator for Address {
    fn inner(&self) -> &dyn Backend {
        if self.is_replaced.load(SeqCst) { &*self.new } else { &*self.old }
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![("endpoints", "source:1".into())]
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let mut feed = self.inner().watch(spec).await?;
        let mut injected = self.injected.subscribe();
        feed.changes =
            stream::select(feed.changes, stream::once(async move { injected.recv().await.unwrap()() })).boxed();
        Ok(feed)
    }
}

/// The old store and the target have `a` and `b`. The new store is empty.
struct Scene {
    address: Arc<Address>,
    from: Handle,
    new: Handle,
    to: Handle,
}

impl Scene {
    async fn new(kind: Capabilities) -> Self {
        let injected = broadcast::Sender::new(1);
        let address = Arc::new(Address { old: lacking(kind), new: lacking(kind), is_replaced: false.into(), injected });
        let from = open(address.clone(), &Options::new());
        for _ in 0..10 {
            from.put_many([("a", "old"), ("b", "old")]).await.unwrap();
        }
        let scene = Self { new: open(address.new.clone(), &Options::new()), address, from, to: store() };
        scene.mirror().once().run().await.unwrap();
        scene
    }

    fn mirror(&self) -> Mirror {
        Mirror::new(&self.from, &self.to)
    }

    fn replace(&self) {
        self.address.is_replaced.store(true, SeqCst);
    }

    async fn pass_position(&self) {
        for _ in 0..20 {
            self.new.put("a", "new").await.unwrap();
        }
    }

    async fn assert_refused(&self, mirror: Mirror) {
        let error = soon("the refusal", mirror.run()).await.unwrap_err();
        assert!(error == ErrorKind::NotEmpty && error.message().contains("only copy"), "{error}");
        assert_eq!(self.to.list("").await.unwrap().iter().filter(|pair| pair.value == "old").count(), 2);
    }

    async fn position(&self) -> serde_json::Value {
        let key = self.to.engine().note_key("mirror", "").unwrap();
        serde_json::from_slice(&self.to.engine().peek(&key).await.unwrap().unwrap().0).unwrap()
    }
}

async fn idle() {
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_refusal_lasts_until_a_comparison_loses_nothing() {
    for kind in KINDS {
        let scene = Scene::new(kind).await;
        let before = scene.position().await;
        scene.replace();
        scene.assert_refused(scene.mirror()).await;
        scene.pass_position().await;
        scene.assert_refused(scene.mirror()).await;
        scene.new.put("b", "old").await.unwrap();
        scene.assert_refused(scene.mirror().compare()).await;
        assert_eq!(scene.position().await["revision"], before["revision"]);

        scene.new.put_many([("a", "old"), ("c", "new")]).await.unwrap();
        assert_eq!(scene.mirror().once().run().await.unwrap().copied, 1);
        scene.new.delete("a").await.unwrap();
        assert_eq!(scene.mirror().once().run().await.unwrap().deleted, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_noticed_just_before_a_comparison_or_a_watch() {
    for kind in KINDS {
        for before_watch in [false, true] {
            let scene = Scene::new(kind).await;
            scene.new.put("a", "new").await.unwrap();
            let address = Arc::clone(&scene.address);
            let mirror = scene.mirror().compare().on_progress(move |progress| {
                address.is_replaced.fetch_or(!before_watch || progress.stage == MirrorStage::Following, SeqCst);
            });
            scene.assert_refused(mirror).await;
            scene.pass_position().await;
            scene.assert_refused(scene.mirror()).await;
        }
    }
}

fn future_revision() -> Error {
    Error::new(ErrorKind::FutureRevision { current: Revision::new(21) }, "")
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_only_the_watch_reports_is_a_loss() {
    let scene = Scene::new(Capabilities::empty()).await;
    scene.pass_position().await;
    tokio::join!(scene.assert_refused(scene.mirror()), async {
        idle().await;
        scene.replace();
        scene.address.injected.send(|| Err(future_revision())).unwrap();
    });
    scene.assert_refused(scene.mirror()).await;
}

#[tokio::test(start_paused = true)]
async fn a_mirror_continues_after_signs_that_healthy_stores_give() {
    let compacted = || Err(Error::new(ErrorKind::Compacted { oldest: Revision::new(21) }, ""));
    let late_proxy = || Err(future_revision().with_detail(DetailedError::WatchRevisionCompacted));
    let lower_state = || Ok(Changes::Resync { revision: Revision::new(1), present: Vec::new() });
    let signs: [(_, fn() -> _); 3] = [(KINDS[0], compacted), (KINDS[0], late_proxy), (KINDS[2], lower_state)];
    for (kind, sign) in signs {
        let scene = Scene::new(kind).await;
        scene.pass_position().await;
        scene.new.compact(Revision::new(21)).await.unwrap();
        let running = tokio::spawn(scene.mirror().run());
        idle().await;
        // The new store stands for the old one after changes that the feed has missed.
        scene.replace();
        scene.address.injected.send(sign).unwrap();
        until("the deletion arrives", async || scene.to.get("b").await.unwrap().is_none()).await;
        assert!(!running.is_finished());
    }
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_remembered_through_a_long_outage_of_the_target() {
    let (sim, to) = crate::harness::in_memory::simulated(&Options::new());
    let scene = Scene { to, ..Scene::new(Capabilities::empty()).await };
    let running = tokio::spawn(scene.mirror().run());
    idle().await;
    sim.outage();
    scene.pass_position().await;
    scene.replace();
    scene.address.injected.send(|| Err(future_revision())).unwrap();
    tokio::time::sleep(std::time::Duration::from_secs(600)).await;
    sim.recover();
    assert_eq!(soon("the refusal", running).await.unwrap().unwrap_err(), ErrorKind::NotEmpty);
    scene.assert_refused(scene.mirror()).await;
}

fn full_disk() -> Fault {
    Fault::Refuse(Error::new(ErrorKind::StorageFull, "the disk is full"))
}

#[tokio::test(start_paused = true)]
async fn a_full_target_does_not_hide_a_loss() {
    let plan = Plan::over(lacking(Capabilities::NATIVE_TXN));
    let scene = Scene { to: plan.handle(), ..Scene::new(Capabilities::empty()).await };
    let running = tokio::spawn(scene.mirror().run());
    idle().await;
    plan.then("commit", usize::MAX, full_disk);
    scene.replace();
    scene.address.injected.send(|| Err(future_revision())).unwrap();
    let error = soon("the refusal", running).await.unwrap().unwrap_err();
    assert_eq!(error, ErrorKind::NotEmpty);
    assert!(["only copy", "the disk is full"].iter().all(|text| error.message().contains(text)), "{error}");
    scene.assert_refused(scene.mirror().once()).await;
    assert_eq!(scene.mirror().delete().run().await.unwrap_err(), ErrorKind::StorageFull);
}

#[tokio::test(start_paused = true)]
async fn a_held_lock_does_not_hide_that_the_source_was_emptied() {
    for kind in KINDS {
        for is_recorded in [true, false] {
            let scene = Scene::new(kind).await;
            scene.replace();
            if is_recorded {
                scene.assert_refused(scene.mirror()).await;
            }
            let _held = scene.to.lock("kvdb-mirror/").await.unwrap();
            scene.assert_refused(scene.mirror().wait(std::time::Duration::ZERO)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_warns_if_it_is_stopped_before_it_has_recorded_a_loss() {
    warnings::collect();
    let scene = Scene::new(Capabilities::empty()).await;
    scene.replace();
    let _held = scene.to.lock("kvdb-mirror/").await.unwrap();
    tokio::select! {
        ended = scene.mirror().run() => panic!("{ended:?}"),
        () = idle() => {}
    }
    assert_eq!(warnings::take(&["went back", "only copy"]), 1);

    let (ended, closed) = tokio::join!(scene.mirror().run(), async {
        idle().await;
        scene.to.close().await
    });
    closed.unwrap();
    assert_eq!(ended.unwrap_err(), ErrorKind::Closed);
    assert_eq!(warnings::take(&["went back", "only copy"]), 1);
}

#[tokio::test(start_paused = true)]
async fn a_restored_source_is_recognized_after_it_has_passed_the_position() {
    for kind in KINDS {
        for keeps_b in [false, true] {
            let scene = Scene::new(kind).await;
            scene.from.put("lost", "only copy").await.unwrap();
            scene.mirror().once().run().await.unwrap();
            // The backup has the first writes of the old store. New keys then take the source past the position.
            for _ in 0..5 {
                scene.new.put_many([("a", "old"), ("b", "old")]).await.unwrap();
            }
            for number in 0..12 {
                scene.new.put(&format!("new/{number}"), "1").await.unwrap();
            }
            if !keeps_b {
                scene.new.delete("b").await.unwrap();
            }
            scene.replace();
            scene.assert_refused(scene.mirror().once()).await;
            assert!(scene.to.get("lost").await.unwrap().is_some());
            scene.mirror().delete().once().run().await.unwrap();
            assert_eq!(scene.to.list("").names().await.unwrap(), scene.new.list("").names().await.unwrap());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_source_is_recognized_after_its_history_was_compacted() {
    let scene = Scene::new(Capabilities::empty()).await;
    let mirror = || scene.mirror().prefix("d").once();
    scene.from.put("d/lost", "only copy").await.unwrap();
    let mut position = scene.from.put("outside", "1").await.unwrap();
    for _ in 0..3 {
        position = scene.from.put("outside", "1").await.unwrap();
    }
    mirror().run().await.unwrap();
    scene.new.put("d/new", "1").await.unwrap();
    while scene.new.put("outside", "2").await.unwrap().modified_index <= position.modified_index {}
    scene.new.compact(position.modified_index).await.unwrap();
    scene.replace();
    let error = mirror().run().await.unwrap_err();
    assert!(error == ErrorKind::NotEmpty && error.message().contains("restored"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_old_key_without_a_copy_protects_the_other_copies_after_it_has_changed() {
    let without_history = open(lacking(KINDS[2]), &Options::new());
    for (to, is_rewritten_first) in [(store(), true), (without_history, false)] {
        let scene = Scene { to, ..Scene::new(KINDS[2]).await };
        scene.from.put("lost", "only copy").await.unwrap();
        scene.mirror().once().run().await.unwrap();
        // The backup has a key that was deleted later, and lacks a newer one.
        scene.new.put("deleted", "1").await.unwrap();
        scene.pass_position().await;
        scene.new.put_many([("a", "old"), ("b", "old")]).await.unwrap();
        scene.replace();
        if is_rewritten_first {
            scene.new.put("deleted", "2").await.unwrap();
        }
        scene.assert_refused(scene.mirror().once()).await;
        scene.new.delete("deleted").await.unwrap();
        scene.assert_refused(scene.mirror().once()).await;
        assert!(scene.to.get("lost").await.unwrap().is_some());
    }
}
