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

use super::keys::{DOMAIN, next, value};
use super::tasks::{own_keys, run_tasks};
use super::{Failure, Setup};
use crate::pairs::{Pair, side};

/// Enough for some hundred writes; Consul always syncs them to disk.
const WINDOW: Duration = Duration::from_millis(500);

/// The fields are dropped in this order: clients, runtime, server.
struct Fixture {
    kv: Handle,
    raw: Raw,
    runtime: Runtime,
    _server: Consul,
}

/// A program without kvdb: a pooled HTTP client and the types of the replies.
#[derive(Clone)]
struct Raw {
    http: Client,
    base: String,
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

pub(super) fn calls(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open(64, Options::new())?);
    Ok(vec![pair(&fixture, "Consul put, 64 tasks", 64, false), pair(&fixture, "Consul get, 64 tasks", 64, true)])
}

pub(super) fn batch(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open(128, Options::new().set("batch", true))?);
    Ok(vec![
        pair(&fixture, "Consul put with `batch=true`, 128 tasks", 128, false),
        pair(&fixture, "Consul get with `batch=true`, 128 tasks", 128, true),
        pair(&fixture, "Consul put with `batch=true`, 1 task", 1, false),
        pair(&fixture, "Consul get with `batch=true`, 1 task", 1, true),
    ])
}

fn pair(fixture: &Arc<Fixture>, what: &'static str, tasks: usize, reads: bool) -> Pair {
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    Pair {
        what,
        against: if reads {
            "a `?consistent` query for each over pooled HTTP"
        } else {
            "a transaction for each over pooled HTTP"
        },
        window: WINDOW,
        ours: side(move |window| {
            run_tasks(&ours.runtime, tasks, window, |task, end| our_calls(ours.kv.clone(), task, end, reads))
        }),
        raw: side(move |window| {
            run_tasks(&raw.runtime, tasks, window, |task, end| raw_calls(raw.raw.clone(), task, end, reads))
        }),
    }
}

/// Writes every key with kvdb. The handle then knows the keys, like one that runs for long.
fn open(tasks: usize, options: Options) -> Result<Fixture, Failure> {
    // A server in memory would indent its JSON.
    let setup = ConsulSetup::default().durable();
    // Each side has a connection for each task.
    let server = Consul::start(setup.config(serde_json::json!({"limits": {"http_max_conns_per_client": 1000}})))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let endpoints = server.endpoints();
    let base = endpoints.first().ok_or("a server without an endpoint")?.clone();
    let http = Client::builder().no_proxy().http1_only().tcp_nodelay(true).build()?;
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
    Ok(Fixture { kv, raw: Raw { http, base }, runtime, _server: server })
}

async fn our_calls(kv: Handle, task: usize, end: Instant, reads: bool) -> Result<u64, Failure> {
    let (keys, value, mut at, mut operations) = (own_keys(task), value(), 0, 0);
    while Instant::now() < end {
        let key = next(&keys, &mut at);
        match reads {
            true => drop(kv.get(key).await?.ok_or("a key is missing")?),
            false => drop(kv.put(key, &value).await?),
        }
        operations += 1;
    }
    Ok(operations)
}

async fn raw_calls(raw: Raw, task: usize, end: Instant, reads: bool) -> Result<u64, Failure> {
    let keys: Vec<String> = own_keys(task).iter().map(|key| format!("{DOMAIN}/{key}")).collect();
    let (value, mut at, mut operations) = (value(), 0, 0);
    while Instant::now() < end {
        let key = next(&keys, &mut at);
        match reads {
            true => raw.get(key).await?,
            false => raw.put(key, &value).await?,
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
