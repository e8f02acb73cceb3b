//! ZooKeeper, compared with the same requests by `zookeeper-client`.

use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::{Handle, Options};
use kvdb_servers::{ZooKeeper, ZooKeeperSetup};
use tokio::sync::Semaphore;
use zookeeper::{Acls, CreateMode, MultiReadResult};

use super::calls::{Client, Comparison, Host, Verb};
use super::keys::DOMAIN;
use super::{Failure, Setup};
use crate::pairs::Pair;

/// The number of generation nodes, the same number that kvdb uses to distinguish a key's incarnations.
const GENERATIONS: usize = 64;
/// How many commits a kvdb session can have in flight.
const BUDGET: usize = 64;

/// A program without kvdb.
#[derive(Clone)]
struct Raw {
    client: zookeeper::Client,
    /// A permit for each put in flight.
    permits: Arc<Semaphore>,
    /// The generation node that the last put has checked.
    generation: usize,
}

pub(super) fn get(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    open("ZooKeeper get", "pipelined sync and getData by zookeeper-client")?.shapes(Verb::Get)
}

pub(super) fn put(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let mut puts = open("ZooKeeper put", "the same read and multi by zookeeper-client")?;
    let mut pairs = vec![puts.pair(Verb::Put.by(1))?, puts.pair(Verb::Put.by(16))?, puts.pair(Verb::Put.by(128))?];
    puts.against = "the same, with 64 puts in flight like kvdb";
    for raw in &mut puts.raw {
        raw.permits = Arc::new(Semaphore::new(BUDGET));
    }
    pairs.push(puts.pair(Verb::Put.by(128))?);
    Ok(pairs)
}

/// Starts a server, and creates the nodes that the raw side checks.
fn open(subject: &'static str, against: &'static str) -> Result<Comparison<Raw, ZooKeeper>, Failure> {
    let host = Host::new(ZooKeeper::start(ZooKeeperSetup::default())?)?;
    host.runtime.block_on(async {
        let endpoints = host.server.endpoints();
        let client = zookeeper::Client::connect(endpoints.first().ok_or("a server without an endpoint")?).await?;
        let backend = (kvdb_zookeeper::FACTORY.connect)(endpoints, Options::new()).await?;
        let kv = Handle::open("zookeeper", backend, DOMAIN, &Options::new())?;
        let node = CreateMode::Persistent.with_acls(Acls::anyone_all());
        client.create("/generations", b"", &node).await?;
        for n in 0..GENERATIONS {
            client.create(&generation(n), b"", &node).await?;
        }
        let raw = Raw { client, permits: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)), generation: 0 };
        Ok(Comparison { subject, against, ours: vec![kv], raw: vec![raw], host: Arc::clone(&host) })
    })
}

fn generation(n: usize) -> String {
    format!("/generations/{n}")
}

impl Client for Raw {
    fn path(key: String) -> String {
        format!("/{DOMAIN}/{key}=")
    }

    async fn get(&mut self, node: &str) -> Result<(), Failure> {
        let synced = self.client.sync(node);
        let data = self.client.get_data(node);
        synced.await?;
        std::hint::black_box(data.await?);
        Ok(())
    }

    /// Does the same as a kvdb put: reads the value node and its generation node, then writes if the generation node is
    /// unchanged.
    async fn put(&mut self, node: &str, value: &Bytes) -> Result<(), Failure> {
        let _permit = self.permits.acquire().await?;
        self.generation = (self.generation + 1) % GENERATIONS;
        let generation = generation(self.generation);
        let mut reader = self.client.new_multi_reader();
        reader.add_get_data(&generation)?;
        reader.add_get_data(node)?;
        let found = reader.commit().await?;
        let [MultiReadResult::Data { stat, .. }, MultiReadResult::Data { .. }] = found.as_slice() else {
            return Err("a node is missing".into());
        };
        let mut multi = self.client.new_multi_writer();
        multi.add_check_version(&generation, stat.version)?;
        multi.add_set_data(node, value, None)?;
        multi.commit().await?;
        Ok(())
    }
}
