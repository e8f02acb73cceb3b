//! Tests that calls fail in time when a cluster loses its quorum, and succeed again once it recovers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb::prelude::*;
use libtest_mimic::Failed;

use super::cluster::{blocking, opener};
use super::load::{HANGS, TIMEOUT};
use super::outage::settled;
use super::scenarios::Start;
use crate::runtime;

/// How long the store may take to be there again.
const RECOVERS: Duration = Duration::from_secs(60);

/// Checks that a call without a quorum fails in time, with the right kind of error.
async fn refused<T: std::fmt::Debug>(
    what: &str,
    call: impl IntoFuture<Output = Result<T>>,
) -> Result<Duration, Failed> {
    let asked = Instant::now();
    let reply = call.await;
    let took = asked.elapsed();
    if took > TIMEOUT * HANGS {
        return Err(format!("{what} without a quorum hung for {took:?}").into());
    }
    match reply {
        Err(error) if matches!(error.kind(), ErrorKind::NoQuorum | ErrorKind::Unavailable | ErrorKind::Timeout) => {
            Ok(took)
        }
        other => Err(format!("{what} without a quorum returns {other:?}").into()),
    }
}

/// Kills all members but one, and starts one of them again.
pub(crate) fn lost(name: &str, start: Start, _seed: u64) -> Result<(), Failed> {
    let cluster = Arc::new(start()?);
    runtime().block_on(async {
        let open = opener(&cluster, cluster.endpoints());
        let kv = open("quorum").await?;
        let before = settled(|| kv.put("key", "before")).await?;
        let mut watch = kv.watch_tree("").previous().await?;

        let members = cluster.endpoints().len();
        let leader = blocking(&cluster, |cluster| cluster.leader()).await?;
        let dead: Vec<usize> = (0..members / 2 + 1).map(|n| (leader + n) % members).collect();
        for member in dead.clone() {
            blocking(&cluster, move |cluster| cluster.member(member)?.kill()).await?;
        }
        let took = tokio::try_join!(
            refused("a put", kv.put("key", "between")),
            refused("a create", kv.create("new", "between")),
            refused("a get", kv.get("key")),
            refused("a list", kv.list("")),
            refused("a transaction", kv.txn().when(txn::present("key")).then(txn::put("other", "between"))),
        )?;
        let stale = kv.get("key").stale().await.is_ok_and(|pair| pair.is_some_and(|pair| pair.value == "before"));

        let first = dead[0];
        blocking(&cluster, move |cluster| cluster.member(first)?.launch()).await?;
        let back = Instant::now();
        let after = loop {
            match kv.put("key", "after").await {
                Ok(pair) => break pair,
                Err(error) if back.elapsed() > RECOVERS => return Err(format!("{RECOVERS:?} after: {error:?}").into()),
                Err(_) => {}
            }
        };
        let found = kv.get("key").await?;
        // An earlier put with an unknown outcome may be applied after it.
        let late = |pair: &KvPair| pair.modified_index >= after.modified_index;
        if !found.as_ref().is_some_and(|pair| late(pair) && pair.created_index == before.created_index) {
            return Err(format!("{found:?} is read after {after:?}").into());
        }
        let mut seen = Vec::new();
        let delivered = async {
            while let Some(event) = watch.next().await.transpose()? {
                seen.push(format!("{event:?}"));
                if event.pair().is_some_and(late) {
                    return Ok(());
                }
            }
            Err(Failed::from("the watch ended with the quorum"))
        };
        let delivered = tokio::time::timeout(RECOVERS, delivered).await;
        delivered
            .map_err(|_| format!("the watch did not go on with the quorum to {after:?}, it reported {seen:?}"))??;
        let longest = [took.0, took.1, took.2, took.3, took.4].into_iter().max().unwrap_or_default();
        println!(
            "faults {name} quorum: {} of {members} members dead, 5 of 5 calls refused, the slowest after {longest:.1?} \
             of {TIMEOUT:?}, stale read {}, writes again by themselves {:.1?} after a member",
            dead.len(),
            if stale { "served" } else { "refused" },
            back.elapsed(),
        );
        drop(Arc::clone(&cluster));
        Ok(())
    })
}
