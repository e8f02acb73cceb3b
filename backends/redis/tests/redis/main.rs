//! Tests the Redis backend against real servers, covering what the conformance suite doesn't: lost writes, full and
//! busy servers, ACLs and network faults.
//!
//! This file has the common helpers: options for tests, and shorthands for connecting and for calls.

#![cfg(test)]

mod clocks;
mod deployments;
mod groups;
mod hidden_policy;
mod hosted_servers;
mod lagging_watches;
mod logins;
mod lost_writes;
mod memory_limits;
mod mock_sentinel;
mod network_faults;
mod primary_discovery;
mod promotions;
mod recovery_delay;
mod released;
mod replaced_primaries;
mod sentinels;
mod server;
mod shared_server;
mod slowlog;
mod typed_config;

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Batch, Key, Op, Outcome, Read};
use kvdb_redis::{FACTORY, RedisBackend};
use kvdb_servers::Proxy;
use kvdb_test_helpers::until;
use server::Server;
use tokio::time::{sleep, timeout};

/// How long a test waits for something that must happen.
const SOON: Duration = Duration::from_secs(60);

/// A TTL or a delay that does not end during a test.
const LONG: Duration = Duration::from_secs(600);

/// The recovery delay of tests that wait for it. A holder needs a reply within this time.
const DELAY: Duration = Duration::from_secs(4);

/// The ends of the names of a store's Redis keys.
const PARTS: [&str; 7] = ["header", "entries", "names", "log", "leases", "deadlines", "attached"];

fn part(name: &str) -> String {
    format!("kvdb:{{store}}:{name}")
}

fn delayed(delay: Duration) -> Options {
    Options::new().timeout(SOON).set("dial_timeout", "60s").set("recovery_delay", format!("{}ms", delay.as_millis()))
}

/// Options without a recovery delay.
fn plain() -> Options {
    delayed(Duration::ZERO)
}

/// Logs in as the user that [`Server::add_user`] adds. That user often may not run INFO.
fn as_user(options: Options) -> Options {
    options.username("app").set("password", server::PASSWORD).set("assume_no_eviction", true)
}

fn address(proxy: &Proxy) -> String {
    format!("127.0.0.1:{}", proxy.port())
}

async fn try_connect(endpoints: &[String], options: &Options) -> Result<Handle> {
    Handle::connect(&FACTORY, endpoints.to_vec(), "app", options).await
}

async fn connect(endpoint: &str, options: &Options) -> Handle {
    try_connect(&[endpoint.to_owned()], options).await.unwrap()
}

/// Opens a backend, whose calls are not repeated by the engine.
async fn open(endpoint: &str, options: &Options) -> Result<RedisBackend> {
    RedisBackend::open(&[endpoint.to_owned()], &options.backend_config()?).await
}

/// The error of connecting, or of the first read, with these options.
async fn refused(endpoint: &str, options: &Options) -> Error {
    match open(endpoint, options).await {
        Ok(store) => read(&store, "a").await.unwrap_err(),
        Err(error) => error,
    }
}

async fn read(store: &RedisBackend, key: &str) -> Result<Option<Bytes>> {
    Ok(store.get(&Key::from(key), &Read::default()).await?.entry.map(|entry| entry.value))
}

async fn write(store: &RedisBackend, key: &str, value: &str) -> Result<Outcome> {
    let put = Op::Put { key: key.into(), value: value.to_owned().into(), lease: None, previous: false };
    store.commit(&Batch { guards: Vec::new(), ops: vec![put] }).await
}

async fn value(kv: &Handle, key: &str) -> Option<Bytes> {
    kv.get(key).await.unwrap().map(|pair| pair.value)
}

/// Puts `count` keys below `directory`, with these values and this lease.
async fn fill(kv: &Handle, directory: &str, count: usize, value: &[u8], lease: Option<&LeaseId>) {
    let at_once = (500_000 / (value.len() + 100)).clamp(1, 500);
    for first in (0..count).step_by(at_once) {
        let puts = (first..count.min(first + at_once)).map(|number| {
            let put = txn::put(format!("{directory}/{number:06}"), value);
            lease.into_iter().fold(put, TxnOp::lease)
        });
        puts.fold(kv.txn(), |all, put| all.then(put)).await.unwrap().or_err().unwrap();
    }
}

/// The next change of a watch as `+key` or `-key`, or its error.
async fn next(watch: &mut Watch) -> Result<String> {
    loop {
        match timeout(SOON, watch.next()).await.expect("an event in time").expect("the watch goes on")? {
            Event::Put(pair) => return Ok(format!("+{}", pair.key)),
            Event::Delete(pair) | Event::Expire(pair) => return Ok(format!("-{}", pair.key)),
            _ => {}
        }
    }
}

/// Checks that the message of an error has these words.
#[track_caller]
fn assert_says(error: &Error, words: &str) {
    assert!(error.to_string().contains(words), "{words:?} is not in {error:?}");
}
