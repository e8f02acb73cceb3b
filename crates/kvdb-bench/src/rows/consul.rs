//! Consul, compared with the same requests over pooled HTTP.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Consul, ConsulSetup};
use reqwest::Client;
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use super::keys::{DOMAIN, next, value};
use super::tasks::{own_keys, run_tasks};
use super::{Failure, Setup};
use crate::pairs::{Pair, side};

/// Enough for some hundred writes; Consul always syncs them to disk.
const WINDOW: Duration = Duration::from_millis(500);
/// How many connections a handle of kvdb uses for its calls.
const BUDGET: usize = 12;

/// The fields are dropped in this order: clients, runtime, server.
struct Fixture {
    kv: Handle,
    base: String,
    runtime: Runtime,
    _server: Consul,
}

/// A program without kvdb: a pooled HTTP client and the types of the replies.
#[derive(Clone)]
struct Raw {
    http: Client,
    base: String,
    /// A permit for each connection, if they are limited.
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

#[derive(Clone, Copy)]
enum Call {
    Put,
    Get,
}

/// How many connections the raw client uses.
#[derive(Clone, Copy)]
enum Connections {
    PerTask,
    /// As many as kvdb.
    Budget,
}

pub(super) fn calls(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open(64, Options::new())?);
    Ok(vec![
        pair(&fixture, "Consul put, 64 tasks", 64, Call::Put, Connections::PerTask)?,
        pair(&fixture, "Consul put, 64 tasks", 64, Call::Put, Connections::Budget)?,
        pair(&fixture, "Consul get, 64 tasks", 64, Call::Get, Connections::PerTask)?,
        pair(&fixture, "Consul get, 64 tasks", 64, Call::Get, Connections::Budget)?,
        pair(&fixture, "Consul put, 1 task", 1, Call::Put, Connections::PerTask)?,
        pair(&fixture, "Consul get, 1 task", 1, Call::Get, Connections::PerTask)?,
    ])
}

pub(super) fn batch(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open(128, Options::new().set("batch", true))?);
    Ok(vec![
        pair(&fixture, "Consul put with `batch=true`, 128 tasks", 128, Call::Put, Connections::PerTask)?,
        pair(&fixture, "Consul get with `batch=true`, 128 tasks", 128, Call::Get, Connections::PerTask)?,
        pair(&fixture, "Consul put with `batch=true`, 1 task", 1, Call::Put, Connections::PerTask)?,
        pair(&fixture, "Consul get with `batch=true`, 1 task", 1, Call::Get, Connections::PerTask)?,
    ])
}

fn pair(
    fixture: &Arc<Fixture>,
    what: &'static str,
    tasks: usize,
    call: Call,
    connections: Connections,
) -> Result<Pair, Failure> {
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    let (against, connections) = match connections {
        Connections::PerTask => ("raw HTTP, a connection for each task", None),
        Connections::Budget => ("raw HTTP, 12 connections like kvdb", Some(Arc::new(Semaphore::new(BUDGET)))),
    };
    let idle = if connections.is_some() { BUDGET } else { usize::MAX };
    let http = Client::builder().no_proxy().http1_only().tcp_nodelay(true).pool_max_idle_per_host(idle).build()?;
    let client = Raw { http, base: fixture.base.clone(), connections };
    Ok(Pair {
        what,
        against,
        window: WINDOW,
        ours: side(move |window| {
            run_tasks(&ours.runtime, tasks, window, |task, end| our_calls(ours.kv.clone(), task, end, call))
        }),
        raw: side(move |window| {
            run_tasks(&raw.runtime, tasks, window, |task, end| raw_calls(client.clone(), task, end, call))
        }),
    })
}

/// Starts a server and writes every key through kvdb, so that the handle has seen the keys, as a long-running one would
/// have.
fn open(tasks: usize, options: Options) -> Result<Fixture, Failure> {
    // An in-memory server would pretty-print its JSON.
    let setup = ConsulSetup::default().durable();
    // The raw client can have a connection for each task.
    let server = Consul::start(setup.config(serde_json::json!({"limits": {"http_max_conns_per_client": 1000}})))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let endpoints = server.endpoints();
    let base = endpoints.first().ok_or("a server without an endpoint")?.clone();
    let kv = runtime.block_on(async {
        let backend = (kvdb_consul::FACTORY.connect)(endpoints, options).await?;
        let kv = Handle::open("consul", backend, DOMAIN, &Options::new())?;
        let filled = (0..tasks).map(|task| {
            let kv = kv.clone();
            tokio::spawn(async move {
                for key in own_keys(task) {
                    kv.put(&key, value()).await?;
                }
                Ok::<_, kvdb_core::Error>(())
            })
        });
        for filled in filled.collect::<Vec<_>>() {
            filled.await??;
        }
        Ok::<_, Failure>(kv)
    })?;
    Ok(Fixture { kv, base, runtime, _server: server })
}

async fn our_calls(kv: Handle, task: usize, end: Instant, call: Call) -> Result<u64, Failure> {
    let (keys, value, mut at, mut operations) = (own_keys(task), value(), 0, 0);
    while Instant::now() < end {
        let key = next(&keys, &mut at);
        match call {
            Call::Get => drop(kv.get(key).await?.ok_or("a key is missing")?),
            Call::Put => drop(kv.put(key, &value).await?),
        }
        operations += 1;
    }
    Ok(operations)
}

async fn raw_calls(raw: Raw, task: usize, end: Instant, call: Call) -> Result<u64, Failure> {
    let keys: Vec<String> = own_keys(task).iter().map(|key| format!("{DOMAIN}/{key}")).collect();
    let (value, mut at, mut operations) = (value(), 0, 0);
    while Instant::now() < end {
        let key = next(&keys, &mut at);
        let _permit = match &raw.connections {
            Some(connections) => Some(connections.acquire().await?),
            None => None,
        };
        match call {
            Call::Get => raw.get(key).await?,
            Call::Put => raw.put(key, &value).await?,
        }
        operations += 1;
    }
    Ok(operations)
}

impl Raw {
    async fn get(&self, key: &str) -> Result<(), Failure> {
        let reply = self.http.get(format!("{}/v1/kv/{key}?consistent", self.base)).send().await?;
        let items: Vec<Item> = serde_json::from_slice(&reply.error_for_status()?.bytes().await?)?;
        let item = items.into_iter().next().ok_or("a key is missing")?;
        std::hint::black_box(STANDARD.decode(item.value.unwrap_or_default())?);
        Ok(())
    }

    /// Does the same as a put of kvdb: fails if a session holds the key, and sets flags that identify the write.
    async fn put(&self, key: &str, value: &[u8]) -> Result<(), Failure> {
        let free = Op { verb: "check-session", key, session: Some(""), value: None, flags: None };
        let (value, flags) = (Some(STANDARD.encode(value)), Some(rand::random()));
        let set = Op { verb: "set", key, session: None, value, flags };
        let body = serde_json::to_vec(&[Step { kv: free }, Step { kv: set }])?;
        let reply = self.http.put(format!("{}/v1/txn", self.base)).body(body).send().await?;
        let reply: Reply = serde_json::from_slice(&reply.error_for_status()?.bytes().await?)?;
        let index = reply.results.iter().map(|result| result.kv.modify_index).max();
        index.map(|_| ()).ok_or_else(|| "nothing was written".into())
    }
}
