//! Slow scenarios, run by `./test deployments`.

mod grpc_proxy;
mod idle;
mod restores;
mod rewrites;
#[path = "../../../consul/tests/parts/silence.rs"]
mod silence;

use kvdb_etcd::FACTORY;
use kvdb_servers::{Etcd, EtcdSetup};

/// Options that make the periodic checks of a connection rare.
const RARE_CHECKS: &[(&str, &str)] = &[("keep_alive_time", "1h")];

/// Starts a server, and returns it with its port.
fn single_server() -> (Etcd, u16) {
    let server = crate::help::start(EtcdSetup::default());
    let port = server.member(0).unwrap().port();
    (server, port)
}
