//! Tests the PostgreSQL backend against real servers, covering what the conformance suite doesn't: authentication,
//! privileges, replicas, crashes, restores, poolers, and other applications' open transactions.
//!
//! This file has the common helpers: a shared server, a new schema for each test, and shorthands for backend calls.

#![cfg(test)]

mod crashes;
mod credentials;
mod deployments;
mod dns;
mod dropped_database;
mod earlier_levels;
mod errors;
mod failovers;
mod gateways;
mod groups;
mod hidden_sessions;
mod inbox;
mod incomplete_schema;
mod leases;
mod level_1;
mod libpq;
mod lists;
mod live_restores;
mod logical_replication;
mod long_transactions;
mod network_faults;
mod pooler;
mod primaries;
mod query_plans;
mod races;
mod relay;
mod restores;
mod revisions;
mod shared_server;
mod tls;
mod typed_config;
mod watch_polling;

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::StreamExt;
use kvdb_core::{
    Backend, Batch, Change, Changes, Entry, Error, Feed, Guard, Key, KeyRange, LeaseId, Op, OpResult, Outcome, Read,
    Revision, Scan, Secret, WatchSpec,
};
use kvdb_postgres::{Create, PostgresBackend, PostgresConfig};
use kvdb_servers::{Cluster, Postgres, PostgresSetup};
use kvdb_test_helpers::{until, with};

/// How long a test waits for something that must happen.
const SOON: Duration = Duration::from_secs(60);

/// The server of all tests that do not stop or change it.
fn server() -> &'static Postgres {
    static SERVER: OnceLock<Postgres> = OnceLock::new();
    SERVER.get_or_init(|| Postgres::start(PostgresSetup::default()).unwrap())
}

/// The options of the owner, with a new schema for each call.
fn owner() -> PostgresConfig {
    with!(
        PostgresConfig::default(),
        username = Some(Postgres::OWNER.0.to_owned()),
        password = Some(Secret::new(Postgres::OWNER.1)),
        database = Some("postgres".to_owned()),
        schema = format!("t{:016x}", rand::random::<u64>()),
        dial_timeout = SOON
    )
}

/// The options of the owner for a test that freezes a server, where an attempt to connect must end soon.
fn impatient_owner() -> PostgresConfig {
    with!(owner(), dial_timeout = PostgresConfig::default().dial_timeout)
}

async fn open(cluster: &Cluster, config: &PostgresConfig) -> PostgresBackend {
    PostgresBackend::open(&cluster.endpoints(), config).await.unwrap()
}

/// The error of the first call with these options.
async fn refused(endpoints: &[String], config: &PostgresConfig) -> Error {
    let store = PostgresBackend::open(endpoints, config).await.unwrap();
    store.get(&Key::from("a"), &Read::default()).await.unwrap_err()
}

fn put(key: &str, value: &str, lease: Option<&LeaseId>) -> Op {
    Op::Put { key: key.into(), value: value.to_owned().into(), lease: lease.cloned(), previous: false }
}

async fn commit(store: &PostgresBackend, guards: Vec<Guard>, op: Op) -> kvdb_core::Result<Outcome> {
    store.commit(&Batch { guards, ops: vec![op] }).await
}

/// Commits one put; returns its revision.
async fn write(store: &PostgresBackend, key: &str, value: &str) -> Revision {
    match commit(store, Vec::new(), put(key, value, None)).await.unwrap() {
        Outcome::Committed { revision, results } => {
            assert!(matches!(&results[..], [OpResult::Put { entry, .. }] if entry.modified == revision));
            revision
        }
        Outcome::Conflict => panic!("a conflict without a guard"),
    }
}

/// Puts a key under a lease that ends soon; returns its revision.
async fn put_leased(store: &PostgresBackend, key: &str, ttl: Duration) -> Revision {
    loop {
        let (lease, _) = store.grant(ttl).await.unwrap();
        match commit(store, Vec::new(), put(key, "1", Some(&lease))).await {
            Ok(Outcome::Committed { revision, .. }) => return revision,
            Ok(Outcome::Conflict) => panic!("a conflict without a guard"),
            // On a busy machine the lease may expire before the put.
            Err(error) => assert_eq!(*error.kind(), kvdb_core::ErrorKind::LeaseNotFound, "{error:?}"),
        }
    }
}

async fn get(store: &PostgresBackend, key: &str) -> Option<Entry> {
    store.get(&key.into(), &Read::default()).await.unwrap().entry
}

async fn names(store: &PostgresBackend, range: &KeyRange) -> Vec<String> {
    let mut scan = Scan::default();
    scan.keys_only = true;
    let pages: Vec<_> = store.list(range, &scan).collect().await;
    pages.into_iter().flat_map(|page| page.unwrap().names).map(|key| key.to_string()).collect()
}

async fn watch(store: &PostgresBackend, range: KeyRange, after: Option<Revision>) -> Feed {
    store.watch(&WatchSpec::new(range, after, false)).await.unwrap()
}

/// The next written or deleted keys of a feed, as `+key` and `-key`.
async fn changes(feed: &mut Feed) -> Vec<String> {
    loop {
        let next = tokio::time::timeout(SOON, feed.changes.next()).await.expect("a change in time");
        if let Changes::Batch { changes, .. } = next.expect("the feed goes on").unwrap() {
            let shown = |change: &Change| match change {
                Change::Put { entry, .. } => format!("+{}", entry.key),
                Change::Delete { key, .. } => format!("-{key}"),
            };
            return changes.iter().map(shown).collect();
        }
    }
}
