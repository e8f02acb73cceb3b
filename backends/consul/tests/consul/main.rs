//! Tests the Consul backend against real servers, covering what the conformance suite doesn't: request counts, lost
//! replies, dead agents, indexes that move backwards, ACLs and TLS.
//!
//! This file has the common helpers: a shared server, a proxy in front of it, and shorthands for backend calls.

#![cfg(test)]

mod access_control;
mod ambiguous_writes;
mod batching;
mod deployments;
mod endpoints;
mod environment;
mod error_replies;
mod gateway;
mod leases;
mod members;
mod missed_changes;
mod node_failures;
mod omitted_keys;
mod one_store;
mod options;
mod reads;
mod request_counts;
mod session_nodes;
mod shared_server;
mod tokens;
mod typed_config;
mod unhealthy_agents;
mod watch_traffic;
mod watches;
mod writes;

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_consul::{ConsulBackend, ConsulConfig};
use kvdb_core::{
    Backend, Batch, Change, Changes, Entry, ErrorKind, Feed, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome,
    Read, Revision, Scan, WatchSpec,
};
use kvdb_servers::{Consul, ConsulSetup, Proxy};
use kvdb_test_helpers::calls::*;
use kvdb_test_helpers::{until, with};

/// How long a test waits for something that must happen.
const SOON: Duration = Duration::from_secs(60);

/// After this time without a reply, a handle may ask another agent. A busy machine can cause that.
const LATE: Duration = Duration::from_millis(500);

/// The server of all tests that do not stop or change it.
fn server() -> &'static Consul {
    static SERVER: OnceLock<Consul> = OnceLock::new();
    SERVER.get_or_init(|| Consul::start(ConsulSetup::default()).unwrap())
}

async fn open_at(endpoints: &[String], config: &ConsulConfig) -> ConsulBackend {
    ConsulBackend::open(endpoints, config).await.unwrap()
}

async fn open() -> ConsulBackend {
    open_at(&server().endpoints(), &ConsulConfig::default()).await
}

/// A proxy before the shared server, and its address.
fn proxy() -> (Proxy, String) {
    let port = server().endpoints()[0].rsplit_once(':').unwrap().1.parse().unwrap();
    let proxy = Proxy::start(port).unwrap();
    let address = format!("http://127.0.0.1:{}", proxy.port());
    (proxy, address)
}

async fn get(store: &dyn Backend, key: &Key) -> Option<Entry> {
    store.get(key, &Read::default()).await.unwrap().entry
}

async fn names(store: &dyn Backend, range: &KeyRange) -> Vec<String> {
    let mut scan = Scan::default();
    scan.keys_only = true;
    let pages: Vec<_> = store.list(range, &scan).collect().await;
    pages.into_iter().flat_map(|page| page.unwrap().names).map(|key| key.to_string()).collect()
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn a_closed_handle_ends_its_feeds_and_refuses_calls() {
    check_close(&open().await).await;
}
