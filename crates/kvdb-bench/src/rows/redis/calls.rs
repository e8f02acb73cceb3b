//! Puts and gets.

use std::sync::Arc;
use std::time::Instant;

use kvdb_core::{Handle, KvdbExt, Options};
use redis::aio::MultiplexedConnection;
use redis::cmd;

use super::fixture::{Fixture, MANY, SCRIPTS, WINDOW};
use super::recording::{Words, command, record, send};
use crate::pairs::{Pair, Side, Work, side};
use crate::rows::keys::{next, value};
use crate::rows::tasks::own_keys;
use crate::rows::{Failure, Setup};

#[derive(Clone, Copy)]
enum Verb {
    Put,
    Get,
}

impl Verb {
    async fn call(self, kv: &Handle, key: &str, value: &bytes::Bytes) -> Result<(), Failure> {
        match self {
            Self::Put => drop(kv.put(key, value).await?),
            Self::Get => drop(kv.get(key).await?),
        }
        Ok(())
    }
}

pub(in crate::rows) fn calls(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    let mut pairs = Vec::new();
    // The puts come first, and write the keys that the gets read.
    for (verb, tasks, what) in [
        (Verb::Put, 1, "Redis put, 1 task"),
        (Verb::Put, MANY, "Redis put, 64 tasks"),
        (Verb::Get, 1, "Redis get, 1 task"),
        (Verb::Get, MANY, "Redis get, 64 tasks"),
    ] {
        let pair =
            |against, raw| Pair { what, against, window: WINDOW, ours: ours(&fixture, &fixture.kv, verb, tasks), raw };
        let against = match verb {
            Verb::Put => "plain SET",
            Verb::Get => "plain GET",
        };
        pairs.push(pair(SCRIPTS, scripts(&fixture, verb, tasks)?));
        pairs.push(pair(against, fixture.side(tasks, move |on, task, end| plain(on.raw.clone(), verb, task, end))));
    }
    Ok(pairs)
}

pub(in crate::rows) fn batch(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open()?;
    let kv = fixture.handle(Options::new().set("batch", true))?;
    let pair = |verb, what| -> Result<_, Failure> {
        let raw = scripts(&fixture, verb, MANY)?;
        let against = "a script for each call by the redis crate";
        Ok(Pair { what, against, window: WINDOW, ours: ours(&fixture, &kv, verb, MANY), raw })
    };
    Ok(vec![
        pair(Verb::Put, "Redis put with `batch=true`, 64 tasks")?,
        pair(Verb::Get, "Redis get with `batch=true`, 64 tasks")?,
    ])
}

pub(in crate::rows) fn watchers(_: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let pair = |tasks, what| -> Result<_, Failure> {
        let against = "the same without watches";
        Ok(Pair { what, against, window: WINDOW, ours: server_time(tasks, 10)?, raw: server_time(tasks, 0)? })
    };
    Ok(vec![
        pair(1, "server's CPU time for a put, 1 task, 10 watching handles")?,
        pair(MANY, "server's CPU time for a put, 64 tasks, 10 watching handles")?,
    ])
}

/// Returns a side that measures server CPU time per put, on a dedicated server where `handles` handles watch a
/// different key.
fn server_time(tasks: usize, handles: usize) -> Result<Box<dyn Side>, Failure> {
    let fixture = Fixture::open()?;
    let mut watching = Vec::new();
    for _ in 0..handles {
        let kv = fixture.handle(Options::new())?;
        watching.push((fixture.runtime.block_on(kv.watch_key("flag").into_future())?, kv));
    }
    let mut puts = ours(&fixture, &fixture.kv, Verb::Put, tasks);
    Ok(side(move |window| {
        let _kept_open = &watching;
        let before = fixture.server_cpu()?;
        let (Work::Operations(operations) | Work::Latency(operations, _) | Work::Rate(operations, _)) =
            puts.run(window)?;
        let used = fixture.server_cpu()?.saturating_sub(before);
        Ok(Work::Latency(operations, used.div_f64(operations.max(1) as f64)))
    }))
}

fn ours(fixture: &Arc<Fixture>, kv: &Handle, verb: Verb, tasks: usize) -> Box<dyn Side> {
    let kv = kv.clone();
    fixture.side(tasks, move |_, task, end| our_calls(kv.clone(), verb, task, end))
}

async fn our_calls(kv: Handle, verb: Verb, task: usize, end: Instant) -> Result<u64, Failure> {
    let keys = own_keys(task);
    let value = value();
    let mut at = 0;
    let mut operations = 0;
    while Instant::now() < end {
        verb.call(&kv, next(&keys, &mut at), &value).await?;
        operations += 1;
    }
    Ok(operations)
}

/// Returns a side that replays the commands kvdb sent for each task's keys. Fails unless kvdb sent one command per
/// call.
fn scripts(fixture: &Arc<Fixture>, verb: Verb, tasks: usize) -> Result<Box<dyn Side>, Failure> {
    let of_task = |task| {
        let keys = own_keys(task);
        let calls = async {
            for key in &keys {
                verb.call(&fixture.kv, key, &value()).await?;
            }
            Ok(())
        };
        record(fixture, keys.len(), calls).map(Arc::new)
    };
    let recorded = (0..tasks).map(of_task).collect::<Result<Vec<_>, _>>()?;
    Ok(fixture.side(tasks, move |on, task, end| repeat(on.raw.clone(), recorded.get(task).cloned(), end)))
}

async fn repeat(mut raw: MultiplexedConnection, calls: Option<Arc<Vec<Words>>>, end: Instant) -> Result<u64, Failure> {
    let calls = calls.ok_or("no recording")?;
    let mut operations = 0;
    for words in calls.iter().cycle() {
        if Instant::now() >= end {
            break;
        }
        let call = command(words.iter().map(Vec::as_slice));
        send(&mut raw, &call).await?;
        operations += 1;
    }
    Ok(operations)
}

async fn plain(mut raw: MultiplexedConnection, verb: Verb, task: usize, end: Instant) -> Result<u64, Failure> {
    let keys = own_keys(task);
    let value = value();
    let mut at = 0;
    let mut operations = 0;
    while Instant::now() < end {
        let key = next(&keys, &mut at);
        match verb {
            Verb::Put => cmd("SET").arg(key).arg(&*value).exec_async(&mut raw).await?,
            Verb::Get => drop(cmd("GET").arg(key).query_async::<Vec<u8>>(&mut raw).await?),
        }
        operations += 1;
    }
    Ok(operations)
}
