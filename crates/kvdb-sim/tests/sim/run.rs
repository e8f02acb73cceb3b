//! One run: three clients work under random faults, then everything has to work again.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{FutureExt, TryStreamExt};
use kvdb_core::prelude::*;
use kvdb_core::random::within;
use kvdb_core::recipes::{Queue, Semaphore};
use kvdb_core::{KeyRange, Page, Scan};
use kvdb_sim::{Fault, Profile, Sim};
use tokio::time::{Instant, sleep};

use crate::ledger::Ledger;
use crate::workloads::{ACCOUNTS, Client, SUBJECTS, Workload, up_to};

const CLIENTS: [&str; 3] = ["a", "b", "c"];

const FAULTS_LAST: Duration = Duration::from_secs(90);

/// Every workload of every client succeeds within this time after the faults. It has room for a request that is still
/// delayed (16 s), a TTL with its slack and its lock delay (43 s), and the turns of the other clients.
const RECOVERY: Duration = Duration::from_secs(120);

/// After the workloads have stopped, the queue is empty and each lock is free within this time.
const SETTLING: Duration = Duration::from_secs(90);

/// Runs one seed. Returns the faults and what the clients saw; as an error, they follow the failed check.
pub(crate) fn run(profile: Profile, seed: u64) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let sim = Sim::with_seed(profile, seed);
        // Each run has some of the faults and subjects, so that a frequent fault does not hide the effect of a rare one.
        let all = [Fault::USUAL, &[Fault::Crash, Fault::EndedLeases, Fault::LostWrites]].concat();
        let kinds: Vec<Fault> =
            all.into_iter().filter(|kind| within(0..if *kind == Fault::LostWrites { 4 } else { 2 }) == 0).collect();
        let first = within(0..SUBJECTS.len());
        let subjects = SUBJECTS.iter().enumerate().filter(|(index, _)| *index == first || within(0..3) == 0);
        let workloads: Vec<_> = subjects.flat_map(|(_, workloads)| workloads.iter().copied()).collect();
        let is_durable = !kinds.contains(&Fault::LostWrites);
        let excludes = is_durable && (profile == Profile::Consul || !kinds.contains(&Fault::EndedLeases));
        let ledger = Rc::new(Ledger::new(excludes, is_durable));

        let whole = async {
            tokio::select! {
                biased;
                () = check(&sim, &kinds, &workloads, &ledger) => {}
                _ = futures_util::future::join_all(CLIENTS.map(|name| process(&sim, name, &workloads, &ledger))) => {}
            }
        };
        let outcome = std::panic::AssertUnwindSafe(whole).catch_unwind().await;
        let keys = if outcome.is_err() { leased_keys(&sim).await } else { String::new() };
        let story = format!("{}{}{keys}", sim.into_report(), ledger.trace.take());
        match outcome.map_err(|panic| panic.downcast::<String>().unwrap_or_else(|other| resume_unwind(other))) {
            Ok(()) => Ok(story),
            Err(check) => Err(format!("{check}\n{story}")),
        }
    })
}

/// Lists the keys of locks and claims, which show who blocks whom.
async fn leased_keys(sim: &Sim) -> String {
    sim.recover();
    let pages: Vec<Page> = sim.backend("report").list(&KeyRange::all(), &Scan::default()).try_collect().await.unwrap();
    let entries = pages.into_iter().flat_map(|page| page.entries).filter(|entry| entry.lease.is_some());
    entries.map(|entry| format!("{entry:?}\n")).collect()
}

fn open(sim: &Sim, name: &'static str, ledger: &Rc<Ledger>) -> Client {
    let kv = sim.client(name).unwrap();
    Client { name, queue: Queue::new(&kv, "jobs").tries(u32::MAX), kv, ledger: Rc::clone(ledger) }
}

/// Runs the workloads of a client, and starts it again after a crash.
async fn process(sim: &Sim, name: &'static str, workloads: &[(&'static str, Workload)], ledger: &Rc<Ledger>) {
    loop {
        let client = open(sim, name, ledger);
        try_join_all(workloads.iter().map(|workload| repeat(&client, *workload))).await.unwrap_err();
        ledger.note(name, format_args!("starts again"));
        ledger.views.borrow_mut().remove(name);
        sleep(up_to(5)).await;
    }
}

/// Returns when the client has crashed. The handle stays open after the last round, so its leases hide nothing.
async fn repeat(client: &Client, (name, workload): (&'static str, Workload)) -> Result<()> {
    let ledger = &client.ledger;
    while !ledger.is_ending.get() || matches!(name, "work" | "watch") {
        match workload(client).await {
            Ok(()) => drop(ledger.succeeded.borrow_mut().insert((client.name, name), Instant::now())),
            Err(error) if error == ErrorKind::Closed => return Err(error),
            Err(error) => {
                ledger.note(client.name, format_args!("{name}: {:?}, {:?}", error.kind(), error.retry()));
                let is_loss = matches!(error.kind(), ErrorKind::LockLost | ErrorKind::LockTimeout { .. });
                let is_expected = error.is_transient() || is_loss || error == ErrorKind::Contention;
                assert!(is_expected, "{name} of {} failed: {error} ({error:?})", client.name);
            }
        }
        sleep(up_to(if name == "work" { 1 } else { 4 })).await;
    }
    std::future::pending().await
}

async fn check(sim: &Sim, kinds: &[Fault], workloads: &[(&'static str, Workload)], ledger: &Rc<Ledger>) {
    // Lets the clients open their handles.
    sleep(Duration::from_millis(1)).await;
    sim.random_faults(kinds, FAULTS_LAST).await;
    let healed = Instant::now();
    loop {
        sleep(Duration::from_secs(1)).await;
        let succeeded = ledger.succeeded.borrow();
        let all = CLIENTS.iter().flat_map(|client| workloads.iter().map(|(workload, _)| (*client, *workload)));
        let stuck: Vec<_> = all.filter(|which| succeeded.get(which).is_none_or(|at| *at <= healed)).collect();
        if stuck.is_empty() {
            break;
        }
        assert!(healed.elapsed() < RECOVERY, "no success within {RECOVERY:?} after the faults: {stuck:?}");
    }
    ledger.is_ending.set(true);
    sleep(SETTLING).await;
    let witness = open(sim, "witness", ledger);
    check_the_end(&witness).await.unwrap_or_else(|error| panic!("at the end, {error}"));
}

async fn check_the_end(Client { kv, queue, ledger, .. }: &Client) -> Result<()> {
    let semaphore = Semaphore::new(kv, "semaphore", 2)?;
    let free = [kv.try_lock("lock"), kv.try_lock("election"), semaphore.try_acquire(), semaphore.try_acquire()];
    let mut held = Vec::new();
    for lock in free {
        held.push(lock.await?);
    }

    assert_eq!(queue.len().await?, 0, "jobs are left in the queue");
    let mut done: BTreeMap<String, usize> = BTreeMap::new();
    for pair in kv.list("done").await? {
        *done.entry(pair.key.split('/').nth(1).unwrap().to_owned()).or_default() += 1;
    }
    assert!(done.values().all(|times| *times == 1), "a job has two results: {done:?}");
    let lost: Vec<String> = ledger.jobs.take().into_iter().filter(|job| !done.contains_key(job)).collect();
    assert!(!ledger.is_durable || lost.is_empty(), "these jobs were lost: {lost:?}");

    let mut sum = 0;
    for account in ACCOUNTS {
        sum += kv.get_value::<i64>(account).await?.unwrap_or(0);
    }
    assert_eq!(sum, 0, "the sum of the accounts has changed");
    let (count, (least, most)) = (kv.get_value::<u64>("transfers").await?.unwrap_or(0), ledger.transfers.get());
    assert!(count <= most && (count >= least || !ledger.is_durable), "{count} transfers, not {least} to {most}");

    let present = kv.list("watched").await?.into_iter().map(|pair| (pair.key.clone(), pair.text().unwrap().to_owned()));
    let (present, writes): (BTreeMap<_, _>, _) = (present.collect(), ledger.writes.take());
    for (client, view) in ledger.views.take() {
        assert_eq!(view.values, present, "the watch of {client} does not show the store");
        if kv.capabilities().contains(Capabilities::ORDERED_UPDATES) && ledger.is_durable {
            let missed = writes.iter().find(|write| Some(write.revision) > view.since && !view.puts.contains(write));
            assert!(missed.is_none(), "the watch of {client} missed {missed:?}");
        }
    }
    Ok(())
}
