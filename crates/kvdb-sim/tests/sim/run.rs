//! Drives one seeded run: three clients work under random faults, then everything must recover, and finally all clients
//! crash.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_core::{KeyRange, Page, Scan};
use kvdb_sim::{Fault, Profile, Sim};
use tokio::time::{Instant, sleep};

use crate::ledger::{Ledger, Phase, options};
use crate::watches::COPY;
use crate::workloads::{CLIENTS, Client, Kind, SUBJECTS, Subject, Task, TaskId, one_in, up_to};
use crate::{destructive_faults, holders, reachability};

const FAULTS_LAST: Duration = Duration::from_secs(90);

/// Every task of every client succeeds within this time after the faults. It has room for a request that is still
/// delayed (16 s), a holder's work (30 s), a TTL with its slack and its lock delay (53 s), and the turns of the other tasks.
const RECOVERY: Duration = Duration::from_secs(150);

/// After the tasks have stopped, the queue is empty and each lock is free within this time.
const SETTLING: Duration = Duration::from_secs(90);

/// What happens in a run. Each run has some of the faults and subjects, so that a frequent fault does not hide the effect
/// of a rare one.
struct Plan {
    /// For `Sim::random_faults`.
    faults: Vec<Fault>,
    /// For `destructive_faults::cause`.
    damage: Vec<Fault>,
    subjects: Vec<&'static Subject>,
    /// The tasks of each client. A task that is here twice runs twice on one handle.
    tasks: Vec<&'static Task>,
}

impl Plan {
    fn random(profile: Profile) -> Self {
        let faults = Fault::USUAL.iter().copied().chain([Fault::LateWrite]).filter(|_| one_in(2)).collect();
        let mut damage: Vec<_> = [Fault::Crash, Fault::EndedLeases].into_iter().filter(|_| one_in(2)).collect();
        damage.extend((one_in(3) || profile == Profile::Redis).then_some(Fault::LostWrites));
        let first = within(0..SUBJECTS.len());
        let chosen = SUBJECTS.iter().enumerate().filter(|(index, _)| *index == first || one_in(8));
        let subjects: Vec<_> = chosen.map(|(_, subject)| subject).collect();
        let mut tasks = Vec::new();
        for subject in &subjects {
            tasks.extend(subject.tasks);
            if one_in(3) {
                tasks.extend(subject.tasks.iter().filter(|task| matches!(task.kind, Kind::Rounds | Kind::Worker)));
            }
        }
        Self { faults, damage, subjects, tasks }
    }

    /// Returns the tasks of these kinds that have not succeeded after `since`.
    fn stuck(&self, kinds: &[Kind], ledger: &Ledger, since: Instant) -> Vec<TaskId> {
        let succeeded = ledger.succeeded.borrow();
        let tasks = self.tasks.iter().enumerate().filter(|(_, task)| kinds.contains(&task.kind));
        let ids = tasks.flat_map(|(number, task)| CLIENTS.map(|client| TaskId { client, task: task.name, number }));
        ids.filter(|id| succeeded.get(id).is_none_or(|at| *at <= since)).collect()
    }
}

/// Runs one seed. Returns the faults and what the clients saw; as an error, they follow the failed check.
pub(crate) fn run(profile: Profile, seed: u64) -> Result<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let sim = Sim::with_seed(profile, seed);
        let plan = Plan::random(profile);
        let ledger = Rc::new(Ledger::new(&sim));
        let whole = async {
            tokio::select! {
                biased;
                _ = join_all(CLIENTS.map(|name| process(&sim, name, &plan, &ledger))) => {}
                () = direct(&sim, &plan, &ledger) => {}
            }
            let freed = try_join_all(plan.subjects.iter().map(|subject| (subject.after_the_crash)(&ledger))).await;
            freed.unwrap_or_else(|error| panic!("after the last crash, {error}"));
            holders::check_fences(&ledger);
            reachability::check(&ledger, || sim.timeline());
        };
        let outcome = AssertUnwindSafe(whole).catch_unwind().await;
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

/// Runs the tasks of a client. A crash drops them, and the client starts again.
async fn process(sim: &Sim, name: &'static str, plan: &Plan, ledger: &Rc<Ledger>) {
    loop {
        let kv = sim.client_with(name, "", &options()).unwrap();
        let copy = sim.client_with(name, COPY, &options()).unwrap();
        let queue = ledger.jobs.queue(&kv);
        let start = |(number, task): (usize, &&'static Task)| {
            let id = TaskId { client: name, task: task.name, number };
            let ledger = Rc::clone(ledger);
            repeat(Client { id, kv: kv.clone(), copy: copy.clone(), queue: queue.clone(), ledger }, task)
        };
        let tasks: FuturesUnordered<_> = plan.tasks.iter().enumerate().map(start).collect();
        tokio::select! {
            biased;
            () = ledger.crashes[name].notified() => {}
            () = tasks.collect() => {}
        }
        sleep(up_to(5)).await;
        ledger.note(name, format_args!("starts again"));
    }
}

/// Never returns. The handle stays open after the last round, so its leases hide nothing.
async fn repeat(client: Client, task: &Task) {
    while task.kind != Kind::Rounds || !client.ledger.has_reached(Phase::Settling) {
        match (task.round)(&client).await {
            Ok(()) if task.kind == Kind::Standing => {}
            Ok(()) => client.succeed(),
            Err(error) => {
                client.note(format_args!("{}: {:?}, {:?}", task.name, error.kind(), error.retry()));
                let is_expected = matches!(
                    error.kind(),
                    ErrorKind::LockLost
                        | ErrorKind::LockTimeout { .. }
                        | ErrorKind::Contention
                        | ErrorKind::LeaseNotFound
                );
                assert!(is_expected || error.is_transient(), "{:?} failed: {error} ({error:?})", client.id);
            }
        }
        sleep(up_to(if task.kind == Kind::Worker { 1 } else { 4 })).await;
    }
    std::future::pending().await
}

/// Leads the run through its phases, up to the crash of all clients.
async fn direct(sim: &Sim, plan: &Plan, ledger: &Ledger) {
    tokio::select! {
        biased;
        () = sim.random_faults(&plan.faults, FAULTS_LAST) => {}
        () = destructive_faults::cause(sim, &plan.damage, ledger) => {}
    }

    ledger.phase.send_replace(Phase::Recovery);
    let healed = Instant::now();
    loop {
        sleep(Duration::from_secs(1)).await;
        let stuck = plan.stuck(&[Kind::Rounds, Kind::Worker], ledger, healed);
        if stuck.is_empty() {
            break;
        }
        assert!(healed.elapsed() < RECOVERY, "no success within {RECOVERY:?} after the faults: {stuck:?}");
    }

    ledger.phase.send_replace(Phase::Settling);
    sleep(SETTLING).await;

    ledger.phase.send_replace(Phase::Checks);
    sleep(Duration::from_secs(1)).await;
    let stuck = plan.stuck(&[Kind::Standing], ledger, healed);
    assert!(stuck.is_empty(), "these tasks have not come back after the faults: {stuck:?}");
    for subject in &plan.subjects {
        (subject.at_the_end)(ledger).await.unwrap_or_else(|error| panic!("at the end, {error}"));
    }
    for client in CLIENTS {
        sim.crash(client);
    }
}
