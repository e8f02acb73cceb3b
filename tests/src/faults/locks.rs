//! Provides a workload that acquires, loses and hands over locks throughout a run, and checks the holders' fenced
//! writes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvdb::Capabilities;
use kvdb::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::client::number;
use super::load::{Load, Open};
use super::outage::{is_outage, settled};

/// The TTL of every lock here. Some of the faults last longer, others do not.
const TTL: Duration = Duration::from_secs(3);
/// How long `lost()` may take after a fence was refused: the store reports it at once, the local deadline after a TTL.
const REPORT_WITHIN: Duration = Duration::from_secs(30);
/// Where the lockers' keys are.
pub(crate) const DOMAIN: &str = "locks";
/// A lock that its holders release soon.
const JOB: &str = "job";
/// A lock that its holder keeps until it is lost.
const HELD: &str = "held";

/// The lockers of a run.
pub(crate) struct Lockers {
    tasks: JoinSet<Result<()>>,
    findings: Arc<Mutex<Findings>>,
    start: Revision,
    kv: Handle,
}

#[derive(Debug, Default)]
struct Findings {
    tokens: BTreeSet<(&'static str, Revision)>,
    lost: usize,
    written: Vec<(&'static str, Revision, Revision)>,
    broken: Vec<String>,
}

/// What the lockers did.
#[derive(Debug)]
pub(crate) struct Locked {
    handovers: usize,
    lost: usize,
    fenced: usize,
    pub(crate) broken: Vec<String>,
}

impl std::fmt::Display for Locked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { handovers, lost, fenced, broken } = self;
        write!(
            f,
            "{handovers} lock handovers, {lost} lost and reported, {fenced} fenced writes, {} out of order",
            broken.len()
        )
    }
}

impl Lockers {
    /// Starts three clients that take turns with one lock, and two for another lock, which its holder keeps until it is
    /// lost. `kv` is for preparations and checks.
    pub(crate) async fn start(open: &Open, kv: Handle, load: &Arc<Load>, seed: u64) -> Result<Self> {
        let start = settled(|| kv.put(JOB, "0")).await?.modified_index;
        let findings = Arc::new(Mutex::new(Findings::default()));
        let mut tasks = JoinSet::new();
        for (n, name) in [JOB, JOB, JOB, HELD, HELD].into_iter().enumerate() {
            let locker = Locker {
                kv: open(DOMAIN).await?,
                name,
                load: Arc::clone(load),
                findings: Arc::clone(&findings),
                rng: StdRng::seed_from_u64(seed.wrapping_add(1000 + n as u64)),
            };
            tasks.spawn(locker.run());
        }
        Ok(Self { tasks, findings, start, kv })
    }

    /// Waits for the lockers, which end with the load. Checks that they wrote in the order of their tokens.
    pub(crate) async fn finish(mut self) -> Result<Locked> {
        while let Some(ended) = self.tasks.join_next().await {
            let ended = ended.map_err(|join| Error::new(ErrorKind::Internal, "a locker panicked").with_source(join))?;
            ended?;
        }
        let findings = std::mem::take(&mut *lock(&self.findings));
        let mut broken = findings.broken;
        for name in [JOB, HELD] {
            let mut written: Vec<_> = findings.written.iter().filter(|(of, ..)| *of == name).collect();
            written.sort_by_key(|(.., revision)| *revision);
            for pair in written.windows(2).filter(|pair| pair[0].1 > pair[1].1) {
                broken.push(format!("the holder before wrote after the next one: {pair:?}"));
            }
            if self.kv.capabilities().contains(Capabilities::ORDERED_UPDATES | Capabilities::WATCH_RESUME) {
                let written = written.iter().map(|(_, token, revision)| (*token, *revision)).collect();
                by_history(&self.kv, name, self.start, written, &mut broken).await?;
            }
        }
        Ok(Locked { handovers: findings.tokens.len(), lost: findings.lost, fenced: findings.written.len(), broken })
    }
}

/// Checks that the history of a fenced key is in the order of the tokens and has every acknowledged write.
async fn by_history(
    kv: &Handle,
    name: &str,
    start: Revision,
    mut written: BTreeSet<(Revision, Revision)>,
    broken: &mut Vec<String>,
) -> Result<()> {
    let mut watch = kv.watch_key(name).after(start).await?;
    let end = settled(|| kv.put(name, u64::MAX.to_string())).await?.modified_index;
    let mut last = 0;
    while let Some(event) = watch.next().await.transpose()? {
        let Some(pair) = event.pair() else { continue };
        let token = number(&pair.value).unwrap_or_default();
        if token < last {
            broken.push(format!("the holder of {name} with token {token} wrote after that with {last}"));
        }
        last = token;
        written.remove(&(Revision::new(token), pair.modified_index));
        if pair.modified_index >= end {
            break;
        }
    }
    broken.extend(written.iter().map(|(token, revision)| format!("{name} at {revision} under token {token} is lost")));
    Ok(())
}

fn lock(findings: &Mutex<Findings>) -> std::sync::MutexGuard<'_, Findings> {
    findings.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Locker {
    kv: Handle,
    name: &'static str,
    load: Arc<Load>,
    findings: Arc<Mutex<Findings>>,
    rng: StdRng,
}

impl Locker {
    async fn run(mut self) -> Result<()> {
        while !self.load.is_stopped() {
            match self.kv.lock(self.name).wait(Duration::from_secs(2)).ttl(TTL).await {
                Ok(lock) => self.hold(&lock).await,
                // The wait is over, or the waiter's lease.
                Err(error) if matches!(error.kind(), ErrorKind::LockTimeout { .. } | ErrorKind::LockLost) => {}
                Err(error) if is_outage(&error) => {}
                Err(error) => self.broken(format!("a lock may not fail so: {error:?}")),
            }
        }
        self.kv.close().await
    }

    async fn hold(&mut self, guard: &LockGuard) {
        let token = guard.fencing_token();
        let writes = if self.name == HELD { usize::MAX } else { self.rng.random_range(1..60) };
        if !lock(&self.findings).tokens.insert((self.name, token)) {
            self.broken(format!("two holders of {} have the token {token}", self.name));
        }
        for _ in 0..writes {
            if self.load.is_stopped() {
                break;
            }
            match self.kv.put(self.name, token.to_string()).fenced_by(guard).await {
                Ok(pair) => lock(&self.findings).written.push((self.name, token, pair.modified_index)),
                Err(error) if *error.kind() == ErrorKind::LockLost => {
                    if tokio::time::timeout(REPORT_WITHIN, guard.lost()).await.is_err() {
                        self.broken(format!("{} was lost with token {token}, and lost() did not say so", self.name));
                    }
                    lock(&self.findings).lost += 1;
                    return;
                }
                Err(error) if is_outage(&error) => {}
                Err(error) => self.broken(format!("a fenced write may not fail so: {error:?}")),
            }
        }
        match guard.release().await {
            Err(error) if !is_outage(&error) => self.broken(format!("a release may not fail so: {error:?}")),
            _ => {}
        }
    }

    fn broken(&self, what: String) {
        lock(&self.findings).broken.push(what);
    }
}
