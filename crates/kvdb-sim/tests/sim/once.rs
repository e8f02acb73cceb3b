//! A seeded workload that runs a `Once` job for each number and enqueues a job together with its record
//! (contract 13.22, 13.23).

use std::cell::{Cell, RefCell};

use kvdb_core::internal::random::within;
use kvdb_core::prelude::*;
use kvdb_recipes::{Once, OnceOutcome, OnceTurn, Queue};
use tokio::time::Instant;

use crate::destructive_faults::Stamp;
use crate::holders::{HoldRequest, Holding, Mode};
use crate::ledger::{Ledger, Phase};
use crate::workloads::{CLIENTS, Client, Kind, NO_CHECK, Subject, Task, impatiently, one_in};

pub(crate) const ONCE: Subject = Subject {
    tasks: &[Task { name: "report", kind: Kind::Rounds, round: |client| Box::pin(report(client)) }],
    at_the_end: |ledger| Box::pin(each_result_is_there_once(ledger)),
    after_the_crash: NO_CHECK,
};

const PERIOD_SECONDS: u64 = 8;

/// A number that a call has reported as recorded.
#[derive(Debug)]
struct Done {
    number: u64,
    record: Stamp,
    has_result: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Reports(RefCell<Vec<Done>>);

async fn report(client: &Client) -> Result<()> {
    let ledger = &client.ledger;
    // Clocks differ by up to a period.
    let number = ledger.began.elapsed().as_secs() / PERIOD_SECONDS + within(0..2);
    let began = Instant::now();
    let request = HoldRequest::lock(client, "report", Mode::Exclusive);
    let has_result = !one_in(3);
    let has_ended = Cell::new(false);
    let work = async |turn: OnceTurn| {
        check_is_due(client, number, began);
        let holding = Holding::until_dropped(client, request, turn.fence().token());
        holding.work_blindly(&turn.fence()).await;
        if one_in(6) && !ledger.has_reached(Phase::Recovery) {
            return Err(Error::new(ErrorKind::Contention, "the work has failed"));
        }
        has_ended.set(true);
        if has_result {
            turn.finish_with([Queue::new(&client.kv, "reports").put_value_op(&number)?]).await?;
        }
        Ok(())
    };
    let once = Once::new(&client.kv, "report").id(client.id.client);
    // A lease that ends and comes back can give two runners a valid fence (contract 8.17). The second record is refused.
    let may_overlap = || {
        let is_revived = |name: &&str| ledger.damage.may_have_revived_leases(name, ledger.began, Instant::now());
        ledger.damage.losses_since(began) > 0 && CLIENTS.iter().any(is_revived)
    };
    let outcome = match impatiently(once.run(number, work)).await {
        Err(error) if error == ErrorKind::Modified && may_overlap() => Err(Error::new(ErrorKind::LockLost, "overlap")),
        outcome => outcome,
    }?;
    let record = ledger.stamp(began).await;
    let done = match outcome {
        OnceOutcome::Ran(()) => {
            assert!(has_ended.get(), "{number} is reported as run, but its work has not ended");
            Done { number, record, has_result }
        }
        OnceOutcome::Done(last) => {
            assert!(last.number >= number, "{number} is reported as done, with the record {}", last.number);
            Done { number: last.number, record, has_result: false }
        }
    };
    client.note(format_args!("asked for {number}, and {} is done", done.number));
    ledger.reports.0.borrow_mut().push(done);
    Ok(())
}

/// Checks that work begins only if no record forbids it.
fn check_is_due(client: &Client, number: u64, began: Instant) {
    let damage = &client.ledger.damage;
    // The lock can have passed on while the reply to the last read was on its way.
    if damage.losses_since(began) > 0 || damage.has_ended_leases(client.id.client, began) {
        return;
    }
    for done in client.ledger.reports.0.borrow().iter().filter(|done| done.number >= number) {
        assert!(damage.may_have_lost(done.record), "{number} runs although {} is done", done.number);
    }
}

async fn each_result_is_there_once(ledger: &Ledger) -> Result<()> {
    let last = Once::new(&ledger.witness, "report").last().await?.map(|record| record.number);
    let jobs = ledger.witness.list("reports/jobs").await?;
    let mut results = jobs.iter().map(KvPair::json).collect::<Result<Vec<u64>>>()?;
    results.sort_unstable();
    assert!(results.is_sorted_by(|one, next| one < next), "a result was written twice: {results:?}");
    assert!(results.last().copied() <= last, "the results are {results:?}, but the record has {last:?}");
    for Done { number, record, has_result } in ledger.reports.0.take() {
        let is_kept = Some(number) <= last && (!has_result || results.contains(&number));
        assert!(is_kept || ledger.damage.may_have_lost(record), "{number} was lost: {last:?}, {results:?}");
    }
    Ok(())
}
