//! A store that nobody writes to.

use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::{Changes, Key, KeyRange, Options, Revision, WatchSpec};
use kvdb_servers::EtcdSetup;
use tokio::time::timeout;

use crate::help::{LIMIT, backend, ctl, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run by ./test deployments"]
async fn a_feed_from_the_present_revision_reports_no_outage() {
    let etcd = start(EtcdSetup::default());
    let store = backend(&etcd.endpoints(), Options::new().set("watch_progress_interval", "2s")).await.unwrap();
    let spec = WatchSpec::new(KeyRange::single(Key::from("a")), Some(Revision::new(1)), false);
    let mut changes = store.watch(&spec).await.unwrap().changes;
    assert!(matches!(changes.next().await, Some(Ok(Changes::Progress(_)))));
    timeout(Duration::from_secs(6), changes.next()).await.unwrap_err();
    ctl(&etcd, "put other 1");
    let next = timeout(LIMIT, changes.next()).await.unwrap();
    assert!(matches!(next, Some(Ok(Changes::Progress(at))) if at == Revision::new(2)), "{next:?}");
}
