//! A seeded workload for the work queue (contract 13.16).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_recipes::{Job, Queue, RunningJob};
use tokio::time::{Instant, sleep};

use crate::destructive_faults::Stamp;
use crate::holders::{Held, HoldRequest, Holding};
use crate::ledger::{Ledger, Phase};
use crate::workloads::{Client, Kind, NO_CHECK, Subject, Task, impatiently, one_in, one_of, up_to};

pub(crate) const QUEUE: Subject = Subject {
    tasks: &[
        Task { name: "produce", kind: Kind::Rounds, round: |client| Box::pin(produce(client)) },
        Task { name: "work", kind: Kind::Worker, round: |client| Box::pin(work(client)) },
        Task { name: "dispatch", kind: Kind::Background, round: |client| Box::pin(dispatch(client)) },
    ],
    at_the_end: |ledger| Box::pin(each_job_has_ended_once(ledger)),
    after_the_crash: NO_CHECK,
};

#[derive(Debug)]
pub(crate) struct Jobs {
    tries: u32,
    /// The jobs whose put was acknowledged.
    added: RefCell<BTreeMap<String, Stamp>>,
    due: RefCell<BTreeMap<String, Instant>>,
    /// The jobs whose work has returned `Ok` without a result.
    done: RefCell<BTreeSet<String>>,
}

impl Jobs {
    pub(crate) fn random() -> Self {
        Self {
            tries: one_of(&[2, u32::MAX, u32::MAX]),
            added: RefCell::default(),
            due: RefCell::default(),
            done: RefCell::default(),
        }
    }

    fn check_start(&self, name: &str, attempt: u32) {
        assert!(attempt <= self.tries, "{name} got the try {attempt}");
        assert!(self.due.borrow()[name] <= Instant::now(), "{name} has started early");
    }

    pub(crate) fn queue(&self, kv: &Handle) -> Queue {
        Queue::new(kv, "jobs").tries(self.tries)
    }
}

impl Held for Job {
    fn valid_until(&self) -> Option<std::time::Instant> {
        self.valid_until()
    }

    fn reserved_until(&self) -> Option<std::time::Instant> {
        None
    }

    async fn lost(&mut self) {
        Self::lost(self).await;
    }
}

async fn produce(client: &Client) -> Result<()> {
    sleep(up_to(8)).await;
    let jobs = Vec::from_iter((0..if one_in(6) { 6 } else { 1 }).map(|_| format!("job {}", client.ledger.unique())));
    let began = Instant::now();
    let delay = if one_in(3) { up_to(20) } else { Duration::ZERO };
    client.ledger.jobs.due.borrow_mut().extend(jobs.iter().map(|job| (job.clone(), began + delay)));
    let queue = client.queue.after(delay);
    match &jobs[..] {
        [job] => drop(queue.put(job.clone()).await?),
        _ => drop(jobs.iter().fold(client.kv.txn(), |all, job| all.then(queue.put_op(job.clone()))).await?),
    }
    let stamp = client.ledger.stamp(began).await;
    client.ledger.jobs.added.borrow_mut().extend(jobs.into_iter().map(|job| (job, stamp)));
    check_no_job_is_stored_twice(&client.ledger).await
}

/// Runs a dispatcher from time to time, so that the workers of `next` get jobs, too.
async fn dispatch(client: &Client) -> Result<()> {
    let ledger = &client.ledger;
    let queue = client.queue.clone().concurrency(4).drain(up_to(3)).backoff(up_to(2), Duration::from_secs(4));
    // The recipe catches the panics of a work, and so its failed checks.
    let queue = queue.on_failure(|_, failure| assert!(!failure.to_string().contains("panicked"), "{failure}"));
    let at = Instant::now();
    let send = async |job: RunningJob| {
        let name = job.text().unwrap().to_owned();
        ledger.jobs.check_start(&name, job.attempt);
        let request = HoldRequest { at, ..HoldRequest::job(client, &name) };
        let holding = Holding::until_dropped(client, request, job.fence().token());
        if one_in(2) {
            holding.work_blindly(&job.fence()).await;
        }
        holding.release();
        match within(0..8) {
            0 if !ledger.has_reached(Phase::Recovery) && job.attempt == 1 => Err(Error::invalid("it fails")),
            2 if !ledger.has_reached(Phase::Recovery) => job.snooze(up_to(10)).await,
            1 => job.finish_with([txn::put(format!("done/{}", ledger.unique()), name)]).await,
            _ => {
                ledger.jobs.done.borrow_mut().insert(name);
                Ok(())
            }
        }
    };
    let ended = queue.run_until(sleep(up_to(20)), send).await;
    assert!(ended.is_ok(), "the dispatcher of {} has not gone on: {ended:?}", client.id.client);
    sleep(up_to(20)).await;
    Ok(())
}

async fn work(client: &Client) -> Result<()> {
    let ledger = &client.ledger;
    let at = Instant::now();
    let mut job = impatiently(client.queue.next()).await?;
    let name = job.text().unwrap().to_owned();
    ledger.jobs.check_start(&name, job.attempt);
    let holding = Holding::new(client, HoldRequest { at, ..HoldRequest::job(client, &name) }, job.fence().token());
    holding.work(&job.fence(), &mut job).await;
    let choice = within(0..12);
    if choice == 0 && !ledger.has_reached(Phase::Settling) {
        // The promise stays: the job comes again only after the TTL.
        job.fail();
        return Ok(());
    }
    holding.release();
    if choice == 1 {
        return job.give_back().await;
    }
    job.finish_with([txn::put(format!("done/{}", ledger.unique()), name)]).await
}

async fn check_no_job_is_stored_twice(ledger: &Ledger) -> Result<()> {
    let mut jobs = BTreeSet::new();
    for pair in ledger.witness.list("jobs").await?.into_iter().filter(|pair| pair.value.starts_with(b"job ")) {
        assert!(jobs.insert(pair.value), "the job of `{}` is stored twice", pair.key);
    }
    Ok(())
}

async fn each_job_has_ended_once(ledger: &Ledger) -> Result<()> {
    let queue = ledger.jobs.queue(&ledger.witness);
    assert_eq!(queue.len().await?, 0, "jobs are left in the queue");
    let mut ends: BTreeMap<String, usize> = BTreeMap::new();
    for pair in ledger.witness.list("done").await?.into_iter().chain(queue.dead().await?) {
        *ends.entry(pair.text().unwrap().to_owned()).or_default() += 1;
    }
    assert!(ends.values().all(|times| *times == 1), "a job has ended twice: {ends:?}");
    for (job, put) in ledger.jobs.added.take() {
        let has_ended = ends.contains_key(&job) || ledger.jobs.done.borrow().contains(&job);
        assert!(has_ended || ledger.damage.may_have_lost(put), "{job} was lost");
    }
    Ok(())
}
