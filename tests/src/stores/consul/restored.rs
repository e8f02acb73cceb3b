//! Tests clients after an operator restores a snapshot, which moves Consul's index backwards.

use std::sync::Arc;
use std::time::Duration;

use kvdb::OnGap;
use kvdb::prelude::*;
use kvdb_servers::ConsulSetup;
use libtest_mimic::Failed;

use super::faults::servers_of;
use crate::faults::cluster::{blocking, opener};
use crate::faults::scenarios::Start;
use crate::faults::watch::Delivered;
use crate::runtime;

/// How long anything here may take that must come.
const COMES: Duration = Duration::from_secs(60);

/// Restores a snapshot under two watches and a lock.
pub(crate) fn gone_back(name: &str, _start: Start, _seed: u64) -> Result<(), Failed> {
    let cluster = Arc::new(servers_of(ConsulSetup::default().durable())?);
    runtime().block_on(async {
        let open = opener(&cluster, cluster.endpoints());
        let kv = open("restored").await?;
        for (key, value) in [("kept", "1"), ("changed", "1"), ("deleted", "1")] {
            kv.put(&format!("d/{key}"), value).await?;
        }
        let then = kv.list("d").await?;
        let snapshot = blocking(&cluster, |cluster| cluster.snapshot()).await?;
        let mut delivered = Delivered::default();
        let mut resynced = kv.watch_tree("d").current().previous().on_gap(OnGap::Resync).await?;
        // The second watch has another handle, and so its own feed. The third shares the feed of the first.
        let other = open("restored").await?;
        let mut fails = [
            other.watch_tree("d").on_gap(OnGap::Fail).await?,
            kv.watch_tree("d").previous().on_gap(OnGap::Fail).await?,
        ];
        kv.put("d/made", "2").await?;
        kv.put("d/changed", "2").await?;
        kv.delete("d/deleted").await?;
        // These writes raise the index, so that the restored store is behind the last delivered change.
        for n in 0..20 {
            kv.put("d/changed", n.to_string()).await?;
        }
        let lock = kv.lock("job").wait(COMES).await?;
        delivered.reach(&mut resynced, &kv.list("d").await?).await?;

        blocking(&cluster, move |cluster| cluster.restore(&snapshot)).await?;
        delivered.reach(&mut resynced, &then).await?;
        let event = tokio::time::timeout(COMES, resynced.next()).await?.ok_or("the watch ended")??;
        let Event::Resynced { revision, complete: false } = event else {
            return Err(format!("after the differences {event:?} is reported").into());
        };
        for watch in &mut fails {
            let error = loop {
                match tokio::time::timeout(COMES, watch.next()).await? {
                    Some(Ok(_)) => {}
                    Some(Err(error)) => break error,
                    None => return Err("a watch that may not resync ended without an error".into()),
                }
            };
            if !matches!(error.kind(), ErrorKind::Compacted { .. }) || !error.to_string().contains("on_gap(Resync)") {
                return Err(format!("a watch that may not resync ends with {error:?}").into());
            }
        }
        // It shares the feed that has seen the later revisions.
        let mut late = kv.watch_tree("d").previous().await?;
        // Its session is not in the snapshot.
        let lost = tokio::time::timeout(COMES, lock.lost()).await.map_err(|_| "the lock's loss is not reported")?;
        let next = kv.lock("job").wait(COMES).await?;
        match kv.put("d/fenced", "stale").fenced_by(&lock).await {
            Err(error) if *error.kind() == ErrorKind::LockLost => {}
            other => return Err(format!("a fence from before the restore returns {other:?}").into()),
        }
        next.release().await?;
        // What follows is reported as ever.
        kv.put("d/after", "3").await?;
        let first = loop {
            match tokio::time::timeout(COMES, late.next()).await?.ok_or("the late watch ended")?? {
                Event::Progress(_) => {}
                event => break event,
            }
        };
        if first.pair().is_none_or(|pair| pair.key != "d/after") {
            return Err(format!("a watch that began after the restore delivers {first:?}").into());
        }
        kv.delete("d/kept").await?;
        delivered.reach(&mut resynced, &kv.list("d").await?).await?;
        println!(
            "faults {name}: a restored snapshot resynced at {revision} to {} keys as listed, with {} deletions by \
             name; 2 watches that may not ended with Compacted; a lock of later reported as {:?}",
            then.len(),
            delivered.deletions,
            lost.kind(),
        );
        Ok(())
    })
}
