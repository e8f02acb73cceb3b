//! Tests that the fields of `EtcdConfig` take effect and are checked, as the options of a URI are.

use std::time::Duration;

use kvdb_core::{ErrorKind, Options, Secret};
use kvdb_etcd::{EtcdBackend, EtcdConfig};
use kvdb_servers::{Etcd, EtcdSetup, ROOT};
use kvdb_test_helpers::{batching, open_handle, with};

use crate::helpers::LIMIT;

#[tokio::test]
#[ignore = "needs: etcd; run: gate"]
async fn password_file_and_batch_take_effect() {
    let etcd = Etcd::start(EtcdSetup::default().auth()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, ROOT.1).unwrap();
    let mut config = EtcdConfig::default();
    config.dial_timeout = LIMIT;
    config.keep_alive_timeout = LIMIT;
    config.timeout = Duration::MAX;
    config.username = Some(ROOT.0.to_owned());
    config.password_file = Some(file.path().to_owned());
    config.batch = true;
    let kv = open_handle("etcdv3", config.open(&etcd.endpoints()).await.unwrap(), "app", &Options::new()).unwrap();
    let requests = || crate::batching::requests_except_reads(&etcd);
    assert_eq!(batching::requests_of_puts_and_gets(&kv, requests).await, (3, 4));

    let error = EtcdBackend::connect(&etcd.endpoints(), &config).await.unwrap_err();
    assert!(error == ErrorKind::InvalidConfig && error.message().contains("`EtcdConfig::open`"), "{error}");
    let error = with!(config, password = Some(Secret::new(ROOT.1))).open(&etcd.endpoints()).await.unwrap_err();
    assert!(error == ErrorKind::InvalidConfig && error.message().contains("not both"), "{error}");
}
