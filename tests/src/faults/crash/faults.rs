//! Tests that a failed write or fsync poisons the store, which then acknowledges nothing until it is reopened.

use std::future::pending;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, Queue, Shards};
use kvdb_tests::runtime;
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Semaphore;

use crate::disk::{Disk, Kind, On, SECTOR};
use crate::history;
use crate::kill::report;
use crate::model::Model;
use crate::power_loss::{open, work_until_failure};
use crate::work::{Store, wall};

/// Rounds of each kind of fault.
const ROUNDS: u64 = 12;

const FAULTS: &[(On, Kind)] = &[
    (On::Write, Kind::Eio),
    (On::Write, Kind::Enospc),
    (On::Write, Kind::Short),
    (On::Sync, Kind::Eio),
    (On::Sync, Kind::Enospc),
];

/// Lets the disk fail once, over and over, and compares each time.
pub(crate) fn rounds(seed: u64) -> Result<(), Failed> {
    let mut rng = StdRng::seed_from_u64(seed ^ 3);
    let (mut acks, mut while_opening) = (0, 0);
    let mut losses = Vec::new();
    let rounds = if kvdb_tests::is_soak() { ROUNDS } else { ROUNDS / 3 };
    for &(on, kind) in FAULTS {
        for round in 0..rounds {
            let mut model = Model::default();
            let disk = Disk::with(Vec::new());
            runtime().block_on(async { open(&disk).await?.kv.close().await })?;
            let created = disk.operations();

            // The first rounds fail while an existing file is opened, the others while it is written.
            let opening_fault = round < 2;
            if opening_fault {
                disk.fail_after(1 + round, on, kind);
            }
            runtime().block_on(async {
                let store = match open(&disk).await {
                    Ok(store) => store,
                    Err(error) => return opened_late(&disk, &error),
                };
                if disk.failed().is_none() {
                    disk.fail_after(rng.random_range(1..=600), on, kind);
                }
                let (notes, errors) = work_until_failure(&store, 1_000_000).await;
                model.absorb(notes);
                if disk.failed().is_none() {
                    return Err(format!("the writers ended before the disk failed: {errors:?}").into());
                }
                poisoned(&store, kind, &errors, &mut losses).await;
                // Closing a poisoned store may fail; it must end.
                let _ = store.kv.close().await;
                Ok::<_, Failed>(())
            })?;
            while_opening += u64::from(opening_fault && model.acks == 0);

            // First the process alone starts again, then the power goes: both must have every acknowledged write.
            let lost_power = disk.after_power_loss(&mut rng, SECTOR);
            for image in [disk.live(), lost_power] {
                let opening = wall();
                let reopened = Disk::with(image);
                let known = &mut model;
                runtime().block_on(async {
                    let store = open(&reopened).await?;
                    known.verify(&store, opening).await?;
                    known.verify_history(&history::all(&store).await?);
                    store.kv.put("after/reopen", "works").await?;
                    store.kv.close().await
                })?;
                // What the live image holds unsynced, a power cut may still take.
                model.forget_unacknowledged();
            }
            acks += model.acks;
            losses.append(&mut model.losses);
            if disk.operations() == created {
                return Err("the disk was not used".into());
            }
        }
    }
    println!(
        "faults of the disk: {} faults ({while_opening} while opening), {acks} acknowledged steps; {} losses",
        FAULTS.len() as u64 * rounds,
        losses.len()
    );
    report(&losses)?;
    if acks < 200 {
        return Err(format!("{acks} acknowledgements prove too little").into());
    }
    Ok(())
}

/// Lets each operation of two commits fail while the file has a journal, because the commits use the two slots of the file's
/// header in turn. Random faults seldom hit that header.
pub(crate) fn at_every_operation() -> Result<(), Failed> {
    runtime().block_on(async {
        let used = Disk::with(Vec::new());
        open(&used).await?.kv.close().await?;
        // When the journal begins, these two files have their last commit in different slots.
        for (file, image) in [("a new file", Vec::new()), ("a used file", used.live())] {
            for &(on, kind) in FAULTS {
                for operation in 1.. {
                    let case = format!("{file}, {kind:?} of a {on:?} at operation {operation}");
                    let disk = Disk::with(image.clone());
                    let Some(acknowledged) = fail_in_two_commits(&disk, operation, on, kind).await? else {
                        assert!(operation > 4, "{case}: two commits have more operations");
                        break;
                    };
                    for image in [disk.live(), disk.with_last_change_only()] {
                        let store = open(&Disk::with(image)).await.map_err(|error| format!("{case}: {error}"))?;
                        let found = store.kv.get("key").await?.map(|pair| pair.modified_index);
                        if found != Some(acknowledged) && found != Some(acknowledged.next()) {
                            return Err(format!("{case}: found {found:?}, but {acknowledged} was acknowledged").into());
                        }
                        store.kv.close().await?;
                    }
                }
            }
        }
        Ok(())
    })
}

/// Lets the disk fail under a holder and a standby of each recipe.
pub(crate) fn ends_recipes() -> Result<(), Failed> {
    runtime().block_on(async {
        let disk = Disk::with(Vec::new());
        let kv = open(&disk).await?.kv;
        let ttl = Duration::from_secs(5);
        let election = Election::new(&kv, "boss").ttl(ttl);
        let once = Once::new(&kv, "report").every(Duration::from_secs(1)).ttl(ttl);
        let queue = Queue::new(&kv, "mail").ttl(ttl);
        let shards = Shards::new(&kv, "ingest", 1).ttl(ttl);
        queue.put("7").await?;
        let running = Semaphore::new(0);
        let work = || {
            running.add_permits(1);
            pending::<Result<()>>()
        };
        let replica = async || {
            <[_; 4]>::from(tokio::join!(
                election.run_until(pending::<()>(), |_| work()),
                once.run_until(pending::<()>(), |_| work()),
                queue.run_until(pending::<()>(), |_| work()),
                shards.run_until(pending::<()>(), |_| work()),
            ))
        };
        let failure = async {
            drop(running.acquire_many(4).await);
            disk.fail_after(1, On::Write, Kind::Eio);
            while kv.put("key", "value").await.is_ok() {}
        };
        let all = async { tokio::join!(replica(), replica(), failure) };
        let (first, second, ()) = tokio::time::timeout(Duration::from_secs(60), all).await?;
        for ended in first.into_iter().chain(second) {
            assert!(ended.as_ref().is_err_and(|error| *error == ErrorKind::Unavailable), "{ended:?}");
        }
        Ok(())
    })
}

/// Writes until the file has a journal, and then twice with a fault. Returns the last acknowledged revision, or `None` if the
/// two commits ended before the fault.
async fn fail_in_two_commits(disk: &Disk, operation: u64, on: On, kind: Kind) -> Result<Option<Revision>> {
    let store = open(disk).await?;
    let mut acknowledged = Revision::ZERO;
    for _ in 0..24 {
        acknowledged = store.kv.put("key", "before").await?.modified_index;
    }
    disk.fail_after(operation, on, kind);
    for _ in 0..2 {
        if let Ok(pair) = store.kv.put("key", "after").await {
            acknowledged = pair.modified_index;
        }
    }
    let has_failed = disk.failed().is_some();
    // Closing a poisoned store may fail; it must end.
    let _ = store.kv.close().await;
    Ok(has_failed.then_some(acknowledged))
}

/// Checks the error of a failed opening: only the fault may be its reason, and a full disk must be reported as such.
fn opened_late(disk: &Disk, error: &Error) -> Result<(), Failed> {
    match disk.failed() {
        Some(fault) if fault.kind == Kind::Enospc && *error.kind() != ErrorKind::StorageFull => {
            Err(format!("no room while opening is {error:?}").into())
        }
        Some(_) => Ok(()),
        None => Err(format!("opening failed on a good disk: {error}").into()),
    }
}

/// After the fault the disk works again, but the store must not: what it holds in memory is not what the disk holds.
async fn poisoned(store: &Store, kind: Kind, errors: &[Error], losses: &mut Vec<String>) {
    for error in errors {
        if error.retry() == Retry::Safe {
            losses.push(format!("a write that was in a failed commit may not be called safe to repeat: {error:?}"));
        }
    }
    if kind == Kind::Enospc && !errors.iter().any(|error| *error.kind() == ErrorKind::StorageFull) {
        losses.push(format!("no room is not reported as such: {errors:?}"));
    }
    for attempt in 0..3 {
        match store.kv.put("after/fault", "x").await {
            Ok(pair) => losses.push(format!("attempt {attempt} after the fault was acknowledged: {pair:?}")),
            Err(error) if !error.to_string().contains("open") => {
                losses.push(format!("the error does not say to open it again: {error}"));
            }
            Err(_) => {}
        }
    }
}
