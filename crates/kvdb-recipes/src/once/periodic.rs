//! A job that runs once in each period (contract 13.33 and 13.39).

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_core::for_recipes::{LockPurpose, Report, with};
use kvdb_core::{Error, KvdbExt as _, LockOptions, Result};
use tokio::time::Instant;
use tracing::Instrument as _;

use super::calendar::{Calendar, Period, Schedule, format_time};
use super::first_seen::FirstSeen;
use super::next_tick::NextTick;
use super::timetable::{Done, Timetable};
use super::{Once, OnceTurn, Waited};
use crate::supervisor::{Ended, Failure, JobTimeout, OnFailure, RetryDelay, Supervisor};

/// The interval at which an idle replica rereads the record and the wall clock. Unlike a timer, the wall clock can be set, and
/// keeps running while the machine is suspended.
const CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// If more periods than this were missed in a row, the last warning covers the rest.
const MOST_LOGGED_PERIODS: usize = 100;

impl Once {
    /// Sets the period for [`run_until`](Self::run_until), in whole seconds.
    ///
    /// Periods are counted from 00:00 UTC on 1970-01-01, which was a Thursday.
    ///
    /// If the job has no record yet, it runs immediately for the current period. A job that uses
    /// [`schedule`](Self::schedule) waits instead.
    ///
    /// To skip that first run, record the current Unix time with `reset` before you deploy. Changing the period may add
    /// or skip one run.
    #[must_use]
    pub const fn every(mut self, period: Duration) -> Self {
        self.period = Some(period);
        self
    }

    /// Makes [`run_until`](Self::run_until) follow a calendar instead of the fixed period set by
    /// [`every`](Self::every).
    ///
    /// `next_tick` must return the first tick after the time it is given, or `None` if there are no more ticks. Its
    /// result must depend only on that argument. Each tick starts a period that lasts until the next tick. For a cron
    /// expression, use `Once::cron` instead.
    ///
    /// If the job has no record yet, it waits for its first tick. Deploying a schedule that moves a tick into the past
    /// doesn't trigger a run, unless the same schedule was already deployed before that tick and then rolled back.
    /// After the last tick, `run_until` logs a warning and waits for `stop`.
    ///
    /// A skipped tick is logged as `tick_skipped`, with its number. To run it, `reset` the job to that number minus
    /// one.
    #[must_use]
    pub fn schedule(mut self, next_tick: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static) -> Self {
        self.schedule = Some(Schedule(Arc::new(next_tick)));
        self
    }

    /// Shifts the start of each period by `offset`, in whole seconds.
    ///
    /// For example, a daily job with an offset of two hours runs at 02:00 UTC.
    ///
    /// Changing the offset doesn't repeat a run. The next one begins at least half a period after the last one.
    #[must_use]
    pub const fn offset(mut self, offset: Duration) -> Self {
        self.offset = offset;
        self
    }

    /// Sets how long an attempt may take before [`run_until`](Self::run_until) cancels it and counts it as a failure.
    ///
    /// By default, there is no limit, but a warning is logged after 10 minutes. If the work blocks its thread, it isn't
    /// cancelled until its next `.await`.
    #[must_use]
    pub const fn job_timeout(mut self, limit: Duration) -> Self {
        self.job_timeout = JobTimeout(Some(limit));
        self
    }

    /// Sets how long the work may keep running after [`OnceTurn::leaving`] resolves. Defaults to 10 seconds.
    #[must_use]
    pub const fn drain(mut self, drain: Duration) -> Self {
        self.drain = drain;
        self
    }

    /// Registers a callback for failed attempts in [`run_until`](Self::run_until).
    ///
    /// `report` is called with the turn's number whenever the work fails, panics, or exceeds the job timeout or the
    /// drain time. The callback must not block. Each failure is also logged as a warning.
    #[must_use]
    pub fn on_failure(mut self, report: impl Fn(u64, Failure) + Send + Sync + 'static) -> Self {
        self.on_failure = Some(OnFailure(Arc::new(report)));
        self
    }

    /// Runs `work` on one replica in each period, until `stop` resolves.
    ///
    /// Define the periods with [`every`](Self::every) or [`schedule`](Self::schedule). Inside the work,
    /// [`OnceTurn::number`] returns the period's start as a Unix timestamp in seconds. See [`Once`] for an example.
    ///
    /// Returning `Ok` records the period as done, even after [`OnceTurn::leaving`] has resolved. If the work fails,
    /// another replica attempts it, and this replica retries after a backoff of 1 to 30 seconds, which jitter shortens by
    /// up to half. Retries continue until an attempt succeeds or the period ends.
    ///
    /// Work that has already started may run past the end of its period, and missed periods are logged as
    /// `period_skipped` and skipped. While a
    /// replica is idle, it reads the record once a minute so that it notices a [`reset`](Self::reset).
    ///
    /// # Errors
    /// Returns an error at startup if the configuration is invalid. Returns `InvalidArgument` if an election has the
    /// job's name, or if the schedule keeps returning ticks that aren't after its argument, even for arguments up to two
    /// hours later. Otherwise, once running, it fails only on unrecoverable errors (see [contract 13.31](kvdb_core::contract#13.31)).
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work without giving it time to drain.
    pub async fn run_until<W, E>(&self, stop: impl Future, mut work: impl FnMut(OnceTurn) -> W) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let named = |error: Error| error.with_key(self.name.as_str());
        let calendar = Calendar::of(self).map_err(named)?;
        let mut timetable =
            Timetable { calendar, started: self.unix_time(), done: None, sighting: None, logged_until: Duration::ZERO };
        timetable.due().map_err(named)?;
        self.job_timeout.check(&self.name)?;
        self.kv.engine().check_lock(&self.name, self.lock_options(Instant::now()))?;
        if self.wait != Duration::MAX {
            self.warn_of_ignored("wait", "run");
        }
        self.report(Report::Works("once"));
        if let Some(period) = self.period {
            self.report(Report::Period(period));
        }
        let supervisor = Supervisor::new(&self.kv, &self.name, self.drain);
        let periods = async {
            timetable.done = supervisor.start(|| self.last()).await?.flatten().as_ref().map(Done::from);
            let mut first_seen = FirstSeen::Nothing;
            supervisor.unless_stopped(Box::pin(first_seen.update(self, &mut timetable))).await;
            let mut next_tick = NextTick::default();
            supervisor.unless_stopped(Box::pin(next_tick.update(self, &timetable))).await;
            if let Some(number) = timetable.skipped()? {
                self.warn_of_skipped_tick(number);
            }
            if timetable.due()?.is_none_or(|due| due > self.unix_time()) {
                Box::pin(supervisor.check_writes(&self.name, self.lock_options(Instant::now()))).await?;
            }
            let mut has_ended = false;
            while !supervisor.is_stopping() {
                let now = self.unix_time();
                if timetable.done.is_some_and(|done| done.number > now.as_secs()) {
                    timetable.done = self.wait_while_ahead(&supervisor, &timetable.calendar).await?;
                    continue;
                }
                let due = timetable.due()?;
                self.report(Report::Due(due));
                if due.is_none() && !has_ended {
                    tracing::warn!(event = "schedule_ended", job = self.name, "the schedule has no further tick");
                }
                has_ended = due.is_none();
                if let Some(due) = due.filter(|due| *due <= now) {
                    let period = timetable.calendar.current(due, now)?;
                    self.run_period(&supervisor, &mut timetable, &period, &mut work).await?;
                    // Update the hidden key even during shutdown, so that it does not remain after the first run is recorded.
                    if supervisor.is_stopping() && timetable.done.is_some() {
                        Box::pin(first_seen.update(self, &mut timetable)).await;
                    }
                } else {
                    self.idle(&supervisor, &mut timetable, due).await?;
                }
                supervisor.unless_stopped(Box::pin(first_seen.update(self, &mut timetable))).await;
                supervisor.unless_stopped(Box::pin(next_tick.update(self, &timetable))).await;
            }
            Ok(())
        };
        supervisor.run(stop, periods).await
    }

    fn warn_of_skipped_tick(&self, number: u64) {
        tracing::warn!(
            event = "tick_skipped",
            job = self.name,
            number,
            "the tick at {} is skipped, because the schedule was changed after it; to run it, write {} into the key `{}`",
            format_time(Duration::from_secs(number)).unwrap_or_default(),
            number.saturating_sub(1),
            self.key
        );
    }

    /// Logs each period before the period `number` that has had no successful run, unless this replica has done so.
    fn warn_of_missed_periods(&self, timetable: &mut Timetable<'_>, number: u64) -> Result<()> {
        let mut missed = timetable.due()?.map(|due| due.max(timetable.logged_until));
        if timetable.done.is_none() && self.period.is_some() {
            // The job was due from this replica's start, which is within a period.
            missed = missed
                .map(|due| timetable.calendar.current(due, due))
                .transpose()?
                .map(|it| Duration::from_secs(it.number));
        }
        timetable.logged_until = Duration::from_secs(number);
        let time = |second| format_time(Duration::from_secs(second)).unwrap_or_default();
        for count in 1..=MOST_LOGGED_PERIODS {
            let Some(skipped) = missed.map(|tick| tick.as_secs()).filter(|tick| *tick < number) else { break };
            let rest = if count == MOST_LOGGED_PERIODS {
                format!(", and so is each one before {}", time(number))
            } else {
                String::new()
            };
            tracing::warn!(
                event = "period_skipped",
                job = self.name,
                number = skipped,
                "the period that began at {} ended without a successful run, and is skipped{rest}",
                time(skipped)
            );
            missed = timetable.calendar.after(skipped)?;
        }
        Ok(())
    }

    /// Sleeps until the job is due, but for at most a minute. If it has slept a full minute and the job is still not due,
    /// rereads the record.
    async fn idle(
        &self,
        supervisor: &Supervisor<'_>,
        timetable: &mut Timetable<'_>,
        due: Option<Duration>,
    ) -> Result<()> {
        let pause = self.pause_until(due);
        supervisor.pause(pause).await?;
        if pause < CHECK_INTERVAL || due.is_some_and(|due| due <= self.unix_time()) {
            return Ok(());
        }
        // A plain read is enough, because a stale record is harmless. A strict read can cost a write.
        let read = async { self.kv.get(&self.key).await?.map(|pair| self.read(&pair)).transpose() };
        match supervisor.unless_stopped(Box::pin(read)).await {
            // Ignore a record from the future until the next tick, because the writer's clock may be only slightly ahead.
            Some(Ok(Some(record))) if record.number <= self.unix_time().as_secs() => timetable.learn(&record),
            Some(Err(error)) => supervisor.tolerate(error)?,
            _ => {}
        }
        Ok(())
    }

    /// Waits until the record's number is no longer in the future, and returns the record. The job is reported as overdue
    /// in the meantime.
    async fn wait_while_ahead(&self, supervisor: &Supervisor<'_>, calendar: &Calendar<'_>) -> Result<Option<Done>> {
        let mut logged = None;
        loop {
            let last = supervisor.retry(|| self.last()).await?.flatten();
            let now = self.unix_time().as_secs();
            let Some(record) = last.as_ref().filter(|record| record.number > now) else {
                return Ok(last.as_ref().map(Done::from));
            };
            if logged.replace(record.number) != Some(record.number) {
                self.warn_of_skip("each period", record);
            }
            self.report(Report::Due(Some(Duration::ZERO)));
            supervisor.pause(self.pause_until(calendar.after(now)?)).await?;
        }
    }

    /// Attempts the work until the period is recorded as done, the period ends, or shutdown begins.
    async fn run_period<W, E>(
        &self,
        supervisor: &Supervisor<'_>,
        timetable: &mut Timetable<'_>,
        period: &Period,
        work: &mut impl FnMut(OnceTurn) -> W,
    ) -> Result<()>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let Period { number, ends } = *period;
        let options = with!(
            self.lock_options(Instant::now()),
            wait = Some(Duration::MAX),
            hold = Some(Duration::ZERO),
            cancellation = supervisor.cancellation(),
            purpose = LockPurpose::Job
        );
        let is_due = || !supervisor.is_stopping() && (Duration::from_secs(number)..ends).contains(&self.unix_time());
        let mut backoff = RetryDelay::DEFAULT;
        while is_due() {
            let (lock, mut turn) = match supervisor.retry(|| Box::pin(self.stand_by(number, &options))).await? {
                Some(Waited::Turn { lock, turn }) => (lock, turn),
                Some(Waited::Done(record)) => {
                    timetable.learn(&record);
                    break;
                }
                None => break,
            };
            // With a relative schedule, such as "an hour later", replicas compute different ticks until they have seen
            // the same record.
            if let Some(record) = &turn.last {
                timetable.learn(record);
            }
            if !is_due() || timetable.due()?.is_none_or(|due| due > self.unix_time()) {
                lock.release().await;
                break;
            }
            // A record from a reset or from `run` doesn't say which periods have run.
            if turn.last.as_ref().is_none_or(|record| record.next.is_some()) {
                self.warn_of_missed_periods(timetable, number)?;
            }
            turn.next = Some(ends).filter(|ends| *ends != Duration::MAX);
            turn.refusal_limit = self.ttl.unwrap_or_else(|| self.kv.lock_ttl());
            let attempt = self.job_timeout.apply(supervisor.attempt(|| work(OnceTurn::clone(&turn))));
            let mut ended = supervisor.supervise(&lock, attempt.instrument(turn.span())).await;
            if matches!(ended, Ended::Done) && turn.recorded.get().is_none() {
                ended = supervisor.record(&*lock.owned, || turn.write(Vec::new(), Duration::ZERO)).await;
            }
            turn.report(&ended);
            if let (Ended::Failed(failure), Some(report)) = (ended, &self.on_failure) {
                (report.0)(number, failure);
            }
            lock.release().await;
            if let Some(&revision) = turn.recorded.get() {
                timetable.done = Some(Done { number, next: turn.next, revision });
                break;
            }
            supervisor.pause(backoff.next_pause().min(self.pause_until(Some(ends)))).await?;
        }
        Ok(())
    }

    /// Takes a turn, or waits without writing while another replica runs the period. If that replica fails, the others
    /// queue for the lock, so that each gets a turn.
    async fn stand_by(&self, number: u64, options: &LockOptions) -> Result<Waited> {
        match self.take_turn(number, with!(options.clone(), role = kvdb_core::for_recipes::LockRole::Standby)).await {
            Err(error) if error.is_lock_busy() && !options.cancellation.is_cancelled() => {
                self.take_turn(number, options.clone()).await
            }
            waited => waited,
        }
    }

    fn unix_time(&self) -> Duration {
        self.kv.engine().now().duration_since(UNIX_EPOCH).unwrap_or_default()
    }

    fn pause_until(&self, time: Option<Duration>) -> Duration {
        time.unwrap_or(Duration::MAX).saturating_sub(self.unix_time()).min(CHECK_INTERVAL)
    }
}
