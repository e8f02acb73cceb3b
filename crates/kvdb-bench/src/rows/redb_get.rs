//! Reads from the file store, compared with raw redb.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::KvdbExt;
use kvdb_redb::RedbConfig;

use super::keys::{busy, busy_async, next, shuffled};
use super::stores::{Ours, raw_filled, raw_get};
use super::{Failure, Setup};
use crate::pairs::{Pair, side};

const WINDOW: Duration = Duration::from_millis(300);

pub(super) fn get(setup: &Setup) -> Result<Vec<Pair>, Failure> {
    let raw = Arc::new(raw_filled(&setup.dir.join("get-raw.redb"))?);
    let pair = |what, file, config| {
        let (ours, raw) = (Ours::open_with(&setup.dir.join(file), config)?, Arc::clone(&raw));
        ours.fill()?;
        let (keys, mut at) = (shuffled(), 0);
        let (raw_keys, mut raw_at) = (keys.clone(), 0);
        // Warm the caches. Otherwise the share of cold reads would depend on the length of the run.
        for key in &keys {
            ours.runtime.block_on(ours.kv.get(key).into_future())?;
            raw_get(&raw, key)?;
        }
        Ok(Pair {
            what,
            against: "raw begin_read, open_table, get",
            window: WINDOW,
            ours: side(move |window| {
                ours.runtime.block_on(busy_async(window, async || {
                    ours.kv.get(next(&keys, &mut at)).await?.ok_or("a key is missing")?;
                    Ok(())
                }))
            }),
            raw: side(move |window| {
                busy(window, || {
                    if raw_get(&raw, next(&raw_keys, &mut raw_at))? { Ok(()) } else { Err("a key is missing".into()) }
                })
            }),
        })
    };
    let mut uncached = RedbConfig::default();
    uncached.cached_rows = 0;
    [
        pair("redb get of a value that was read before, 1 task", "get-cached.redb", RedbConfig::default()),
        pair("redb get with `cached_rows=0`, 1 task", "get-uncached.redb", uncached),
    ]
    .into_iter()
    .collect()
}
