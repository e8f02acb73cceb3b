//! Runs the fault workload on in-process stores, deliberately dropping requests and replies.

use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use kvdb::backend::Backend;
use kvdb::prelude::*;
use kvdb_testsuite::decorate::{Call, Fault, Faulty, Without};
use kvdb_testsuite::{Fixture, Store};
use libtest_mimic::Failed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::load::{Open, TIMEOUT};
use super::run::{Ended, Plan, run};

/// Calls of a run: their writes stay inside the history of a memory store.
const OPERATIONS: usize = 3_000;

/// The error that the client gets for a write whose reply was lost.
#[derive(Clone, Copy, Debug)]
enum Report {
    /// The outcome of the write is unknown.
    Unknown,
    /// The write was certainly not sent. This is wrong on purpose.
    Unsent,
}

/// Loses four of 100 calls: the request or the reply.
fn fault(call: &Call, report: Report, rng: &mut StdRng) -> Fault {
    let unsent = || Error::new(ErrorKind::Unavailable, "the connection is cut");
    let lost = || match report {
        Report::Unknown => unsent().with_retry(Retry::Ambiguous),
        Report::Unsent => unsent(),
    };
    let writes = matches!(call, Call::Commit(_) | Call::NativeTxn(_));
    match rng.random_range(0..100) {
        _ if *call == Call::Close => Fault::None,
        0..2 if writes => Fault::LoseReply(lost()),
        2..3 if writes => Fault::Refuse(lost()),
        0..4 => Fault::Refuse(unsent()),
        _ => Fault::None,
    }
}

/// Opens clients. If `report` is set, their connections are faulty, and it selects the error for a lost reply.
fn opener(
    name: &'static str,
    (fixture, domains): (&Arc<dyn Fixture>, &str),
    lacks: Capabilities,
    report: Option<Report>,
    seed: u64,
) -> Open {
    let (fixture, domains) = (Arc::clone(fixture), domains.to_owned());
    let rng = Arc::new(Mutex::new(StdRng::seed_from_u64(seed)));
    Arc::new(move |domain| {
        let (fixture, rng, domain) = (Arc::clone(&fixture), Arc::clone(&rng), format!("{domains}/{domain}"));
        async move {
            let options = Options::new().timeout(TIMEOUT);
            let mut backend: Arc<dyn Backend> = Arc::new(Without::new(fixture.connect(&options).await?, lacks));
            if let Some(report) = report {
                backend = Arc::new(Faulty::new(backend, move |call| fault(call, report, &mut super::locked(&rng))));
            }
            Handle::open(name, backend, &domain, &options)
        }
        .boxed()
    })
}

fn one(store: &Arc<dyn Store>, lacks: Capabilities, report: Report, seed: u64) -> Result<Ended, Failed> {
    crate::runtime().block_on(async {
        let fixture: Arc<dyn Fixture> = store.fixture().await?.into();
        // A fixture may be shared.
        let domains = format!("test-{:016x}", rand::random::<u64>());
        let plan = Plan {
            name: format!(
                "{}, lost replies{}",
                store.name(),
                if lacks.is_empty() { "" } else { " without ordered updates" }
            ),
            clients: 16,
            operations: OPERATIONS,
            seed,
            open: opener(store.name(), (&fixture, &domains), lacks, Some(report), seed),
            // The checks may use all capabilities.
            calm: opener(store.name(), (&fixture, &domains), Capabilities::empty(), None, seed),
            pinned: Vec::new(),
        };
        run(plan, async |_| Ok("3 of 100 writes without a reply".to_owned())).await
    })
}

/// Runs the clients against a store whose connection loses requests and replies.
pub(crate) fn lost_replies(store: &Arc<dyn Store>, seed: u64) -> Result<(), Failed> {
    let runs = if crate::is_soak() { 5 } else { 1 };
    (0..runs).try_for_each(|n| one(store, Capabilities::empty(), Report::Unknown, seed.wrapping_add(n))?.report())
}

/// The same run on a store without ORDERED_UPDATES, REVISION_READS and NATIVE_TXN.
pub(crate) fn with_few_capabilities(store: &Arc<dyn Store>, seed: u64) -> Result<(), Failed> {
    // With WATCH_RESUME: without it a create whose reply was lost, and that somebody deletes at once, is done again.
    let lacks = Capabilities::ORDERED_UPDATES | Capabilities::REVISION_READS | Capabilities::NATIVE_TXN;
    one(store, lacks, Report::Unknown, seed)?.report()
}

/// Checks that the run fails if writes with a lost reply are reported as not sent.
pub(crate) fn detects_false_reports(store: &Arc<dyn Store>, seed: u64) -> Result<(), Failed> {
    let Ended { broken, .. } = one(store, Capabilities::empty(), Report::Unsent, seed)?;
    let by_history = store.capabilities().contains(Capabilities::ORDERED_UPDATES | Capabilities::WATCH_RESUME);
    for kind in ["is not linearizable", "doubled: "].iter().take(1 + usize::from(by_history)) {
        if !broken.iter().any(|broken| broken.contains(kind)) {
            return Err(format!("a false report goes unnoticed, {kind:?} is not in {broken:#?}").into());
        }
    }
    println!("faults {}, lost replies: a false report is found", store.name());
    Ok(())
}
