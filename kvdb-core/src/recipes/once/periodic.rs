//! A job that runs once in each period (contract 13.33).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use tokio::time::Instant;
use tracing::Instrument as _;

use super::{Once, OnceTurn, Waited};
use crate::monitor::Report;
use crate::recipes::supervisor::{Ended, Failure, JobTimeout, OnFailure, RetryDelay, Supervisor};
use crate::{Error, Kvdb as _, LockOptions, Result};

/// How often a wait reads the wall clock, which can be set and goes on while a machine is suspended.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

impl Once {
    /// Sets the period of [`run_until`](Self::run_until), in whole seconds. Periods count from 1970-01-01, a Thursday, 00:00 UTC.
    #[must_use]
    pub const fn every(mut self, period: Duration) -> Self {
        self.period = period;
        self
    }

    /// Moves the beginning of each period, in whole seconds: a daily job with an offset of two hours runs at 02:00 UTC.
    #[must_use]
    pub const fn offset(mut self, offset: Duration) -> Self {
        self.offset = offset;
        self
    }

    /// Sets the time after which [`run_until`](Self::run_until) drops an attempt, as a failure. Default: no limit, and a warning
    /// after 10 minutes. Work that blocks its thread is dropped at its next `.await`.
    #[must_use]
    pub const fn job_timeout(mut self, limit: Duration) -> Self {
        self.job_timeout = JobTimeout(Some(limit));
        self
    }

    /// Sets how long work may go on after [`OnceTurn::leaving`]. Default: 10 s.
    #[must_use]
    pub const fn drain(mut self, drain: Duration) -> Self {
        self.drain = drain;
        self
    }

    /// Calls `report` with the turn's number whenever the work of [`run_until`](Self::run_until) fails, panics, or outlasts the
    /// job timeout or the drain time. Each failure is also logged as a warning. `report` must not block.
    #[must_use]
    pub fn on_failure(mut self, report: impl Fn(u64, Failure) + Send + Sync + 'static) -> Self {
        self.on_failure = OnFailure(Arc::new(report));
        self
    }

    /// Runs `work` on one replica in [each period](Self::every), beginning with the current one, until `stop` resolves.
    ///
    /// [`OnceTurn::number`] is the Unix second at which the period began. `Ok` records the period as done, also after
    /// [`OnceTurn::leaving`]. After a failure another replica tries, and this one tries again after a backoff of 1 s to 30 s,
    /// until the period is done or over. Running work may outlast its period. Missed periods are skipped.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::{prelude::*, recipes::*}; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// # let stop = tokio::time::sleep(Duration::from_millis(50));
    /// async fn report(turn: OnceTurn) -> anyhow::Result<()> {
    ///     println!("the report of the day that began at {}", turn.number());
    ///     Ok(())
    /// }
    /// Once::new(&kv, "report").every(Duration::from_secs(24 * 3600)).run_until(stop, report).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// A wrong configuration, at the start. Later only errors that cannot pass, see [contract 13.31](crate::contract#13.31).
    ///
    /// # Cancel safety
    /// If the future is dropped, the work is dropped without a drain.
    pub async fn run_until<W, E>(&self, stop: impl Future, mut work: impl FnMut(OnceTurn) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        if self.period.is_zero() || self.period.subsec_nanos() > 0 || self.offset.subsec_nanos() > 0 {
            let message = "a periodic job needs `.every(..)` with at least 1 s; period and offset are whole seconds";
            return Err(Error::invalid(message).with_key(self.name.as_str()));
        }
        self.job_timeout.check(&self.name)?;
        self.kv.engine().check_lock(&self.name, self.lock_options(Instant::now()))?;
        self.report(Report::Works("once"));
        self.report(Report::Period(self.period));
        let supervisor = Supervisor::new(&self.kv, &self.name, self.drain);
        let periods = async {
            let last = supervisor.start(|| self.last()).await?.flatten();
            if last.is_some_and(|last| last.number >= self.current_period()) {
                supervisor.check_writes(&self.name, self.lock_options(Instant::now())).await?;
            }
            while !supervisor.is_stopping() {
                let number = self.current_period();
                self.run_period(&supervisor, number, &mut work).await?;
                while !supervisor.is_stopping() && self.current_period() == number {
                    supervisor.pause(self.rest_of(number).min(CLOCK_CHECK_INTERVAL)).await?;
                }
            }
            Ok(())
        };
        supervisor.run(stop, periods).await
    }

    /// Returns when the period is done or over, or the call stops.
    async fn run_period<W, E>(
        &self,
        supervisor: &Supervisor<'_>,
        number: u64,
        work: &mut impl FnMut(OnceTurn) -> W,
    ) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let options = LockOptions {
            wait: Some(Duration::MAX),
            hold: Some(Duration::ZERO),
            cancellation: supervisor.cancellation(),
            ..self.lock_options(Instant::now())
        };
        let is_due = || !supervisor.is_stopping() && self.current_period() == number;
        let mut backoff = RetryDelay::DEFAULT;
        while is_due() {
            let (lock, mut turn) = match supervisor.retry(|| self.take_turn(number, options.clone())).await? {
                Some(Waited::Turn { lock, turn }) => (lock, turn),
                // A higher number of the past is that of another period or offset, and needs no warning.
                Some(Waited::Done(record)) if record.number > self.unix_time().as_secs() => {
                    self.skip::<()>(number, record);
                    break;
                }
                _ => break,
            };
            if !is_due() {
                lock.release().await;
                break;
            }
            turn.refusal_limit = self.ttl.unwrap_or_else(|| self.kv.lock_ttl());
            let attempt = self.job_timeout.apply(supervisor.attempt(|| work(OnceTurn::clone(&turn))));
            let mut ended = supervisor.supervise(&lock, attempt.instrument(turn.span())).await;
            if matches!(ended, Ended::Done) && !turn.is_finished.load(Ordering::Acquire) {
                ended = supervisor.record(&*lock.owned, || turn.write(Vec::new(), Duration::ZERO)).await;
            }
            turn.report(&ended);
            let is_done = matches!(ended, Ended::Done);
            if let Ended::Failed(failure) = ended {
                (self.on_failure.0)(number, failure);
            }
            lock.release().await;
            if is_done {
                break;
            }
            supervisor.pause(backoff.next_pause().min(self.rest_of(number))).await?;
        }
        Ok(())
    }

    fn unix_time(&self) -> Duration {
        self.kv.engine().now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    /// Returns the Unix second at which the current period began.
    fn current_period(&self) -> u64 {
        let now = self.unix_time().as_secs();
        let period = self.period.as_secs();
        now.checked_sub(self.offset.as_secs() % period).map_or(0, |shifted| now - shifted % period)
    }

    fn rest_of(&self, number: u64) -> Duration {
        Duration::from_secs(number).saturating_add(self.period).saturating_sub(self.unix_time())
    }
}
