//! Single calls, compared with the same calls of etcd-client. Each task has its own clone of the client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Client, KvClient};
use kvdb_core::{Handle, KvdbExt, Options};

use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, side};
use crate::rows::keys::{next, value};
use crate::rows::tasks::own_keys;
use crate::rows::{Failure, Setup};

/// Enough for thousands of operations, even with one task.
const WINDOW: Duration = Duration::from_millis(500);

pub(in crate::rows) fn put_alone(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    Ok(vec![puts(&fixture, 1, "etcd put, 1 task")])
}

pub(in crate::rows) fn put(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    Ok(vec![puts(&fixture, 16, "etcd put, 16 tasks"), puts(&fixture, 128, "etcd put, 128 tasks")])
}

pub(in crate::rows) fn get(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    fill(&fixture)?;
    Ok(vec![
        gets(&fixture, 16, "etcd linearizable get, 16 tasks"),
        gets(&fixture, 128, "etcd linearizable get, 128 tasks"),
    ])
}

pub(in crate::rows) fn batch(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open_with(setup, Options::new().set("batch", true))?;
    fill(&fixture)?;
    Ok(vec![
        puts(&fixture, 128, "etcd put with `batch=true`, 128 tasks"),
        gets(&fixture, 128, "etcd get with `batch=true`, 128 tasks"),
        puts(&fixture, 1, "etcd put with `batch=true`, 1 task"),
        gets(&fixture, 1, "etcd get with `batch=true`, 1 task"),
    ])
}

fn fill(fixture: &Fixture) -> Result<(), Failure> {
    fixture.runtime.block_on(async {
        let mut raw = fixture.raw.kv_client();
        for key in (0..128).flat_map(own_keys) {
            raw.put(absolute(&key), value(), None).await?;
        }
        Ok(())
    })
}

fn puts(fixture: &Arc<Fixture>, tasks: usize, what: &'static str) -> Pair {
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    Pair {
        what,
        against: "put by etcd-client",
        window: WINDOW,
        ours: side(move |window| ours.run_tasks(tasks, window, |task, end| our_puts(ours.kv.clone(), task, end))),
        raw: side(move |window| raw.run_tasks(tasks, window, |task, end| raw_puts(kv(&raw.raw), task, end))),
    }
}

fn gets(fixture: &Arc<Fixture>, tasks: usize, what: &'static str) -> Pair {
    let (ours, raw) = (Arc::clone(fixture), Arc::clone(fixture));
    Pair {
        what,
        against: "get by etcd-client",
        window: WINDOW,
        ours: side(move |window| ours.run_tasks(tasks, window, |task, end| our_gets(ours.kv.clone(), task, end))),
        raw: side(move |window| raw.run_tasks(tasks, window, |task, end| raw_gets(kv(&raw.raw), task, end))),
    }
}

fn kv(client: &Client) -> KvClient {
    client.kv_client()
}

pub(super) async fn our_puts(kv: Handle, task: usize, end: Instant) -> Result<u64, Failure> {
    let (keys, value, mut at, mut operations) = (own_keys(task), value(), 0, 0);
    while Instant::now() < end {
        kv.put(next(&keys, &mut at), &value).await?;
        operations += 1;
    }
    Ok(operations)
}

async fn raw_puts(mut kv: KvClient, task: usize, end: Instant) -> Result<u64, Failure> {
    let keys: Vec<String> = own_keys(task).iter().map(|key| absolute(key)).collect();
    let (value, mut at, mut operations) = (value(), 0, 0);
    while Instant::now() < end {
        kv.put(next(&keys, &mut at), value.as_ref(), None).await?;
        operations += 1;
    }
    Ok(operations)
}

pub(super) async fn our_gets(kv: Handle, task: usize, end: Instant) -> Result<u64, Failure> {
    let (keys, mut at, mut operations) = (own_keys(task), 0, 0);
    while Instant::now() < end {
        kv.get(next(&keys, &mut at)).await?.ok_or("a key is missing")?;
        operations += 1;
    }
    Ok(operations)
}

async fn raw_gets(mut kv: KvClient, task: usize, end: Instant) -> Result<u64, Failure> {
    let keys: Vec<String> = own_keys(task).iter().map(|key| absolute(key)).collect();
    let (mut at, mut operations) = (0, 0);
    while Instant::now() < end {
        let mut found = kv.get(next(&keys, &mut at), None).await?.take_kvs();
        found.pop().ok_or("a key is missing")?;
        operations += 1;
    }
    Ok(operations)
}
