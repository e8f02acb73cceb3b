//! Tests the options for servers with custom size limits.

use kvdb_core::{Batch, ErrorKind, Key, Op, Options, Outcome, Read};
use kvdb_servers::EtcdSetup;

use crate::helpers::long_timeouts::backend;
use crate::helpers::{LIMIT, refused, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: gate"]
async fn the_limits_follow_the_options_and_a_raised_server_takes_them() {
    let etcd = start(EtcdSetup::default().extra_args(["--max-request-bytes=5242880", "--max-txn-ops=1024"]));
    let options = Options::new().set("max_request_bytes", 5 << 20).set("max_txn_ops", 1024);
    let store = backend(&etcd.endpoints(), options.clone()).await.unwrap();
    let limits = store.limits();
    assert_eq!((limits.value_bytes, limits.batch_bytes, limits.batch_ops), (4984 << 10, 5048 << 10, 1024));
    let (lease, _) = store.grant(2 * LIMIT).await.unwrap();
    let key = |at: usize| Key::from(format!("{at:04}"));
    let puts = |count: usize, bytes: usize| {
        let put =
            |at| Op::Put { key: key(at), value: vec![7; bytes].into(), lease: Some(lease.clone()), previous: true };
        Batch { guards: Vec::new(), ops: (0..count).map(put).collect() }
    };
    for batch in [puts(1024, limits.batch_bytes / 1024 - 4), puts(1, limits.value_bytes)] {
        assert!(matches!(store.commit(&batch).await.unwrap(), Outcome::Committed { .. }));
    }
    assert_eq!(store.get(&key(0), &Read::default()).await.unwrap().entry.unwrap().value.len(), limits.value_bytes);
    let too_many = ErrorKind::TooLarge { limit: 1024 };
    refused(store.commit(&puts(1025, 1)).await, &too_many, "1024");

    let store = backend(&etcd.endpoints(), options.set("max_txn_ops", 2000)).await.unwrap();
    let error = store.commit(&puts(1025, 1)).await.unwrap_err();
    assert!(
        matches!(error.kind(), ErrorKind::TooLarge { .. }) && error.to_string().contains("`max_txn_ops`"),
        "{error}"
    );
}

#[tokio::test]
async fn sizes_without_room_for_a_write_are_refused() {
    for (name, value, says) in [
        ("max_request_bytes", 1000, "`max_request_bytes` is from 147456"),
        ("max_request_bytes", usize::MAX, "`max_request_bytes` is from"),
        ("max_txn_ops", 0, "`max_txn_ops` is from"),
        ("max_txn_ops", usize::MAX, "`max_txn_ops` is from"),
        ("max_txn_ops", 100_000, "if `max_txn_ops` is 100000"),
    ] {
        let store = backend(&["127.0.0.1:1".to_owned()], Options::new().set(name, value)).await;
        refused(store, &ErrorKind::InvalidConfig, says);
    }
}
