//! Tests `kvdb queue ls`, `retry` and `cancel` alongside a worker, on every store that processes can share.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};
use kvdb_testsuite::help::eventually;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;
use serde_json::Value;
use tokio::sync::Notify;

use crate::harness::command::command;
use crate::harness::run::test;
use crate::stores::network;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns the tests for these stores.
#[must_use]
pub fn tests(stores: &[&'static str]) -> Vec<Trial> {
    let shared = stores.iter().copied().filter(|store| *store == "redb" || network::names().any(|name| name == *store));
    let on_one = |store| {
        test(format!("13.38 the CLI lists, retries and cancels jobs beside a worker [{store}]"), move || run(store))
    };
    shared.map(on_one).collect()
}

/// What a command has printed.
#[derive(Debug)]
struct Ran {
    code: i32,
    lines: Vec<Value>,
}

async fn queue_command(uri: &str, arguments: &[&str]) -> Proof<Ran> {
    let mut command = command(&[&["--store", uri, "--timeout", "1m", "--json", "queue"], arguments].concat())?;
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    let lines =
        String::from_utf8_lossy(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    Ok(Ran { code: output.status.code().unwrap_or(-1), lines })
}

async fn run(store: &'static str) -> Proof {
    let directory = tempfile::tempdir()?;
    let uri = match store {
        "redb" => format!("redb:{}?shared=true", directory.path().join("kvdb.redb").display()),
        _ => network::shared(store)?.uri(),
    };
    let uri = format!("{uri}{}domain=test-{:08x}", if uri.contains('?') { '&' } else { '?' }, rand::random::<u32>());
    let kv = crate::connect(&uri).await?;
    let queue = Queue::new(&kv, "mail").ttl(kv.limits().nearest_ttl(HOUR)).concurrency(4).tries(u32::MAX);
    each_state(&uri, &queue).await?;
    race(&uri, &queue).await?;
    if store == "etcd" {
        idle_worker_in_another_layout(&uri, &kv, &queue).await?;
    }
    ensure_eq!(kv.list("mail").names().await?, Vec::<String>::new());
    Ok(kv.close().await?)
}

/// A worker holds the job until the commands have seen it running, and then fails it.
async fn each_state(uri: &str, queue: &Queue) -> Proof {
    let id = queue.after(HOUR).put("job").await?;
    let may_fail = Notify::new();
    let work = async |_| {
        may_fail.notified().await;
        Err::<(), _>("no mailbox")
    };
    let reaches = async |state: &str| {
        let is_listed = async || Ok(queue_command(uri, &["ls", "mail", "--state", state]).await?.lines.len() == 1);
        eventually(state, is_listed).await
    };
    let code = async |action| Proof::Ok(queue_command(uri, &[action, "mail", &id]).await?.code);
    let mut checked = Ok(());
    let steps = async {
        reaches("scheduled").await?;
        for attempt in [1, 2] {
            ensure_eq!(code("retry").await?, 0);
            reaches("running").await?;
            ensure_eq!([code("retry").await?, code("cancel").await?], [3, 4]);
            may_fail.notify_one();
            reaches("retrying").await?;
            let job = queue_command(uri, &["ls", "mail"]).await?.lines.remove(0);
            ensure!(job["id"] == id && job["attempts"] == attempt && job["reason"] == "no mailbox", "{job}");
        }
        ensure_eq!([code("cancel").await?, code("cancel").await?, code("retry").await?], [0, 3, 3]);
        Ok(())
    };
    queue.clone().backoff(HOUR, HOUR).run_until(async { checked = steps.await }, work).await?;
    checked
}

/// A worker starts and fails the jobs again and again, while the commands retry and cancel them.
async fn race(uri: &str, queue: &Queue) -> Proof {
    let mut ids = Vec::new();
    for _ in 0..6 {
        ids.push(queue.put("job").await?);
    }
    let cancelled = Mutex::new(BTreeSet::new());
    let attempts = Mutex::new(BTreeSet::new());
    let faults = Mutex::new(Vec::new());
    let work = async |job: RunningJob| {
        if cancelled.lock().unwrap().contains(&job.id)
            || !attempts.lock().unwrap().insert((job.id.clone(), job.attempt))
        {
            faults.lock().unwrap().push(job);
        }
        Err::<(), _>("no mailbox")
    };
    let mut checked = Ok(());
    let cancel_all = eventually("every job is cancelled", async || {
        let ids: Vec<&str> = ids.iter().map(String::as_str).collect();
        let retried = queue_command(uri, &[&["retry", "mail"], &ids[..]].concat()).await?;
        let ran = queue_command(uri, &[&["cancel", "mail"], &ids[..]].concat()).await?;
        ensure!([0, 3].contains(&retried.code) && [0, 3, 4].contains(&ran.code), "{retried:?} {ran:?}");
        let mut cancelled = cancelled.lock().unwrap();
        for line in &ran.lines {
            ensure!(cancelled.insert(line["id"].as_str().unwrap().to_owned()), "{line} was cancelled twice");
        }
        Ok(cancelled.len() == ids.len())
    });
    let pause = Duration::from_millis(50);
    queue.clone().backoff(pause, 100 * pause).run_until(async { checked = cancel_all.await }, work).await?;
    let faults = faults.into_inner().unwrap();
    ensure!(faults.is_empty(), "these ran after their cancellation, or twice: {faults:?}");
    checked
}

/// `stats` doubts the name of an empty queue only if that has no worker either.
async fn idle_worker_in_another_layout(uri: &str, kv: &Handle, queue: &Queue) -> Proof {
    let is_doubted = async |name| {
        let mut stats =
            command(&["--store", &format!("{uri}&lock_layout=etcd"), "--timeout", "1m", "queue", "stats", name])?;
        let output = tokio::task::spawn_blocking(move || stats.output()).await??;
        ensure!(output.status.success(), "{output:?}");
        Proof::Ok(String::from_utf8_lossy(&output.stderr).contains("check its name"))
    };
    let check = async {
        eventually("the worker waits", async || Ok(kv.lock_holder("mail/turn").await?.is_some())).await?;
        ensure_eq!([is_doubted("mail").await?, is_doubted("other").await?], [false, true]);
        Proof::Ok(())
    };
    tokio::select! {
        job = queue.next() => ensure!(false, "the queue is not empty: {job:?}"),
        checked = check => checked?,
    }
    Ok(())
}
