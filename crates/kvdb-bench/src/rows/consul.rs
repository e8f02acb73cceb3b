//! Consul, compared with the same requests over pooled HTTP.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvdb_core::{Handle, Options};
use kvdb_servers::{Consul, ConsulSetup};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use super::calls::{Client, Comparison, Host, Verb};
use super::keys::DOMAIN;
use super::{Failure, Setup};
use crate::pairs::Pair;

/// How many connections a handle of kvdb uses for its calls.
const BUDGET: usize = 12;

/// A program without kvdb: a pooled HTTP client and the types of the replies.
#[derive(Clone)]
struct Raw {
    http: reqwest::Client,
    base: String,
    /// A permit for each put in flight, if the connections are limited.
    connections: Option<Arc<Semaphore>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Op<'a> {
    verb: &'static str,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<u64>,
}

#[derive(Serialize)]
struct Step<'a> {
    #[serde(rename = "KV")]
    kv: Op<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Reply {
    results: Vec<Written>,
}

#[derive(Deserialize)]
struct Written {
    #[serde(rename = "KV")]
    kv: Item,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Item {
    value: Option<String>,
    modify_index: u64,
}

pub(super) fn get(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    open("Consul get", Options::new())?.shapes(Verb::Get)
}

pub(super) fn put(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let mut puts = open("Consul put", Options::new())?;
    let mut pairs = vec![puts.pair(Verb::Put.by(1))?, puts.pair(Verb::Put.by(64))?];
    puts.against = "raw HTTP, 12 connections like kvdb";
    puts.raw = vec![Raw::new(&puts.host.server, Some(BUDGET))?];
    pairs.push(puts.pair(Verb::Put.by(64))?);
    Ok(pairs)
}

pub(super) fn batch(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let puts = open("Consul put with `batch=true`", Options::new().set("batch", true))?;
    Ok(vec![puts.pair(Verb::Put.by(128))?, puts.pair(Verb::Put.by(1))?])
}

fn open(subject: &'static str, options: Options) -> Result<Comparison<Raw, Consul>, Failure> {
    // An in-memory server would pretty-print its JSON.
    let setup = ConsulSetup::default().durable();
    // The raw client can have a connection for each task.
    let limits = serde_json::json!({"limits": {"http_max_conns_per_client": 1000}});
    let host = Host::new(Consul::start(setup.config(limits))?)?;
    let kv = host.runtime.block_on(async {
        let backend = (kvdb_consul::FACTORY.connect)(host.server.endpoints(), options).await?;
        Handle::open("consul", backend, DOMAIN, &Options::new())
    })?;
    let raw = vec![Raw::new(&host.server, None)?];
    Ok(Comparison { subject, against: "raw HTTP, a connection for each task", ours: vec![kv], raw, host })
}

impl Raw {
    fn new(server: &Consul, most_connections: Option<usize>) -> Result<Self, Failure> {
        let http = reqwest::Client::builder().no_proxy().http1_only().tcp_nodelay(true);
        Ok(Self {
            http: http.pool_max_idle_per_host(most_connections.unwrap_or(usize::MAX)).build()?,
            base: server.endpoints().first().ok_or("a server without an endpoint")?.clone(),
            connections: most_connections.map(|most| Arc::new(Semaphore::new(most))),
        })
    }
}

impl Client for Raw {
    fn path(key: String) -> String {
        format!("{DOMAIN}/{key}")
    }

    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        let reply = self.http.get(format!("{}/v1/kv/{key}?consistent", self.base)).send().await?;
        let items: Vec<Item> = serde_json::from_slice(&reply.error_for_status()?.bytes().await?)?;
        let item = items.into_iter().next().ok_or("a key is missing")?;
        std::hint::black_box(STANDARD.decode(item.value.unwrap_or_default())?);
        Ok(())
    }

    /// Does the same as a put of kvdb: fails if a session holds the key, and sets flags that identify the write.
    async fn put(&mut self, key: &str, value: &Bytes) -> Result<(), Failure> {
        let _permit = match &self.connections {
            Some(connections) => Some(connections.acquire().await?),
            None => None,
        };
        let free = Op { verb: "check-session", key, session: Some(""), value: None, flags: None };
        let set =
            Op { verb: "set", key, session: None, value: Some(STANDARD.encode(value)), flags: Some(rand::random()) };
        let body = serde_json::to_vec(&[Step { kv: free }, Step { kv: set }])?;
        let reply = self.http.put(format!("{}/v1/txn", self.base)).body(body).send().await?;
        let reply: Reply = serde_json::from_slice(&reply.error_for_status()?.bytes().await?)?;
        let index = reply.results.iter().map(|result| result.kv.modify_index).max();
        index.map(|_| ()).ok_or_else(|| "nothing was written".into())
    }
}
