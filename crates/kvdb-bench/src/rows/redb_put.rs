//! Durable puts, compared with raw transactions and with Go's bbolt.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvdb_core::KvdbExt;
use redb::{Database, Durability};

use super::bolt::Bolt;
use super::keys::{key, value};
use super::stores::{Ours, TABLE, raw};
use super::{Failure, Setup};
use crate::pairs::{Pair, Side, Work, side};

/// Enough for some hundred commits, even on a slow disk.
const WINDOW: Duration = Duration::from_secs(1);
const WRITERS: usize = 64;

pub(super) fn many(setup: &Setup) -> Result<Vec<Pair>, Failure> {
    let ours = Ours::open(&setup.dir.join("many-ours.redb"))?;
    let raw = Arc::new(raw(&setup.dir.join("many-raw.redb"))?);
    Ok(vec![Pair {
        what: "redb durable put, 64 writers",
        against: "64 raw writers, one transaction per put",
        window: WINDOW,
        ours: side(move |window| {
            let end = Instant::now() + window;
            let writers: Vec<_> = (0..WRITERS)
                .map(|writer| {
                    let kv = ours.kv.clone();
                    ours.runtime.spawn(async move {
                        let mut operations = 0;
                        while Instant::now() < end {
                            kv.put(&own_key(writer, operations), value()).await?;
                            operations += 1;
                        }
                        Ok::<_, kvdb_core::Error>(operations)
                    })
                })
                .collect();
            ours.runtime.block_on(async {
                let mut operations = 0;
                for writer in writers {
                    operations += writer.await??;
                }
                Ok(Work::Operations(operations))
            })
        }),
        raw: side(move |window| {
            let end = Instant::now() + window;
            let operations = AtomicU64::new(0);
            std::thread::scope(|scope| {
                let writers: Vec<_> = (0..WRITERS)
                    .map(|writer| {
                        let (raw, operations) = (&raw, &operations);
                        scope.spawn(move || {
                            let mut own = 0;
                            while Instant::now() < end {
                                put(raw, &own_key(writer, own))?;
                                own += 1;
                            }
                            operations.fetch_add(own, Ordering::Relaxed);
                            Ok::<_, Failure>(())
                        })
                    })
                    .collect();
                writers.into_iter().try_for_each(|writer| writer.join().map_err(|_| "a raw writer panicked")?)
            })?;
            Ok(Work::Operations(operations.into_inner()))
        }),
    }])
}

pub(super) fn one(setup: &Setup) -> Result<Vec<Pair>, Failure> {
    let ours = Ours::open(&setup.dir.join("one-ours.redb"))?;
    let raw = raw(&setup.dir.join("one-raw.redb"))?;
    Ok(vec![Pair {
        what: "redb durable put, 1 writer",
        against: "a raw transaction",
        window: WINDOW,
        ours: one_writer(ours),
        raw: side(move |window| {
            let end = Instant::now() + window;
            let mut operations = 0;
            while Instant::now() < end {
                put(&raw, &own_key(0, operations))?;
                operations += 1;
            }
            Ok(Work::Operations(operations))
        }),
    }])
}

pub(super) fn bolt(setup: &Setup) -> Result<Vec<Pair>, Failure> {
    let raw = Box::new(Bolt::start(&setup.dir.join("bolt"))?);
    let ours = one_writer(Ours::open(&setup.dir.join("bolt-ours.redb"))?);
    Ok(vec![Pair { what: "redb durable put, 1 writer", against: "Go's bbolt", window: WINDOW, ours, raw }])
}

fn one_writer(ours: Ours) -> Box<dyn Side> {
    side(move |window| {
        ours.runtime.block_on(async {
            let end = Instant::now() + window;
            let mut operations = 0;
            while Instant::now() < end {
                ours.kv.put(&own_key(0, operations), value()).await?;
                operations += 1;
            }
            Ok(Work::Operations(operations))
        })
    })
}

/// Each writer has its own keys and repeats them, because a store that runs for long mostly overwrites keys.
fn own_key(writer: usize, operation: u64) -> String {
    key(writer * 1_000 + operation as usize % 1_000)
}

/// A raw put that is as durable as one of kvdb.
fn put(raw: &Database, key: &str) -> Result<(), Failure> {
    let mut transaction = raw.begin_write()?;
    transaction.set_durability(Durability::Immediate)?;
    transaction.open_table(TABLE)?.insert(key.as_bytes(), value().as_ref())?;
    transaction.commit()?;
    Ok(())
}
