//! The memory of watches and of history, the cost of watches for a put, and of a change in a directory.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::recipes::watch_prefix;
use kvdb_core::{Handle, KvPair, KvdbExt, Options, Watch};
use kvdb_memory::{MemoryBackend, MemoryConfig};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::keys::{DOMAIN, busy, key, value};
use super::resident::resident;
use super::{Failure, Setup};
use crate::pairs::{Pair, Side, Work, side};

/// Watches that each side adds in a round. They stay open, because the allocator would reuse their memory.
const ADDED: usize = 10_000;
/// Watches that exist during the puts.
const OPEN: usize = 100_000;

pub(super) fn watches(_: &Setup) -> Result<Vec<Pair>, Failure> {
    let window = std::time::Duration::from_millis(200);
    let (runtime, kv) = open()?;
    let mut channels: BTreeMap<String, (watch::Sender<Bytes>, watch::Receiver<Bytes>)> = BTreeMap::new();
    let mut opened: Vec<Watch> = Vec::new();
    let (busy_runtime, busy_store) = open()?;
    let watched = watch_keys(&busy_runtime, &busy_store, 0..OPEN)?;
    Ok(vec![
        Pair {
            what: "memory per watch, each of its own key",
            against: "a watch channel of tokio in a map",
            window,
            ours: side(move |_| {
                let before = resident()?;
                opened.extend(watch_keys(&runtime, &kv, opened.len()..opened.len() + ADDED)?);
                Ok(Work::Memory(ADDED as u64, resident()?.saturating_sub(before)))
            }),
            raw: side(move |_| {
                let before = resident()?;
                channels.extend((channels.len()..channels.len() + ADDED).map(|n| (key(n), watch::channel(value()))));
                Ok(Work::Memory(ADDED as u64, resident()?.saturating_sub(before)))
            }),
        },
        Pair {
            what: "memory put with 100,000 watches of other keys",
            against: "the same put without watches",
            window,
            ours: puts(busy_runtime, busy_store, watched),
            raw: open().map(|(runtime, kv)| puts(runtime, kv, Vec::new()))?,
        },
    ])
}

pub(super) fn overwrites(_: &Setup) -> Result<Vec<Pair>, Failure> {
    const PUTS: u64 = 3_000;
    let large = || Bytes::from(vec![b'v'; 1 << 20]);
    let mut maps: Vec<BTreeMap<String, Bytes>> = Vec::new();
    let mut stores = Vec::new();
    Ok(vec![Pair {
        what: "memory left per put after 3,000 puts of 1 MiB to one key",
        against: "a BTreeMap",
        window: std::time::Duration::from_secs(1),
        ours: side(move |_| {
            let (runtime, kv) = open()?;
            let before = resident()?;
            for _ in 0..PUTS {
                runtime.block_on(kv.put("large", large()).into_future())?;
            }
            stores.push((runtime, kv));
            Ok(Work::Memory(PUTS, resident()?.saturating_sub(before)))
        }),
        raw: side(move |_| {
            let before = resident()?;
            let mut map = BTreeMap::new();
            for _ in 0..PUTS {
                map.insert("large".to_owned(), large());
            }
            maps.push(map);
            Ok(Work::Memory(PUTS, resident()?.saturating_sub(before)))
        }),
    }])
}

pub(super) fn directories(_: &Setup) -> Result<Vec<Pair>, Failure> {
    let pair = |what, against, keeps| {
        let window = std::time::Duration::from_millis(500);
        Ok::<_, Failure>(Pair { what, against, window, ours: changes(10_000, keeps)?, raw: changes(100, keeps)? })
    };
    Ok(vec![
        pair("watch_prefix of 10,000 keys, last state dropped", "the same with 100 keys", false)?,
        pair("watch_prefix of 10,000 keys, last state kept", "the same with 100 keys", true)?,
    ])
}

/// Writes a key of a directory with so many keys, and reads the new state.
fn changes(keys: usize, keeps: bool) -> Result<Box<dyn Side>, Failure> {
    let (runtime, kv) = open()?;
    let decode = |pair: &KvPair| Ok::<_, Infallible>((pair.key.clone(), pair.value.clone()));
    let inside = runtime.enter();
    let mut states = watch_prefix(&kv, "config", decode)?;
    drop(inside);
    runtime.block_on(async {
        for n in 0..keys {
            kv.put(&key(n), value()).await?;
        }
        // States of some of the keys come before that of all.
        while states.next().await.transpose()?.is_some_and(|state| state.tree.len() < keys) {}
        Ok::<_, Failure>(())
    })?;
    let (key, mut last) = (key(keys / 2), None);
    Ok(side(move |window| {
        busy(window, || {
            runtime.block_on(async {
                kv.put(&key, value()).await?;
                last = states.next().await.transpose()?.filter(|_| keeps);
                Ok(())
            })
        })
    }))
}

fn open() -> Result<(Runtime, Handle), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let inside = runtime.enter();
    let kv = Handle::open("mem", Arc::new(MemoryBackend::new(&MemoryConfig::default())), DOMAIN, &Options::new())?;
    drop(inside);
    Ok((runtime, kv))
}

fn watch_keys(runtime: &Runtime, kv: &Handle, keys: std::ops::Range<usize>) -> Result<Vec<Watch>, Failure> {
    runtime.block_on(async {
        let mut watches = Vec::with_capacity(keys.len());
        for n in keys {
            watches.push(kv.watch_key(&key(n)).await?);
        }
        Ok(watches)
    })
}

/// Writes a key without a watch. The runtime also runs the tasks that a put wakes.
fn puts(runtime: Runtime, kv: Handle, watched: Vec<Watch>) -> Box<dyn Side> {
    side(move |window| {
        let value = value();
        std::hint::black_box(&watched);
        busy(window, || Ok(runtime.block_on(async { kv.put("unwatched", &value).await.map(drop) })?))
    })
}
