//! Tests that the backend fetches previous entries when etcd omits them from watch events, as a busy server does at the
//! start of a watch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvdb_core::{Backend, Change, Key, KeyRange, Revision, WatchSpec};
use kvdb_etcd::{EtcdBackend, EtcdConfig};
use kvdb_servers::{Etcd, EtcdSetup, Hook, Proxy, Verdict};
use kvdb_test_helpers::checks::batch;

/// The end of the request that creates the watch, in protobuf: `start_revision = 3`, `prev_kv = true`, `fragment = true`.
const REQUEST: [u8; 6] = [0x18, 3, 0x30, 1, 0x40, 1];
const PREV_KV: usize = 3;

/// Sets `prev_kv` to false.
struct WithoutPrevKv {
    is_changed: Arc<AtomicBool>,
}

impl Hook for WithoutPrevKv {
    fn request(&self, mut bytes: Vec<u8>) -> Verdict {
        if let Some(start) = bytes.windows(REQUEST.len()).position(|part| part == REQUEST) {
            bytes[start + PREV_KV] = 0;
            self.is_changed.store(true, Ordering::SeqCst);
        }
        Verdict::Forward(bytes)
    }
}

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn previous_entries_that_etcd_leaves_out_are_read_unless_they_are_compacted() {
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    let mut client = etcd_client::Client::connect(etcd.endpoints(), None).await.unwrap();
    for revision in ["2", "3", "4"] {
        client.put("k", revision, None).await.unwrap();
    }
    client.delete("k", None).await.unwrap();
    client.compact(3, None).await.unwrap();

    let is_changed = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_changed);
    let new_hook = move || WithoutPrevKv { is_changed: Arc::clone(&flag) };
    let proxy = Proxy::with_hook(etcd.member(0).unwrap().port(), new_hook).unwrap();
    let endpoint = format!("http://{}", proxy.endpoint());

    let mut config = EtcdConfig::default();
    config.dial_timeout = Duration::from_secs(60);
    let store = EtcdBackend::connect(&[endpoint], &config).await.unwrap();
    let spec = WatchSpec::new(KeyRange::single(Key::from("k")), Some(Revision::new(2)), true);
    let mut feed = store.watch(&spec).await.unwrap();
    assert!(is_changed.load(Ordering::SeqCst), "the hook did not find the request");
    let mut values = Vec::new();
    while values.len() < 3 {
        for change in batch(&mut feed).await.1 {
            let (Change::Put { previous, .. } | Change::Delete { previous, .. }) = change;
            values.push(previous.map(|entry| entry.value));
        }
    }
    assert_eq!(values, [None, Some("3".into()), Some("4".into())]);
}
