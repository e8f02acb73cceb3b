//! Runs clients and watches on one store while something fails, then checks every promise of that store.

use std::sync::Arc;
use std::time::Instant;

use kvdb::prelude::*;
use kvdb_test_helpers::consistency::{Call, linear};
use libtest_mimic::Failed;
use tokio::task::JoinSet;

use super::checks;
use super::client::Client;
use super::load::{Load, Open};
use super::locks::{self, Lockers};
use super::outage::settled;
use super::watchers;

/// How many clients have a handle of their own. The others share one, so that their calls share requests.
const OWN_HANDLES: usize = 2;

/// The settings of one run.
#[derive(Clone)]
pub(crate) struct Plan {
    /// How the closing line begins.
    pub(crate) name: String,
    pub(crate) clients: usize,
    pub(crate) operations: usize,
    pub(crate) seed: u64,
    /// For the clients, the watches and the lockers.
    pub(crate) open: Open,
    /// Opens the clients that prepare and check the run. Their connections do not fail.
    pub(crate) calm: Open,
    /// Clients besides, each of whom reaches one member alone.
    pub(crate) pinned: Vec<Open>,
}

/// Runs the clients and lockers until `faults` is over and the operations are done; then checks every promise.
pub(crate) async fn run(
    plan: Plan,
    faults: impl AsyncFnOnce(Arc<Load>) -> Result<String, Failed>,
) -> Result<Ended, Failed> {
    let began = Instant::now();
    let load = Arc::new(Load::default());
    let observer = (plan.calm)("run").await?;
    // Whatever the store holds otherwise: the revision before the run.
    let start = settled(|| observer.put("start", "0")).await?.modified_index;
    match settled(|| observer.delete("start")).await {
        // An earlier attempt has deleted it.
        Err(error) if *error.kind() == ErrorKind::NotFound => {}
        deleted => drop(deleted?),
    }
    let start = observer.list("").listing().await?.revision.max(start);
    let watchers = watchers::open(&plan.open, start).await?;
    let lockers = Lockers::start(&plan.open, (plan.calm)(locks::DOMAIN).await?, &load, plan.seed).await?;

    let mut clients = JoinSet::new();
    let shared = (plan.open)("run").await?;
    for (n, open) in std::iter::repeat_n(&plan.open, plan.clients).chain(&plan.pinned).enumerate() {
        let kv = if (OWN_HANDLES..plan.clients).contains(&n) { shared.clone() } else { open("run").await? };
        clients.spawn(Client::new(n, kv, Arc::clone(&load), plan.seed).run());
    }
    let done = async {
        let faults = faults(Arc::clone(&load)).await?;
        progress(&load, plan.operations).await?;
        Ok::<_, Failed>(faults)
    };
    let faults = tokio::select! {
        faults = done => faults,
        // A client ends early only if it panics.
        ended = clients.join_next() => Err(format!("a client ended by itself: {ended:?}").into()),
    };
    load.stop();
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    let faults = faults?;
    let locked = lockers.finish().await?;
    // The final state is read like any other call, so that the checks include it.
    let mut last = Client::new(plan.clients + plan.pinned.len(), observer.clone(), Arc::clone(&load), plan.seed);
    for directory in 0..=load.directory() {
        last.list(directory).await;
    }
    let calls = load.history.calls();
    let mut broken = load.findings();
    broken.extend(locked.broken.iter().cloned());
    let seconds = began.elapsed().as_secs();

    let watches = checks::all(&observer, start, &calls, watchers, &mut broken).await?;
    let checked = linear::check(&calls).unwrap_or_else(|why| {
        broken.push(why);
        linear::Checked::default()
    });
    let count = |is: fn(&Call) -> bool| calls.iter().filter(|call| is(call)).count();
    let line = format!(
        "faults {}: {} operations, {} acknowledged, {} unknown, {} keys linearizable, {watches}, {locked}, {faults}; {} \
         broken promises; {seconds} s",
        plan.name,
        calls.len(),
        count(Call::has_reply),
        count(Call::is_unknown),
        checked.keys,
        broken.len(),
    );
    Ok(Ended { line, broken })
}

/// How a run ended.
#[must_use]
pub(crate) struct Ended {
    line: String,
    /// Every promise that was broken.
    pub(crate) broken: Vec<String>,
}

impl Ended {
    /// Prints the closing line; fails with the first of the broken promises.
    pub(crate) fn report(self) -> Result<(), Failed> {
        let Self { line, broken } = self;
        println!("{line}");
        if broken.is_empty() {
            return Ok(());
        }
        let first: Vec<_> = broken.iter().take(8).map(String::as_str).collect();
        Err(format!("{} broken promises, the first are:\n{}", broken.len(), first.join("\n")).into())
    }
}

/// Waits until this many calls have succeeded. Fails if none does for a minute: the store did not recover by itself.
pub(crate) async fn progress(load: &Load, acknowledged: usize) -> Result<(), Failed> {
    const STUCK: std::time::Duration = std::time::Duration::from_secs(60);
    let (mut last, mut at) = (load.acknowledged(), Instant::now());
    while load.acknowledged() < acknowledged {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        if load.acknowledged() > last {
            (last, at) = (load.acknowledged(), Instant::now());
        } else if at.elapsed() > STUCK {
            return Err(format!("no call got a reply for {STUCK:?}, after {last}").into());
        }
    }
    Ok(())
}
