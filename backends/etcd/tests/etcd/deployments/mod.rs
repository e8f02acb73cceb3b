//! Contains the slow scenarios that `./test deployments` runs, including the common tests of silent connections.

mod grpc_proxy;
mod idle_watches;
mod lease_reuse;
mod restores;

use kvdb_etcd::FACTORY;
use kvdb_servers::EtcdSetup;
use kvdb_test_helpers::silence::Store;

const STORE: Store = Store {
    factory: &FACTORY,
    rare_checks: &[("keep_alive_time", "1h")],
    start: || crate::helpers::start(EtcdSetup::default()).cluster,
};

kvdb_test_helpers::silence_tests!(STORE, "needs: etcd; run: soak-timing");
