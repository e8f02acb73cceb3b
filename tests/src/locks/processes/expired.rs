//! Tests a holder that keeps running while it is disconnected from the servers, so that its session or lease expires.

use std::time::{Duration, Instant};

use kvdb::prelude::*;
use kvdb_servers::Proxy;
use kvdb_tests::stores::network;
use libtest_mimic::Failed;
use tokio::task::JoinSet;

use crate::child::COMES;
use crate::runtime;

/// Holders that are disconnected at the same time. Each has its own lock and its own connection.
const HOLDERS: usize = 10;
const TTL: Duration = Duration::from_secs(1);
/// Extra time for a busy machine, added to the limit of contract 8.2.
const MARGIN: Duration = Duration::from_secs(10);
/// How often a holder may try again if it lost the lock too early, because the machine is busy.
const TRIES: usize = 5;

/// Cuts holders off while others wait, and measures how long these wait on.
pub(crate) fn rounds(name: &'static str, _seed: u64) -> Result<(), Failed> {
    let servers = network::start(name)?;
    runtime().block_on(async {
        let kv = kvdb::connect(&servers.uri()).await?;
        let promised = crate::failover(name, &kv, TTL);
        let mut holders = JoinSet::new();
        for n in 0..HOLDERS {
            let (kv, uri, lock) = (kv.clone(), servers.uri(), format!("job{n}"));
            holders.spawn(async move { one(&kv, &uri, &lock, promised + MARGIN).await });
        }
        let mut took = Vec::new();
        while let Some(passed) = holders.join_next().await {
            took.push(passed??);
        }
        kv.close().await?;
        took.sort_unstable();
        let [Some(first), Some(middle), Some(last)] =
            [took.first(), took.get(took.len() / 2), took.last()].map(Option::<&Duration>::copied)
        else {
            return Err("no holder was cut off".into());
        };
        println!(
            "locks {name}: {} holders cut off until a TTL of {TTL:?} was over, each was reported before the next one held, \
             tokens rose, every fence of theirs was refused; the next one held after {first:.2?} min, {middle:.2?} \
             median, {last:.2?} max; promised within {promised:?}, {MARGIN:?} more for a busy machine",
            took.len(),
        );
        Ok(())
    })
}

/// Returns the time from the disconnection until the next one holds the lock.
async fn one(kv: &Handle, uri: &str, name: &str, within: Duration) -> Result<Duration, Failed> {
    let (proxy, near) = proxy(uri)?;
    let cut_off = kvdb::connect(&near).await?;
    let key = format!("out/{name}");
    let mut tries = 0;
    let lock = loop {
        let taken = async {
            let lock = cut_off.lock(name).id("cut off").ttl(TTL).wait(COMES).await?;
            cut_off.put(&key, "held").fenced_by(&lock).await?;
            Ok::<_, Error>(lock)
        };
        match taken.await {
            Ok(lock) => break lock,
            Err(error) if *error.kind() == ErrorKind::LockLost && tries < TRIES => tries += 1,
            Err(error) => return Err(error.into()),
        }
    };
    proxy.stall();
    let cut = Instant::now();
    let next = async {
        // Its TTL is longer, so that it keeps its position on a busy machine.
        let next = kv.lock(name).id("next").wait(within).await?;
        Ok::<_, Failed>((next, cut.elapsed(), lock.is_held()))
    };
    let lost =
        async { tokio::time::timeout(COMES, lock.lost()).await.map_err(|_| Failed::from("a loss is not reported")) };
    let ((next, took, both), lost) = tokio::try_join!(next, lost)?;
    let (before, after) = (lock.fencing_token(), next.fencing_token());
    if both || after <= before || *lost.kind() != ErrorKind::LockLost {
        return Err(format!("{name}: token {after} after {before}, both hold: {both}, {lost:?}").into());
    }
    kv.put(&key, "next").fenced_by(&next).await?;
    proxy.heal()?;
    let healed = Instant::now();
    loop {
        match cut_off.put(&key, "stale").fenced_by(lock.fence()).await {
            Err(error) if *error.kind() == ErrorKind::LockLost => break,
            // The client has to reconnect.
            Err(error) if error.retry() != Retry::Never && healed.elapsed() < COMES => {}
            other => return Err(format!("{name}: the fence of a lost lock returns {other:?}").into()),
        }
    }
    if kv.get(&key).await?.is_none_or(|pair| pair.value != "next") {
        return Err(format!("{name}: a holder wrote after it had lost the lock").into());
    }
    next.release().await?;
    cut_off.close().await?;
    Ok(took)
}

/// A proxy to the server of this URI, and the URI at its near end.
fn proxy(uri: &str) -> Result<(Proxy, String), Failed> {
    let (address, options) = uri.split_once('?').unwrap_or((uri, ""));
    let (before, port) = address.rsplit_once(':').ok_or("the URI has a port")?;
    let proxy = Proxy::start(port.parse()?)?;
    let near = format!("{before}:{}?{options}", proxy.port());
    Ok((proxy, near))
}
