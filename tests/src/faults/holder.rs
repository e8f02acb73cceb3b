//! Tests a lock holder that is partitioned for longer than its TTL, and a lease whose keep-alives stop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb::Capabilities;
use kvdb::prelude::*;
use kvdb_servers::Proxy;
use libtest_mimic::Failed;

use super::cluster::{opener, proxies};
use super::outage::{is_outage, settled};
use super::scenarios::Start;
use crate::runtime;

/// The TTL of the old holder's lock, and of the leased key.
const TTL: Duration = Duration::from_secs(2);
/// How long anything here may take that must come.
const COMES: Duration = Duration::from_secs(60);
const ROUNDS: usize = 3;

/// The present value of a key, which is there.
async fn value_of(kv: &Handle, key: &str) -> Result<String, Failed> {
    let pair = settled(|| kv.get(key)).await?;
    Ok(pair.and_then(|pair| pair.text().map(str::to_owned)).ok_or("the key has no text")?)
}

/// Takes the lock and writes under it; again if a busy machine loses it before that.
async fn hold(kv: &Handle) -> Result<LockGuard> {
    loop {
        let held = async {
            let lock = settled(|| kv.lock("job").id("old").ttl(TTL).wait(COMES)).await?;
            settled(|| kv.put("fenced", "old").fenced_by(&lock)).await?;
            Ok::<_, Error>(lock)
        };
        match held.await {
            Err(error) if *error.kind() == ErrorKind::LockLost => {}
            ended => return ended,
        }
    }
}

/// Cuts the holder off, over and over.
pub(crate) fn cut_off(name: &str, start: Start, _seed: u64) -> Result<(), Failed> {
    let cluster = Arc::new(start()?);
    let (proxies, behind) = proxies(&cluster)?;
    runtime().block_on(async {
        let old = opener(&cluster, behind)("locks").await?;
        let new = opener(&cluster, cluster.endpoints())("locks").await?;
        let (mut unfenced, mut fenced, mut delivered) = (0, 0, Vec::new());
        for round in 0..ROUNDS {
            let lock = hold(&old).await?;
            proxies.iter().for_each(Proxy::stall);
            let cut = Instant::now();
            let (lost, next) = tokio::join!(
                tokio::time::timeout(COMES, lock.lost()),
                new.lock("job").id("new").wait(COMES),
            );
            let (lost, next) = (lost.map_err(|_| "lost() does not fire without a network")?, next?);
            if *lost.kind() != ErrorKind::LockLost || lock.is_held() {
                return Err(format!("round {round}: {lost:?}, held: {}", lock.is_held()).into());
            }
            delivered.push(cut.elapsed());
            if next.fencing_token() <= lock.fencing_token() {
                return Err(format!("token {} after {}", next.fencing_token(), lock.fencing_token()).into());
            }
            for key in ["fenced", "unfenced"] {
                settled(|| new.put(key, "new").fenced_by(&next)).await?;
            }
            proxies.iter().try_for_each(Proxy::heal)?;
            // The old holder wakes up and believes that the lock is its own.
            settled(|| old.put("unfenced", "old")).await?;
            match settled(|| old.put("fenced", "old").fenced_by(&lock)).await {
                Err(error) if *error.kind() == ErrorKind::LockLost => {}
                other => return Err(format!("the old holder's fenced write returns {other:?}").into()),
            }
            unfenced += usize::from(value_of(&new, "unfenced").await? == "old");
            fenced += usize::from(value_of(&new, "fenced").await? == "old");
            settled(|| lock.release()).await?;
            if !next.is_held() {
                return Err("the old holder's release took the lock from the next one".into());
            }
            settled(|| next.release()).await?;
        }
        let gone = lease(&old, &new, &proxies).await?;
        println!(
            "faults {name}, disconnected holders: {ROUNDS} holders cut off past a TTL of {TTL:?}, {ROUNDS} greater tokens, lost() within \
             {:.1?}, {fenced} updates lost with a fence, {unfenced} without; {gone}",
            delivered.into_iter().max().unwrap_or_default(),
        );
        if fenced != 0 || unfenced != ROUNDS {
            return Err(format!("{fenced} updates were lost with a fence, {unfenced} of {ROUNDS} without").into());
        }
        Ok(())
    })
}

/// Puts a key on a lease and keeps that alive past its first end; returns when the last keep-alive was sent.
async fn keep(kv: &Handle, key: &str) -> Result<(Lease, Instant)> {
    let lease = kv.lease(TTL).await?;
    kv.put(key, "here").lease(&lease).await?;
    let began = Instant::now();
    loop {
        let sent = Instant::now();
        let ttl = kv.keep_alive(&lease).await?;
        if began.elapsed() > ttl {
            return Ok((lease, sent));
        }
        tokio::time::sleep(TTL / 4).await;
    }
}

/// The keep-alives of a lease stop: its key goes, not before its time and not long after.
async fn lease(old: &Handle, new: &Handle, proxies: &[Proxy]) -> Result<String, Failed> {
    if !old.capabilities().contains(Capabilities::LEASES) {
        return Ok("no leases".to_owned());
    }
    let began = Instant::now();
    let mut tries = 0;
    let (mut watch, (lease, kept)) = loop {
        // Another key each time: the watch must not report the end of the one before.
        tries += 1;
        let key = format!("leased/{tries}");
        let watch = new.watch_key(&key).await?;
        match keep(old, &key).await {
            // A busy machine was late with a keep-alive.
            Err(error) if *error.kind() == ErrorKind::LeaseNotFound => {}
            Err(error) if is_outage(&error) && began.elapsed() < COMES => {}
            kept => break (watch, kept?),
        }
    };
    proxies.iter().for_each(Proxy::stall);
    let latest = lease.ttl + new.limits().ttl_slack + COMES;
    let gone = async {
        while let Some(event) = watch.next().await.transpose()? {
            if matches!(event, Event::Delete(_) | Event::Expire(_)) {
                return Ok(kept.elapsed());
            }
        }
        Err(Failed::from("the watch of a leased key ended"))
    };
    let gone =
        tokio::time::timeout(latest, gone).await.map_err(|_| format!("the leased key is there after {latest:?}"))??;
    proxies.iter().try_for_each(Proxy::heal)?;
    if gone < lease.ttl {
        return Err(format!("the leased key was gone {gone:?} after a keep-alive of {:?}", lease.ttl).into());
    }
    match settled(|| old.keep_alive(&lease)).await {
        Err(error) if *error.kind() == ErrorKind::LeaseNotFound => {}
        other => return Err(format!("the owner of the ended lease gets {other:?}").into()),
    }
    Ok(format!("a leased key gone {gone:.1?} after its last keep-alive of {:?}", lease.ttl))
}
