//! ZooKeeper, compared with the same requests by `zookeeper-client`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{ZooKeeper, ZooKeeperSetup};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use zookeeper::{Acls, Client, CreateMode, MultiReadResult};

use super::keys::{DOMAIN, next, value};
use super::tasks::{own_keys, run_tasks};
use super::{Failure, Setup};
use crate::pairs::{Pair, side};

const WINDOW: Duration = Duration::from_millis(500);
const TASKS: [usize; 2] = [16, 128];

/// The number of generation nodes, the same number that kvdb uses to distinguish a key's incarnations.
const GENERATIONS: usize = 64;
/// How many commits a kvdb session can have in flight.
const BUDGET: usize = 64;

/// The fields are dropped in this order: clients, runtime, server.
struct Fixture {
    kv: Handle,
    raw: Arc<Client>,
    runtime: Runtime,
    _server: ZooKeeper,
}

pub(super) fn calls(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Arc::new(open()?);
    let pair = |what, against, tasks, in_flight, reads| {
        let permits = Arc::new(Semaphore::new(in_flight));
        let (ours, raw) = (Arc::clone(&fixture), Arc::clone(&fixture));
        Pair {
            what,
            against,
            window: WINDOW,
            ours: side(move |window| {
                run_tasks(&ours.runtime, tasks, window, |task, end| our_calls(ours.kv.clone(), task, end, reads))
            }),
            raw: side(move |window| {
                run_tasks(&raw.runtime, tasks, window, |task, end| {
                    raw_calls(Arc::clone(&raw.raw), Arc::clone(&permits), task, end, reads)
                })
            }),
        }
    };
    let [few, many] = TASKS;
    let (put, get) = ("the same read and multi by zookeeper-client", "pipelined sync and getData by zookeeper-client");
    Ok(vec![
        pair("ZooKeeper put, 1 task", put, 1, 1, false),
        pair("ZooKeeper put, 16 tasks", put, few, few, false),
        pair("ZooKeeper put, 128 tasks", put, many, many, false),
        pair("ZooKeeper put, 128 tasks", "the same, with 64 puts in flight like kvdb", many, BUDGET, false),
        pair("ZooKeeper get, 16 tasks", get, few, few, true),
        pair("ZooKeeper get, 128 tasks", get, many, many, true),
    ])
}

/// Writes every key with kvdb, and creates the nodes that the raw side checks.
fn open() -> Result<Fixture, Failure> {
    let server = ZooKeeper::start(ZooKeeperSetup::default())?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let (kv, raw) = runtime.block_on(async {
        let endpoints = server.endpoints();
        let raw = Client::connect(endpoints.first().ok_or("a server without an endpoint")?).await?;
        let backend = (kvdb_zookeeper::FACTORY.connect)(endpoints, Options::new()).await?;
        let kv = Handle::open("zookeeper", backend, DOMAIN, &Options::new())?;
        for key in (0..TASKS.into_iter().max().unwrap_or_default()).flat_map(own_keys) {
            kv.put(&key, value()).await?;
        }
        let node = CreateMode::Persistent.with_acls(Acls::anyone_all());
        raw.create("/generations", b"", &node).await?;
        for n in 0..GENERATIONS {
            raw.create(&generation(n), b"", &node).await?;
        }
        Ok::<_, Failure>((kv, Arc::new(raw)))
    })?;
    Ok(Fixture { kv, raw, runtime, _server: server })
}

fn generation(n: usize) -> String {
    format!("/generations/{n}")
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

async fn raw_calls(
    client: Arc<Client>,
    permits: Arc<Semaphore>,
    task: usize,
    end: Instant,
    reads: bool,
) -> Result<u64, Failure> {
    let nodes: Vec<String> = own_keys(task).iter().map(|key| format!("/{DOMAIN}/{key}=")).collect();
    let (value, mut at, mut operations) = (value(), 0, 0);
    while Instant::now() < end {
        let (node, _permit) = (next(&nodes, &mut at), permits.acquire().await?);
        match reads {
            true => read(&client, node).await?,
            false => write(&client, node, &generation(at % GENERATIONS), &value).await?,
        }
        operations += 1;
    }
    Ok(operations)
}

async fn read(client: &Client, node: &str) -> Result<(), Failure> {
    let (synced, data) = (client.sync(node), client.get_data(node));
    synced.await?;
    std::hint::black_box(data.await?);
    Ok(())
}

/// Does the same as a kvdb put: reads the value node and its generation node, then writes if the generation node is
/// unchanged.
async fn write(client: &Client, node: &str, generation: &str, value: &[u8]) -> Result<(), Failure> {
    let mut reader = client.new_multi_reader();
    reader.add_get_data(generation)?;
    reader.add_get_data(node)?;
    let found = reader.commit().await?;
    let [MultiReadResult::Data { stat, .. }, MultiReadResult::Data { .. }] = found.as_slice() else {
        return Err("a node is missing".into());
    };
    let mut multi = client.new_multi_writer();
    multi.add_check_version(generation, stat.version)?;
    multi.add_set_data(node, value, None)?;
    multi.commit().await?;
    Ok(())
}
