//! Confirms that a link's server is still the primary. A primary that has been replaced can accept writes for many seconds,
//! and loses them afterwards.
//!
//! Each link has a task that asks the [`Witness`] in *rounds*, one at a time. A round answers all calls that need a verdict from
//! no later than its start, so concurrent calls share it.

use std::mem::DropGuard;
use std::time::Duration;

use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{Call, SharedError};
use parking_lot::Mutex;
use redis::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::unconnected;
use crate::script::{Reply, ScriptRequest};

/// How long a confirmation lets calls be sent. It exceeds the interval at which an idle handle polls its Sentinels.
const MAX_AGE: Duration = Duration::from_secs(3);

/// A write is confirmed while it is in flight. If its reply takes longer than this, it needs another confirmation.
const MAX_FLIGHT: Duration = Duration::from_millis(100);

/// How long an applied write keeps asking after a failed round, so that a broken connection does not make it ambiguous.
const PATIENCE: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Who knows whether a server is still the primary.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Witness {
    Sentinels,
    /// The server's own view of its cluster.
    Cluster,
}

impl Witness {
    /// Returns for how long after a confirmation the server cannot be replaced.
    const fn notice(self) -> Duration {
        match self {
            // An operator can start a failover at any time.
            Self::Sentinels => Duration::ZERO,
            // A node misses its peers half of `cluster-node-timeout` before they can replace it. In a planned failover, the
            // node itself stops accepting writes.
            Self::Cluster => Duration::from_secs(1),
        }
    }

    const fn silence(self) -> &'static str {
        match self {
            Self::Sentinels => "the Sentinels have not replied in time",
            Self::Cluster => "the node has not replied in time",
        }
    }
}

/// The result of a round. Each error says why there is no majority for the server.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    /// A majority backs the server.
    Majority,
    /// Exactly half back the server, so the rest are too few to replace it. This suffices for everything except leases.
    Half(SharedError),
    /// The server may have been replaced.
    Unknown(SharedError),
    /// Another server is the primary.
    Replaced,
}

impl Verdict {
    fn allow_lease(self) -> Result<()> {
        match self {
            Self::Majority => Ok(()),
            Self::Half(cause) | Self::Unknown(cause) => Err(cause.error()),
            Self::Replaced => Err(Error::new(ErrorKind::Unavailable, "another server has become the primary")),
        }
    }

    fn allow_call(self) -> Result<()> {
        match self {
            Self::Majority | Self::Half(_) => Ok(()),
            Self::Unknown(cause) => Err(match cause.error() {
                closed if closed == ErrorKind::Closed => closed,
                // Even a permanent error of a Sentinel counts as an outage, so that watches and workers keep running.
                cause => Error::new(ErrorKind::Unavailable, unconfirmed(cause.message())),
            }),
            Self::Replaced => self.allow_lease(),
        }
    }
}

#[derive(Debug)]
struct Round {
    began: Instant,
    verdict: Verdict,
}

/// The rounds of one link.
#[derive(Debug)]
pub(crate) struct Confirmations {
    pub(crate) witness: Witness,
    /// The last round that has ended.
    last: watch::Sender<Option<Round>>,
    /// Wakes the link's task for another round.
    pub(crate) wanted: Notify,
    /// Never locked across an await.
    marks: Mutex<Marks>,
}

#[derive(Debug)]
struct Marks {
    /// The start of the newest round, which may still be running.
    newest_round: Option<Instant>,
    /// No call is sent until a round from this time or later has confirmed the server. This moves forward whenever a write may
    /// have been left unconfirmed, because the engine would otherwise read that write back and report it as done.
    doubted_at: Instant,
}

impl Confirmations {
    pub(crate) fn new(witness: Witness) -> Self {
        let marks = Marks { newest_round: None, doubted_at: Instant::now() };
        Self { witness, last: watch::Sender::new(None), wanted: Notify::new(), marks: Mutex::new(marks) }
    }

    /// Runs a round, and passes its verdict to the waiting calls.
    pub(crate) async fn run_round(&self, verdict: impl Future<Output = Verdict>) {
        let began = Instant::now();
        self.marks.lock().newest_round = Some(began);
        let verdict = verdict.await;
        if matches!(verdict, Verdict::Unknown(_) | Verdict::Replaced) {
            self.doubt();
        }
        self.last.send_replace(Some(Round { began, verdict }));
    }

    /// Awaits `send`, which sends `request`, together with the confirmations that the request needs.
    pub(crate) async fn around(
        &self,
        request: &ScriptRequest,
        send: impl Future<Output = Result<Value>>,
    ) -> Result<Value> {
        if request.renews {
            let since = Instant::now();
            let confirm = async { self.verdict(since).await.allow_lease() };
            return Ok(tokio::try_join!(send, confirm)?.0);
        }
        self.admit().await?;
        if request.call == Call::Read {
            return send.await;
        }
        // Doubt the server if the write fails or is cancelled before it has its outcome.
        let pending = DropGuard::new(self, Self::doubt);
        let since = ago(self.witness.notice());
        self.request(since);
        let reply = send.await?;
        if Reply::is_ok(&reply) {
            let since = since.max(ago(self.witness.notice().max(MAX_FLIGHT)));
            self.confirm_write(since).await.map_err(|error| error.with_retry(Retry::Ambiguous))?;
        }
        DropGuard::dismiss(pending);
        Ok(reply)
    }

    fn oldest_valid_round(&self) -> Instant {
        self.marks.lock().doubted_at.max(ago(MAX_AGE))
    }

    /// Returns whether a call would be admitted or refused without waiting for a round.
    pub(crate) fn admits_now(&self) -> bool {
        let since = self.oldest_valid_round();
        self.last.borrow().as_ref().is_some_and(|round| round.began >= since)
    }

    /// Refuses a call before it is sent, unless the server has a recent confirmation or gets one.
    async fn admit(&self) -> Result<()> {
        let verdict = self.verdict(self.oldest_valid_round());
        // Give up before the caller's timeout, which would make an unsent write ambiguous.
        match Gate::queue_deadline() {
            Some(end) => timeout_at(end, verdict).await.map_err(|_| self.overdue())?.allow_call(),
            None => verdict.await.allow_call(),
        }
    }

    /// Returns the error of a call that has no time left to wait for a round. The last round may know the cause.
    fn overdue(&self) -> Error {
        let failure = self.last.borrow().as_ref().and_then(|round| round.verdict.clone().allow_call().err());
        failure.unwrap_or_else(|| unconnected(unconfirmed(self.witness.silence())))
    }

    async fn confirm_write(&self, since: Instant) -> Result<()> {
        let mut verdict = self.verdict(since).await;
        let end = Instant::now() + PATIENCE;
        let end = Gate::queue_deadline().map_or(end, |deadline| deadline.min(end));
        while matches!(verdict, Verdict::Unknown(_)) && Instant::now() + RETRY_PAUSE < end {
            let failed_at = Instant::now();
            sleep(RETRY_PAUSE).await;
            verdict = self.verdict(failed_at).await;
        }
        verdict.allow_call()
    }

    /// Returns the verdict of a round that began at `since` or later.
    async fn verdict(&self, since: Instant) -> Verdict {
        let mut last = self.last.subscribe();
        loop {
            if let Some(round) = last.borrow_and_update().as_ref().filter(|round| round.began >= since) {
                return round.verdict.clone();
            }
            self.request(since);
            // This cannot fail, because `self` owns the sender.
            let _ = last.changed().await;
        }
    }

    fn request(&self, since: Instant) {
        if self.marks.lock().newest_round.is_none_or(|began| began < since) {
            self.wanted.notify_one();
        }
    }

    pub(crate) fn doubt(&self) {
        self.marks.lock().doubted_at = Instant::now();
    }
}

fn ago(age: Duration) -> Instant {
    let now = Instant::now();
    now.checked_sub(age).unwrap_or(now)
}

fn unconfirmed(cause: &str) -> String {
    format!("the server may no longer be the primary: {cause}")
}
