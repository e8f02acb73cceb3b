//! Tests which action an expired key reports with `compat=portworx`, including on stores that portworx/kvdb doesn't
//! support.

use std::time::Duration;

use kvdb::portworx::*;
use kvdb::{Capabilities, Event};
use kvdb_testsuite::help::{next_change, soon};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;
use tokio::sync::mpsc;

use crate::harness::run::test;
use crate::stores::Unit;
use crate::stores::network;

const NAME: &str = "13.19 compat=portworx: an expired key is a KVDelete in watches, callbacks and collectors";

/// The tests on those of these stores that deliver every write. The others compare states, so they never report an expiry.
pub(super) fn tests(stores: &[&'static str]) -> Vec<Trial> {
    let has_history = |store: &&str| Unit::of(store).factory.capabilities.contains(Capabilities::ORDERED_UPDATES);
    let on_one = |store| test(format!("{NAME} [{store}]"), move || expiry_is_a_delete(store));
    stores.iter().copied().filter(has_history).map(on_one).collect()
}

async fn expiry_is_a_delete(store: &'static str) -> Proof {
    let directory = tempfile::tempdir()?;
    let unit = Unit::of(store);
    let uri = match unit.servers() {
        Some(_) => network::shared(store)?.uri(),
        None if unit.factory.capabilities.contains(Capabilities::DURABLE) => {
            format!("redb:{}/kvdb.redb", directory.path().display())
        }
        None => "mem:".to_owned(),
    };
    let domain = format!("test-{:016x}", rand::random::<u64>());
    let options = Options::new().set("compat", "portworx").set("domain", domain);
    let kv = kvdb::connect_with(&uri, kvdb_test_helpers::with_long_timeout(options)).await?;

    let mut stream = kvdb::KvdbExt::watch_key(&kv, "alerts/1").await?;
    let collector = new_updates_collector(&kv, "alerts", 0).await?;
    let (sender, mut actions) = mpsc::unbounded_channel();
    let callback = move |_: &str, (): &(), change: Result<KvPair>| {
        sender.send(change?.action).ok();
        Ok(())
    };
    let key_watch = kv.watch_key("alerts/1", 0, (), callback.clone()).await?;
    let tree_watch = kv.watch_tree("alerts", 0, (), callback).await?;
    kv.put("alerts/1", "disk full", 2).await?;

    let mut called = Vec::new();
    for _ in 0..4 {
        called.extend(soon("a callback", actions.recv()).await?);
    }
    called.sort_by_key(|action| action.number());
    ensure_eq!(called, [KVCreate, KVCreate, KVDelete, KVDelete], "the two callbacks");
    key_watch.cancel();
    tree_watch.cancel();

    ensure_eq!(soon("the replay", two_actions(&collector)).await??, [KVCreate, KVDelete], "the collector");

    next_change(&mut stream).await?;
    let event = next_change(&mut stream).await?;
    ensure!(matches!(&event, Event::Delete(pair) if pair.action == KVDelete), "the stream delivers {event:?}");
    Ok(kv.close().await?)
}

/// Waits until the collector has two updates, and returns their actions.
async fn two_actions(collector: &UpdatesCollector) -> Result<Vec<KVAction>> {
    loop {
        let mut actions = Vec::new();
        let watch_cb: WatchCB<'_, ()> = Box::new(|_, (), change| change.map(|pair| actions.push(pair.action)));
        collector.replay_updates(&mut [ReplayCb {
            prefix: String::new(),
            wait_index: 0.into(),
            opaque: (),
            watch_cb,
        }])?;
        if actions.len() >= 2 {
            return Ok(actions);
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
