//! Tests a process that mirrors from etcd into a file and is repeatedly killed.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb_servers::{Etcd, EtcdSetup};
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::content;
use crate::harness::command::command;

const KEYS: usize = 10_000;
/// The most kills, far more than the test needs.
const KILLS: usize = 100;

/// Returns the JSON documents that a mirror prints until it ends, or is killed after `moment`.
fn run(from: &str, to: &str, moment: Option<Duration>) -> Proof<Vec<Value>> {
    // A mirror that will be killed has a short TTL, so that its lock ends soon. On a busy machine a short TTL may
    // expire during the run, and then unwritten changes are read again.
    let ttl = if moment.is_some() { "500ms" } else { "30s" };
    let mut child = command(&["mirror", from, to, "--once", "--json", "--ttl", ttl])?.stdout(Stdio::piped()).spawn()?;
    let stdout = child.stdout.take().ok_or_else(|| Failure::new("the child has no stdout"))?;
    let mut lines = BufReader::new(stdout).lines();
    let mut delivered: Vec<Value> = Vec::new();
    while delivered.last().is_none_or(|last| last["stage"] == "waiting") {
        match lines.next() {
            Some(line) => delivered.push(serde_json::from_str(&line?)?),
            None => break,
        }
    }
    if let Some(moment) = moment {
        std::thread::sleep(moment);
        child.kill()?;
    }
    for line in lines {
        delivered.push(serde_json::from_str(&line?)?);
    }
    let status = child.wait()?;
    let was_killed = moment.is_some() && status.signal() == Some(9);
    ensure!(status.success() || was_killed, "the child ended with {status} after {delivered:?}");
    Ok(delivered)
}

pub(super) async fn rounds() -> Proof {
    tokio::task::spawn_blocking(kills).await?
}

fn kills() -> Proof {
    let runtime = crate::runtime();
    let etcd = Etcd::start(EtcdSetup::default())?;
    let from = format!("{}/app", etcd.uri().trim_end_matches('/'));
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("copy.redb");
    let to = format!("redb:{}", file.display());
    let source = runtime.block_on(async {
        let kv = crate::connect(&from).await?;
        let pairs: Vec<KvPair> = (0..KEYS).map(|n| KvPair::new(format!("k{n:05}"), format!("value {n}"))).collect();
        kv.import(&pairs).await?;
        Ok::<_, Failure>(kv)
    })?;
    let copied = || {
        runtime.block_on(async {
            let kv = crate::connect(&to).await?;
            let count = kv.count("").await?;
            kv.close().await?;
            Ok::<_, Failure>(usize::try_from(count)?)
        })
    };
    let (mut there, mut resumed) = (0, 0);
    // How long a run may take before it is killed. This adapts to the speed of the machine.
    let mut rng = StdRng::seed_from_u64(crate::seed());
    let mut longest = Duration::from_millis(50);
    for kill in 1.. {
        ensure!(kill < KILLS, "after {KILLS} kills {there} keys are there");
        if there == KEYS {
            // The last kill came too late, so the test starts again.
            std::fs::remove_file(&file)?;
            there = 0;
            longest /= 2;
        }
        let moment = longest.mul_f64(rng.random_range(0.0..1.0));
        let delivered = run(&from, &to, Some(moment))?;
        let now = copied()?;
        eprintln!("kill {kill}: {now} of {KEYS} keys are there");
        ensure!(now >= there, "{now} keys after {there}: something was lost");
        if there > 0 {
            let reason = delivered.iter().find_map(|delivered| delivered["reason"].as_str()).unwrap_or_default();
            ensure!(reason.contains("an interrupted copy"), "{delivered:?}");
            resumed += 1;
        }
        if now == there {
            // The kill came too early.
            longest = (longest * 5 / 4).min(Duration::from_secs(5));
        }
        there = now;
        if resumed >= 3 && there > 0 && there < KEYS {
            break;
        }
    }
    // Two keys change while no mirror runs.
    let rest = KEYS - there;
    runtime.block_on(async {
        source.put("k00001", "changed").await?;
        source.delete("k09999").await
    })?;
    let delivered = run(&from, &to, None)?;
    let read = delivered.last().and_then(|last| last["read"].as_u64()).map(usize::try_from);
    let read = read.ok_or_else(|| Failure::new("it reported nothing"))??;
    eprintln!("{resumed} copies went on; the last run read {read} of {KEYS} keys");
    // Both changed keys are read.
    ensure!(read >= rest && read <= rest + 2, "{read} keys were read with {there} there");
    let read_again = run(&from, &to, None)?;
    ensure_eq!(read_again.last().map(|last| last["read"].clone()), Some(Value::from(0)));
    runtime.block_on(async {
        let copy = crate::connect(&to).await?;
        ensure_eq!(content(&copy).await?, content(&source).await?);
        copy.close().await?;
        Ok(())
    })
}
