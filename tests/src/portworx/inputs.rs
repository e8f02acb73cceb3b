//! Tests combinations of the flags, indexes and prefixes that the portworx/kvdb API accepts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kvdb::Capabilities;
use kvdb::portworx::*;
use kvdb_testsuite::help::eventually;
use kvdb_testsuite::{Proof, ensure, ensure_eq};

use super::Fixture;

/// Tries every set of flags with a pair of which each part is current or not.
pub(super) async fn flags(fixture: Fixture) -> Proof {
    let kv = fixture.open(Options::new()).await?;
    let has_ttl = kv.capabilities().contains(Capabilities::TTL);
    let mut stored = kv.put("key", "old", 0).await?;
    for flags in (0..16).map(KVFlags::from_bits_retain) {
        for wrong in [None, Some(KVCreatedIndex), Some(KVModifiedIndex)] {
            for previous in [None, Some("old"), Some("other")] {
                for deletes in [false, true] {
                    let mut pair = stored.clone();
                    if wrong == Some(KVCreatedIndex) {
                        pair.created_index = pair.created_index.next();
                    } else if wrong == Some(KVModifiedIndex) {
                        pair.modified_index = pair.modified_index.next();
                    }
                    pair.ttl = has_ttl.then(|| kv.limits().nearest_ttl(Duration::from_secs(120)));
                    let has_flag = !(flags - KVTTL).is_empty();
                    let indexes_match = wrong.is_none_or(|wrong| !flags.contains(wrong));
                    let expected = match (deletes, has_flag) {
                        (true, true) => indexes_match,
                        (false, true) => indexes_match && previous != Some("other"),
                        (_, false) => previous == Some("old"),
                    };
                    let result = if deletes {
                        pair.value = previous.unwrap_or_default().into();
                        kv.compare_and_delete(&pair, flags).await
                    } else {
                        kv.compare_and_set(&pair, flags, previous.map(str::as_bytes)).await
                    };
                    let what = format!("{flags:?}, wrong: {wrong:?}, previous: {previous:?}, deletes: {deletes}");
                    ensure_eq!(result.is_ok(), expected, "{what}: {result:?}");
                    match result {
                        Ok(_) if deletes => stored = kv.create("key", "old", 0).await?,
                        Ok(written) => {
                            ensure_eq!(written.ttl.is_some(), has_ttl && flags.contains(KVTTL), "{what}");
                            stored = written;
                        }
                        Err(_) => {}
                    }
                }
            }
        }
    }
    ensure_eq!(kv.get("key").await?.modified_index, stored.modified_index, "a rejected call has written");
    kv.close().await?;
    Ok(())
}

pub(super) async fn actions_after_an_index(fixture: Fixture) -> Proof {
    let kv = fixture.open(Options::new()).await?;
    kv.put("v/same", "1", 0).await?;
    let index = kv.put("v/changed", "1", 0).await?.modified_index;
    kv.put("v/changed", "2", 0).await?;
    kv.put("v/new", "1", 0).await?;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let watch = kv.watch_tree("v", index, Arc::clone(&seen), |_, seen, change| {
        seen.lock().unwrap().push(change.map(|pair| (pair.key, pair.action))?);
        Ok(())
    });
    let watch = watch.await?;
    eventually("both changes arrive", async || Ok(seen.lock().unwrap().len() == 2)).await?;
    watch.cancel();
    ensure_eq!(*seen.lock().unwrap(), [("v/changed".to_owned(), KVSet), ("v/new".to_owned(), KVCreate)]);
    kv.close().await?;
    Ok(())
}

fn replayed(collector: &UpdatesCollector, prefix: &str) -> Result<Vec<String>> {
    let mut keys = Vec::new();
    let watch_cb: WatchCB<'_, ()> = Box::new(|_, (), pair| {
        keys.push(pair?.key);
        Ok(())
    });
    collector.replay_updates(&mut [ReplayCb { prefix: prefix.into(), wait_index: 0.into(), opaque: (), watch_cb }])?;
    Ok(keys)
}

pub(super) async fn collected_keys(fixture: Fixture) -> Proof {
    let kv = fixture.open(Options::new().set("trim_slashes", true)).await?;
    let index = kv.put("v/old", "1", 0).await?.modified_index;
    // A store without history must not take the change of a neighbour for a gap.
    kv.put("v-neighbour", "1", 0).await?;
    let collector = new_updates_collector(&kv, "v", index).await?;
    for key in ["v-neighbour", "v", "v/a/1"] {
        kv.put(key, "2", 0).await?;
    }
    eventually("the updates are collected", async || Ok(replayed(&collector, "")?.contains(&"v/a/1".into()))).await?;
    ensure_eq!(replayed(&collector, "")?, ["v", "v/a/1"]);
    ensure_eq!(replayed(&collector, "/v//a/")?, ["v/a/1"]);

    let late = new_updates_collector(&kv, "v", index).await?;
    let has_history = kv.capabilities().contains(Capabilities::WATCH_RESUME);
    eventually("the history is collected, or reported as missing", async || match replayed(&late, "") {
        Ok(keys) => Ok(has_history && keys == ["v", "v/a/1"]),
        Err(error) => Ok(!has_history && error == ErrWatchRevisionCompacted),
    })
    .await?;
    kv.close().await?;
    Ok(())
}

pub(super) async fn snap_put(fixture: Fixture) -> Proof {
    let kv = fixture.open(Options::new()).await?;
    let (snapshot, _) = kv.snapshot(&[], true).await?;
    for key in ["/v/1", "v//2", "v/3/"] {
        snapshot.snap_put(&KvPair::new(key, "1"))?;
        ensure!(snapshot.get(key).await.is_ok(), "{key} is missing");
    }
    kv.close().await?;
    Ok(())
}
