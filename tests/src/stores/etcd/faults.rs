//! Defines the fault scenarios for etcd, on three nodes that start an election after half a second.

use std::io;

use kvdb::prelude::*;
use kvdb_servers::{Etcd, EtcdSetup};
use libtest_mimic::Trial;

use crate::faults::cluster::Servers;
use crate::faults::scenarios;

/// Starts three nodes.
fn start() -> io::Result<Servers> {
    let cluster = Etcd::start(EtcdSetup::default().nodes(3).peer_proxy())?.cluster;
    Ok(Servers { factory: &kvdb_etcd::FACTORY, options: Options::new(), cluster })
}

/// All tests of etcd. There are proxies between its nodes, so it runs every scenario of a cluster.
pub(super) fn tests(seed: u64) -> Vec<Trial> {
    scenarios::tests(kvdb_etcd::FACTORY.name, start, seed)
}
