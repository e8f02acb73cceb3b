//! A key with a TTL expires, neither early nor late.

use std::time::{Duration, Instant};

use kvdb::Capabilities;
use kvdb::prelude::*;
use tokio::time::timeout;

use super::report::{Broken, Checked, Proof, ensure};

/// The TTL to test, unless the store's minimum is longer.
const SHORT_TTL: Duration = Duration::from_millis(500);

/// How late the event may be on a busy machine.
const DELAY: Duration = Duration::from_secs(5);

pub(super) async fn check(kv: &Handle, base: &str) -> Checked {
    let (capabilities, limits) = (kv.capabilities(), kv.limits());
    let key = &format!("{base}/session");
    let how = if capabilities.contains(Capabilities::TTL) {
        "a put with a TTL"
    } else if capabilities.contains(Capabilities::LEASES) {
        "a put with a lease"
    } else {
        return Ok(Proof::Absent(Capabilities::TTL | Capabilities::LEASES));
    };
    let mut ttl = limits.ttl_min.max(SHORT_TTL);
    let mut changes = kv.watch_key(key).await?;
    let (started, written) = loop {
        // Take the time before the write, so that the TTL cannot have started earlier.
        let started = Instant::now();
        match put(kv, key, ttl).await {
            Ok(written) => break (started, written),
            Err(error) => match *error.kind() {
                // etcd reports its shortest TTL only when a request is below it.
                ErrorKind::TtlNotSupported { min, .. } if min > ttl => ttl = min,
                _ => return Err(error.into()),
            },
        }
    };
    let ttl = written.ttl.unwrap_or(ttl);
    let latest = ttl + limits.ttl_slack + DELAY;
    let event = timeout(latest, async {
        loop {
            if let Event::Delete(pair) = changes.next().await.ok_or("the watch ended by itself")?? {
                return Ok::<_, Broken>(if pair.action == KvAction::Expire { "Expire" } else { "Delete" });
            }
        }
    });
    let event = event.await.map_err(|_| format!("a key with a TTL of {ttl:?} still existed after {latest:?}"))??;
    let lived = started.elapsed();
    ensure!(lived >= ttl, "a key with a TTL of {ttl:?} expired after {lived:?}");
    ensure!(kv.get(key).await?.is_none(), "a key still exists after the event about its end");
    Ok(Proof::Held(format!("{how} of {ttl:?} expired after {} ms, with the event {event}", lived.as_millis())))
}

/// Writes a key that expires after `ttl`. On a store without TTLs for single keys, it is attached to a lease.
async fn put(kv: &Handle, key: &str, ttl: Duration) -> kvdb::Result<KvPair> {
    if kv.capabilities().contains(Capabilities::TTL) {
        return kv.put(key, "here").ttl(ttl).await;
    }
    let lease = kv.lease(ttl).await?;
    kv.put(key, "here").lease(&lease.id).await
}
