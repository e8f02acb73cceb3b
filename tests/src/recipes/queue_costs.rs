//! Tests how many requests and bytes a growing queue and a list with a limit need. `KVDB_TEST_BACKLOG` overrides the
//! backlog size.

#![allow(clippy::print_stdout, reason = "`--nocapture` shows the counts")]

use kvdb::prelude::*;
use kvdb::recipes::{JobState, LockInspector, Queue};
use kvdb_servers::Proxy;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::{Failed, Trial};

use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::network;

/// Returns the tests for these stores.
#[must_use]
pub fn tests(stores: &[&str]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for store in network::names().filter(|store| stores.contains(store)) {
        tests.push(
            metered("queue costs: a job of a long backlog takes under 20 kB", store, long_backlog)
                .tagged(&[Tag::Heavy]),
        );
        tests.push(metered("queue costs: a limited list reads only its values", store, limited_list));
        tests.push(metered(
            "queue costs: a producer does not multiply the bytes of reading a backlog",
            store,
            beside_a_producer,
        ));
    }
    tests
}

/// Two handles on one domain. The bytes of `kv` are counted.
pub(crate) struct Metered {
    kv: Handle,
    direct: Handle,
    proxy: Proxy,
}

impl Metered {
    fn bytes(&self) -> u64 {
        self.proxy.bytes_up() + self.proxy.bytes_down()
    }
}

pub(crate) fn metered(
    name: &str,
    store: &'static str,
    run: impl AsyncFnOnce(Metered) -> Proof + Send + 'static,
) -> Trial {
    let domain = format!("test-{}", name.replace([' ', ':'], "-").get(13..25).unwrap_or_default());
    Trial::test(format!("{name} [{store}]"), move || {
        let server = network::shared(store)?;
        let port = server.member(0)?.port();
        let proxy = Proxy::start(port)?;
        let uri = server.uri();
        let uri = format!("{uri}{}domain={domain}", if uri.contains('?') { '&' } else { '?' });
        // Between its pages, a list on Redis reads the log of the whole store, which would include other tests' writes.
        let uri = if store == "redis" { format!("{uri}&prefix={domain}:") } else { uri };
        let proof = crate::runtime().block_on(async {
            let kv = crate::connect(&uri.replace(&format!(":{port}"), &format!(":{}", proxy.port()))).await?;
            run(Metered { kv, direct: crate::connect(&uri).await?, proxy }).await
        });
        proof.map_err(|failure| Failed::from(failure.to_string()))
    })
}

pub(crate) fn backlog(default: usize) -> usize {
    std::env::var("KVDB_TEST_BACKLOG").ok().and_then(|size| size.parse().ok()).unwrap_or(default)
}

/// Stores jobs with ids of the usual length, many in each request.
pub(crate) async fn fill(kv: &Handle, jobs: usize, bytes: usize) -> Proof {
    let keys: Vec<String> = (0..jobs).map(|id| format!("q/jobs/{id:016x}-00000000")).collect();
    for keys in keys.chunks(25) {
        keys.iter().fold(kv.txn(), |all, key| all.then(txn::put(key, vec![b'x'; bytes]))).await?.or_err()?;
    }
    Ok(())
}

async fn long_backlog(store: Metered) -> Proof {
    let backlog = backlog(500);
    fill(&store.direct, backlog, 200).await?;
    // The ids are read once, and then again for each 64th of the backlog.
    let (queue, before, jobs) = (Queue::new(&store.kv, "q"), store.bytes(), backlog as u64 / 25);
    for _ in 0..jobs {
        queue.next().await?.finish().await?;
    }
    let bytes = (store.bytes() - before) / jobs;
    println!("backlog {backlog}: {bytes} bytes a job");
    ensure!(bytes < 20_000, "{bytes} bytes a job");
    Ok(())
}

/// Returns the bytes of each way to read a backlog.
async fn reading_costs(store: &Metered) -> Proof<Vec<(&'static str, u64)>> {
    let mut costs = Vec::new();
    for name in ["stats", "ls", "locks", "a new worker"] {
        let queue = Queue::new(&store.kv, "q");
        let before = store.bytes();
        match name {
            "stats" => drop(queue.stats().await?),
            "ls" => drop(queue.jobs(JobState::Waiting, 100).await?),
            "locks" => drop(LockInspector::new(&store.kv).other_domains().await?),
            _ => queue.next().await?.finish().await?,
        }
        costs.push((name, store.bytes() - before));
    }
    Ok(costs)
}

async fn beside_a_producer(store: Metered) -> Proof {
    /// Covers a keep-alive or a further connection, which matter only beside the cheapest calls.
    const NOISE: u64 = 16_000;
    fill(&store.direct, backlog(1000), 200).await?;
    reading_costs(&store).await?;
    let queue = Queue::new(&store.direct, "q");
    let producer = tokio::spawn(async move {
        for _ in 0..backlog(1000) / 2 {
            queue.put("job").await.unwrap();
        }
    });
    let busy = reading_costs(&store).await?;
    producer.abort();
    // Measured last, so that the growth of the backlog does not count.
    let quiet = reading_costs(&store).await?;
    for ((name, busy), (_, quiet)) in busy.into_iter().zip(quiet) {
        println!("{name}: {busy} bytes beside a producer and {quiet} without, ratio {:.2}", busy as f64 / quiet as f64);
        ensure!(busy <= quiet * 3 / 2 + NOISE, "{name}: {busy} bytes instead of {quiet}");
    }
    Ok(())
}

async fn limited_list(store: Metered) -> Proof {
    const VALUE: usize = 8000;
    fill(&store.direct, 50, VALUE).await?;
    // A key that lists do not show, before all others.
    let lock = store.direct.lock("held").await?;
    let all = store.direct.list("").await?;
    let content =
        |pairs: &[KvPair]| -> Vec<_> { pairs.iter().map(|pair| (pair.key.clone(), pair.value.clone())).collect() };
    ensure_eq!(content(&store.kv.list("").limit(2).await?), content(&all[..2]));
    let before = store.bytes();
    ensure_eq!(content(&store.kv.list("q").limit(3).await?), content(&all[..3]));
    let bytes = store.bytes() - before;
    println!("3 of 50 values of {VALUE} bytes: {bytes} bytes");
    ensure!(bytes < 6 * VALUE as u64, "{bytes} bytes");
    ensure_eq!(content(&store.kv.list("q").reverse().limit(1).await?), content(&all[49..]));
    Ok(lock.release().await?)
}

pub(crate) async fn failing_jobs(store: Metered) -> Proof {
    let failures = backlog(200);
    fill(&store.direct, failures + 100, 200).await?;
    let queue = Queue::new(&store.kv, "q").ttl(std::time::Duration::from_secs(3600));
    let mut costs = Vec::new();
    for _ in 0..failures / 20 {
        let before = store.bytes();
        for _ in 0..20 {
            queue.next().await?.fail();
        }
        costs.push((store.bytes() - before) / 20);
    }
    println!("bytes a job, for each 20 failures: {costs:?}");
    ensure!(costs.iter().all(|cost| 2 * cost <= 3 * costs[0]), "{costs:?}");
    Ok(())
}
