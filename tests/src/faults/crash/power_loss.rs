//! Tests simulated power loss, which drops, tears and reorders unsynced writes, including during recovery from the
//! previous one.

use std::sync::{Arc, Mutex};

use kvdb::prelude::*;
use kvdb_redb::{RedbBackend, RedbConfig, SystemClock};
use kvdb_tests::runtime;
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use crate::disk::Disk;
use crate::history;
use crate::kill::report;
use crate::model::Model;
use crate::progress::Note;
use crate::work::{self, Sink, Store, wall};

/// Files of each sector size.
const FILES: u64 = 12;
/// Cuts of one file: each recovers from the one before.
const CUTS_A_FILE: u64 = 8;
const WRITERS: u32 = 8;

/// Opens the store on a disk.
pub(crate) async fn open(disk: &Disk) -> Result<Store> {
    let config: RedbConfig = Options::new().set("history_revisions", 0).backend_config()?;
    Store::over(Arc::new(RedbBackend::open_with(disk.clone(), config, Arc::new(SystemClock::default())).await?))
}

/// Writes until the disk fails; returns what the writers reported and the errors they ended with.
pub(crate) async fn work_until_failure(store: &Store, first: u64) -> (Vec<Note>, Vec<Error>) {
    let notes = Arc::new(Mutex::new(Vec::new()));
    let sink: Sink = {
        let notes = Arc::clone(&notes);
        Arc::new(move |note| notes.lock().unwrap().push(note))
    };
    let follower = tokio::spawn(history::follow(store.clone(), Arc::clone(&sink)));
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(work::write(store.clone(), writer, first + u64::from(writer), Arc::clone(&sink)));
    }
    let errors = writers.join_all().await;
    follower.abort();
    let _ = follower.await;
    let notes = std::mem::take(&mut *notes.lock().unwrap());
    (notes, errors)
}

/// Cuts the power over and over and compares each time.
pub(crate) fn rounds(seed: u64, sector: u64) -> Result<(), Failed> {
    let mut rng = StdRng::seed_from_u64(seed ^ sector);
    let (mut acks, mut steps, mut whole, mut cuts, mut in_recovery, mut unborn) = (0, 0, 0, 0, 0, 0);
    let mut losses = Vec::new();
    let files = if kvdb_tests::is_soak() { FILES } else { FILES / 4 };
    for file in 0..files {
        let mut model = Model::default();
        let mut image = Vec::new();
        for cut in 0..CUTS_A_FILE {
            let disk = Disk::with(image);
            // Small numbers fall into creation and recovery, larger ones into the writers' commits, and the largest into
            // those of a file whose journal has been full.
            let range = match rng.random_range(0..4) {
                // Each run has these two, whatever the seed and the timing of the writers.
                _ if file == 0 && cut == 0 => 2_000..=3_000,
                _ if file == 0 && cut == 1 => 1..=1,
                0 => 1..=20,
                1 => 400..=3_000,
                _ => 20..=400,
            };
            disk.cut_after(rng.random_range(range));
            let notes = run_until_dark(&disk, cut)?;
            cuts += 1;
            in_recovery += u64::from(notes.is_none());
            model.absorb(notes.unwrap_or_default());
            image = disk.after_power_loss(&mut rng, sector);

            let recovered = Disk::with(image.clone());
            let opening = wall();
            let left = runtime().block_on(async {
                let store = match open(&recovered).await {
                    Ok(store) => store,
                    // A file that was cut while it was made may be refused, as long as it says so.
                    Err(error) if *error.kind() == ErrorKind::Corrupt && model.acks == 0 => return Ok(None),
                    Err(error) => return Err(error),
                };
                let left = model.verify(&store, opening).await?;
                model.verify_history(&history::all(&store).await?);
                store.kv.close().await?;
                Ok(Some(left))
            });
            let left = left.map_err(|error| format!("after cut {cuts}: {error:?}"))?;
            let Some(left) = left else {
                unborn += 1;
                image = Vec::new();
                continue;
            };
            steps += left.steps;
            whole += left.whole;
            // Every other time the next round recovers from the torn image again.
            if cut % 2 == 0 {
                image = recovered.live();
            }
        }
        acks += model.acks;
        losses.append(&mut model.losses);
    }
    println!(
        "power loss at {sector} B: {cuts} cuts ({in_recovery} while opening, {unborn} of a file without a write), {acks} \
         acknowledged steps, {steps} in flight, of which {whole} were applied completely; {} losses",
        losses.len()
    );
    report(&losses)?;
    if acks < 200 || in_recovery == 0 {
        return Err(format!("{acks} acknowledgements and {in_recovery} cuts while opening prove too little").into());
    }
    Ok(())
}

/// Cuts the power at every sync while the journal is created, used, started over and removed. Random cuts seldom hit the few
/// operations in which that happens.
pub(crate) fn at_every_sync(seed: u64) -> Result<(), Failed> {
    let mut rng = StdRng::seed_from_u64(seed);
    // The sizes of values: 300 KiB do not fit into a record, and 2 MiB make the file grow. `None` closes the store.
    let steps = [vec![10; 24], vec![300 << 10], vec![10; 18], vec![300 << 10, 10, 2 << 20]].concat();
    runtime().block_on(async {
        let disk = Disk::with(Vec::new());
        let store = open(&disk).await?;
        let mut acknowledged = store.kv.put("key", "first").await?.modified_index;
        disk.before_syncs();
        for (step, size) in steps.into_iter().map(Some).chain([None]).enumerate() {
            let before = acknowledged;
            match size {
                Some(size) => acknowledged = store.kv.put("key", vec![1; size]).await?.modified_index,
                None => store.kv.close().await?,
            }
            for copy in disk.before_syncs() {
                for _ in 0..if copy.is_resizing() { 24 } else { 2 } {
                    let torn = Disk::with(copy.after_power_loss(&mut rng, 512));
                    let recovered = open(&torn).await.map_err(|error| format!("step {step}: {error:?}"))?;
                    let found = recovered.kv.get("key").await?.map(|pair| pair.modified_index);
                    if found != Some(before) && found != Some(acknowledged) {
                        return Err(format!("step {step}: found {found:?}, but {before} was acknowledged").into());
                    }
                    recovered.kv.close().await?;
                }
            }
        }
        Ok(())
    })
}

/// Cuts the power at every sync while a compaction shrinks a file that has a journal.
pub(crate) fn while_shrinking(seed: u64) -> Result<(), Failed> {
    let mut rng = StdRng::seed_from_u64(seed);
    runtime().block_on(async {
        let disk = Disk::with(Vec::new());
        let store = open(&disk).await?;
        for number in 0..40 {
            store.kv.put(&format!("old/{number}"), vec![1; 30_000]).await?;
            store.kv.put(&format!("stays/{number}"), vec![2; 1_000]).await?;
        }
        store.kv.delete_tree("old").await?;
        let mut last = Revision::ZERO;
        for _ in 0..20 {
            last = store.kv.put("last", "1").await?.modified_index;
        }
        let (expected, before) = (store.kv.list("").await?, disk.live().len());
        disk.before_syncs();
        store.kv.compact(last).await?;
        let after = disk.live().len();
        if after > before / 2 {
            return Err(format!("the file had {before} bytes, and has {after}").into());
        }
        for (sync, copy) in disk.before_syncs().into_iter().chain([disk]).enumerate() {
            for _ in 0..if copy.is_resizing() { 8 } else { 2 } {
                let torn = Disk::with(copy.after_power_loss(&mut rng, 512));
                let recovered = open(&torn).await.map_err(|error| format!("sync {sync}: {error:?}"))?;
                if recovered.kv.list("").await? != expected {
                    return Err(format!("sync {sync}: the keys have changed").into());
                }
                recovered.kv.close().await?;
            }
        }
        Ok(())
    })
}

/// Opens and writes until the power goes; `None` if it went before the store was open.
fn run_until_dark(disk: &Disk, round: u64) -> Result<Option<Vec<Note>>, Failed> {
    runtime().block_on(async {
        let store = match open(disk).await {
            Ok(store) => store,
            Err(_) if disk.is_dark() => return Ok(None),
            Err(error) => return Err(Failed::from(error)),
        };
        let (notes, errors) = work_until_failure(&store, (round + 1) * 1_000_000).await;
        if !disk.is_dark() {
            return Err(format!("the writers ended with the power on: {errors:?}").into());
        }
        // Closing on a dead disk may fail; it must end.
        let _ = store.kv.close().await;
        Ok(Some(notes))
    })
}
