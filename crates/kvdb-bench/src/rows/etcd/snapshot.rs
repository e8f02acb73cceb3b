//! A snapshot, compared with one range call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::GetOptions;
use kvdb_core::KvdbExt;

use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, side};
use crate::rows::keys::{key, value};
use crate::rows::{Failure, Setup};

/// Enough for some tens of snapshots.
const WINDOW: Duration = Duration::from_millis(500);
const KEYS: usize = 10_000;
/// Keys per transaction; etcd allows 128 operations.
const BATCH: usize = 100;

pub(in crate::rows) fn snapshot(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    fixture.host.runtime.block_on(async {
        for first in (0..KEYS).step_by(BATCH) {
            let puts = (first..first + BATCH).map(|n| kvdb_core::txn::put(key(n), value()));
            puts.fold(fixture.kv.txn(), |txn, put| txn.then(put)).await?.or_err()?;
        }
        Ok::<_, Failure>(())
    })?;
    let (ours, raw) = (Arc::clone(&fixture), fixture);
    Ok(vec![Pair {
        what: "etcd consistent snapshot of 10,000 keys",
        against: "one range call of etcd-client",
        window: WINDOW,
        ours: side(move |window| {
            ours.median(window, || {
                let kv = ours.kv.clone();
                async move {
                    let started = Instant::now();
                    let snapshot = kv.snapshot(&["config"]).await?;
                    let took = started.elapsed();
                    if snapshot.count("").await? == KEYS as u64 {
                        Ok(took)
                    } else {
                        Err("the snapshot is incomplete".into())
                    }
                }
            })
        }),
        raw: side(move |window| {
            raw.median(window, || {
                let mut kv = raw.raw.kv_client();
                async move {
                    let started = Instant::now();
                    let options = GetOptions::new().with_prefix();
                    let found = kv.get(absolute("config/"), Some(options)).await?.take_kvs();
                    let took = started.elapsed();
                    if found.len() == KEYS { Ok(took) } else { Err("the range is incomplete".into()) }
                }
            })
        }),
    }])
}
