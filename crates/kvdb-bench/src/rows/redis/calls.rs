//! Gets, puts and uncontended locks.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::KvdbExt as _;
use redis::aio::MultiplexedConnection;
use redis::cmd;
use rslock::LockManager;

use super::fixture::{Fixture, TTL};
use crate::pairs::{Pair, Side, Work, side};
use crate::rows::calls::{Client, Comparison, Verb, WINDOW};
use crate::rows::{Failure, Setup};

/// A program without kvdb.
#[derive(Clone)]
struct Raw {
    connection: MultiplexedConnection,
    locks: LockManager,
}

impl Client for Raw {
    async fn get(&mut self, key: &str) -> Result<(), Failure> {
        let value: Option<Vec<u8>> = cmd("GET").arg(key).query_async(&mut self.connection).await?;
        value.ok_or("a key is missing")?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Bytes) -> Result<(), Failure> {
        Ok(cmd("SET").arg(key).arg(&**value).exec_async(&mut self.connection).await?)
    }

    async fn lock_and_release(&mut self, name: &str) -> Result<(), Failure> {
        self.locks.lock(name.as_bytes(), TTL).await?.release().await;
        Ok(())
    }
}

pub(in crate::rows) fn get(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    shapes(Verb::Get, "Redis get", "plain GET")
}

pub(in crate::rows) fn put(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    shapes(Verb::Put, "Redis put", "plain SET")
}

pub(in crate::rows) fn lock(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    shapes(Verb::Lock, "Redis lock and release", "rslock")
}

fn shapes(verb: Verb, subject: &'static str, against: &'static str) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    let raw = vec![Raw { connection: fixture.raw.clone(), locks: fixture.rslock() }];
    Comparison { subject, against, ours: vec![fixture.kv.clone()], raw, host: Arc::clone(&fixture.host) }.shapes(verb)
}

pub(in crate::rows) fn watchers(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let pair = |tasks, what| -> Result<_, Failure> {
        let against = "the same without watches";
        Ok(Pair { what, against, window: WINDOW, ours: server_time(tasks, 10)?, raw: server_time(tasks, 0)? })
    };
    Ok(vec![
        pair(1, "server's CPU time for a put, 1 task, 10 watching handles")?,
        pair(64, "server's CPU time for a put, 64 tasks, 10 watching handles")?,
    ])
}

/// Returns a side that measures server CPU time per put, on a dedicated server where `handles` handles watch a
/// different key.
fn server_time(tasks: usize, handles: usize) -> Result<Box<dyn Side>, Failure> {
    let fixture = Fixture::open()?;
    let mut watching = Vec::new();
    for _ in 0..handles {
        let kv = fixture.handle()?;
        watching.push((fixture.host.runtime.block_on(kv.watch_key("flag").into_future())?, kv));
    }
    let mut puts = fixture.host.side(slice::from_ref(&fixture.kv), Verb::Put.by(tasks))?;
    Ok(side(move |window| {
        let _kept_open = &watching;
        let before = fixture.server_cpu()?;
        let operations = puts.run(window)?.operations();
        let used = fixture.server_cpu()?.saturating_sub(before);
        Ok(Work::Latency(operations, used.div_f64(operations.max(1) as f64)))
    }))
}
