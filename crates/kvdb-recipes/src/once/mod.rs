//! A job that runs once across replicas (contract 13.22).
//!
//! A job uses a lock with the job's name, and a *record* of the last completed number. The record is the ordinary key
//! `once/<name>`, and holds either a bare number or JSON:
//! `{"number":7,"at":"2026-01-02T03:04:05Z","by":"host:pid","token":42}`. A periodic job adds the tick that it expects
//! next, as `"next":"2026-01-03T03:00:00Z"`. Until a schedule has a record, it uses the hidden key described in
//! [`first_seen`].
//!
//! If the job is already done, a call costs one read. Otherwise, callers queue for the lock and also watch the record. If
//! the runner crashes, the next caller starts within the lock's failover time.
//!
//! If the runner loses the lock, its work is cancelled and it can no longer write the record.

mod calendar;
#[cfg(feature = "cron")]
mod cron;
mod first_seen;
mod next_tick;
mod periodic;
mod timetable;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use kvdb_core::backend::Backoff;
use kvdb_core::for_recipes::{Follow, Keys, Remedy, Report, Step, process_id, sleep, to_json, with};
use kvdb_core::{
    Capabilities, Error, ErrorKind, Event, Handle, KvPair, Kvdb, KvdbExt, LockGuard, LockOptions, Result, Retry,
    Revision, TxnOp, txn,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::Instrument as _;

use self::calendar::{Schedule, format_time, parse_time};
use super::supervisor::{DEFAULT_DRAIN, Ended, JobTimeout, OnFailure, Ownership, Tenure, can_pass, has_tenure};

/// How long a call waits for the lock before it also watches the record.
const WAIT_BEFORE_WATCHING: Duration = Duration::from_millis(200);

/// Runs a job on one of several replicas, either once per period or once per number that you supply.
///
/// Every replica makes the same call. For a periodic job, use [`run_until`](Self::run_until), which retries the job
/// until it succeeds or its period ends:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
/// # let stop = kvdb::recipes::wait_for(&kv, "once/report", kvdb::recipes::Condition::Exists);
/// use kvdb::recipes::{Once, OnceTurn};
///
/// async fn send(turn: OnceTurn) -> anyhow::Result<()> {
///     println!("the report of the day that began at {}", turn.number());
///     Ok(()) // records the day as done
/// }
///
/// let report = Once::new(&kv, "report").every(Duration::from_secs(24 * 3600));
/// report.run_until(stop, send).await?;
/// assert!(report.last().await?.is_some());
/// # Ok(()) }
/// ```
///
/// For a one-off job such as a migration, call [`run`](Self::run) with a number of your choice, for example a schema
/// version. The call returns once that number is done:
///
/// ```
/// # #[tokio::main] async fn main() -> anyhow::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Once, OnceOutcome};
///
/// let schema = Once::new(&kv, "schema");
/// let migrate = async |_| anyhow::Ok("migrated");
/// assert!(matches!(schema.run(7, migrate).await?, OnceOutcome::Ran("migrated")));
/// assert!(matches!(schema.run(7, migrate).await?, OnceOutcome::Done(_)));
/// # Ok(()) }
/// ```
///
/// See [contract 13.22](kvdb_core::contract#13.22) for the exact guarantees.
///
/// The job runs at least once. If repeating it is worse than losing a run, don't use `Once`: store the number in a
/// transaction, and start the job only if your transaction raised the number.
#[derive(Clone, Debug)]
#[doc(alias("cron", "migration"))]
pub struct Once {
    kv: Handle,
    name: String,
    key: String,
    id: String,
    wait: Duration,
    ttl: Option<Duration>,
    period: Option<Duration>,
    offset: Duration,
    schedule: Option<Schedule>,
    drain: Duration,
    job_timeout: JobTimeout,
    on_failure: Option<OnFailure<u64>>,
}

/// The outcome of a call to [`Once::run`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OnceOutcome<T> {
    /// This call ran the work, and the number has been recorded as done.
    Ran(T),
    /// This number or a higher one has already been recorded as done.
    Done(OnceRecord),
}

/// The record of a job's last completed number.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OnceRecord {
    /// The number that was completed.
    pub number: u64,
    /// When the number was recorded, according to the recording process's clock. This is `None` if the record was
    /// written as a bare number.
    pub at: Option<SystemTime>,
    /// The [id](Once::id) of the process that recorded the number.
    pub by: String,
    /// The fencing token of the writer's lock, or zero after a reset.
    token: u64,
    /// The Unix time of the tick that the writer expected next.
    next: Option<Duration>,
    revision: Revision,
}

#[derive(Default, Serialize, Deserialize)]
struct Stored {
    number: u64,
    #[serde(default)]
    at: String,
    #[serde(default)]
    by: String,
    #[serde(default)]
    token: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl OnceRecord {
    fn read(pair: &KvPair) -> Result<Self> {
        let bare = |_| pair.json().map(|number| Stored { number, ..Stored::default() });
        let Stored { number, at, by, token, next } = pair.json().or_else(bare).map_err(|_| {
            let message = "this is not the record of a job: write the last number that is done into it, or delete it";
            Error::new(ErrorKind::Serialization, message).with_key(pair.key.as_str())
        })?;
        let next = next.as_deref().and_then(parse_time);
        Ok(Self { number, at: humantime::parse_rfc3339(&at).ok(), by, token, next, revision: pair.modified_index })
    }
}

/// The right to run a job's work for one number.
///
/// To fence a write with the turn, use `.fenced_by(&turn)`.
#[derive(Clone, Debug)]
pub struct OnceTurn {
    once: Once,
    number: u64,
    /// The Unix time of the following tick, if the job is periodic.
    next: Option<Duration>,
    last: Option<OnceRecord>,
    tenure: Tenure,
    began: Instant,
    /// How long `finish_with` retries after a transient rejection. Zero under [`Once::run`], which returns the error instead.
    refusal_limit: Duration,
    /// Whether this run has started writing the record.
    may_have_written: Arc<AtomicBool>,
    /// The revision of this run's record, once it is written.
    recorded: Arc<OnceLock<Revision>>,
}

has_tenure!(OnceTurn);

/// The result of waiting for a turn.
enum Waited {
    Turn { lock: Ownership<LockGuard>, turn: Box<OnceTurn> },
    Done(OnceRecord),
}

impl Once {
    /// Creates a `Once` for the job with the given name, without contacting the store.
    #[must_use]
    pub fn new(kv: &Handle, name: &str) -> Self {
        let name = kv.info().stored_name(name).into_owned();
        Self {
            kv: kv.clone(),
            key: format!("once/{name}"),
            name,
            id: process_id(),
            wait: Duration::MAX,
            ttl: None,
            period: None,
            offset: Duration::ZERO,
            schedule: None,
            drain: DEFAULT_DRAIN,
            job_timeout: JobTimeout::default(),
            on_failure: None,
        }
    }

    /// Sets how long [`run`](Self::run) waits for another runner or for the store.
    ///
    /// By default, there is no limit. Pass zero if you don't want to wait at all.
    #[must_use]
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets how long the lock stays held after the runner crashes. Defaults to the `lock_ttl` option.
    #[must_use]
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Sets the name that identifies this process in the lock and the record. Defaults to its host name and process id.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Returns the last completed number, along with when it was recorded and by whom.
    ///
    /// # Errors
    /// Returns `Serialization` if the key `once/<name>` holds something other than a record. See also the
    /// [common errors](kvdb_core::Kvdb#errors).
    pub async fn last(&self) -> Result<Option<OnceRecord>> {
        // A strict read can cost a write.
        let is_newest = self.kv.capabilities().contains(Capabilities::LINEARIZABLE_READS);
        let get = self.kv.get(&self.key);
        let get = if is_newest { get } else { get.strict() };
        get.await?.map(|pair| self.read(&pair)).transpose()
    }

    fn read(&self, pair: &KvPair) -> Result<OnceRecord> {
        let record = OnceRecord::read(pair)?;
        if let Some(at) = record.at {
            self.report(Report::Succeeded(at));
        }
        Ok(record)
    }

    fn report(&self, report: Report) {
        self.kv.engine().monitor().report(&self.name, report);
    }

    /// Overwrites the last completed number so that higher numbers run again.
    ///
    /// Pass `None` to clear the record, along with the hidden key that stores when a schedule was first seen. If you
    /// lack permission to delete that key, kvdb only logs a warning. Any work that is currently running will still
    /// record its own number.
    ///
    /// If you reset to a number, replicas in [`run_until`](Self::run_until) pick up the change within about a minute.
    /// Resetting to `None` affects only replicas that start later, because a running replica cannot tell whether the
    /// record was cleared or the store lost it.
    ///
    /// # Errors
    /// Returns one of the [common errors](kvdb_core::Kvdb#errors) if the write fails.
    pub async fn reset(&self, number: Option<u64>) -> Result<()> {
        let write = number.map_or_else(|| Ok(txn::delete(&self.key)), |number| self.record(number, 0, None))?;
        self.kv.txn().then(write).await?.or_err()?;
        if number.is_none() {
            match first_seen::delete(self).await {
                Ok(()) => {}
                Err(error) if Remedy::Restart.ends(&error) => return Err(error),
                Err(error) => tracing::warn!(
                    event = "schedule_not_reset",
                    job = self.name,
                    %error,
                    "the start of this job's schedule may remain, so its next deploy can run a missed tick"
                ),
            }
        }
        Ok(())
    }

    /// Runs `work` on one replica, unless `number` or a higher number is already done.
    ///
    /// One caller runs `work` under a lock and then records the number. The other callers wait until that number or a
    /// higher one is done. If the work fails or its process dies, one of them takes over.
    ///
    /// Each call attempts `work` at most once, and cancels it as soon as the lock is lost. Lower numbers can be
    /// skipped, so a migration should apply every step that its database is missing.
    ///
    /// Options for [`run_until`](Self::run_until), such as [`job_timeout`](Self::job_timeout), don't apply here, and
    /// `run` logs a warning for each one you have set. To limit how long the work takes, wrap it in
    /// `tokio::time::timeout`.
    ///
    /// # Errors
    /// If `work` fails, returns its error, which can be your own error type. Returns `LockLost` if the lock was lost
    /// before the record was written, and `Modified` if another writer recorded this number or a higher one while the
    /// work was running. Returns `InvalidArgument` if an election has the job's name.
    ///
    /// If you have set a [`wait`](Self::wait) limit and it runs out, the error depends on the cause:
    ///
    /// - You get `LockTimeout` if the work is still running elsewhere.
    /// - You get `Recovering` if no process is running the work but the store isn't granting locks yet.
    /// - During an outage, you get the outage's error, which is ambiguous if the record may have been written.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the work and releases the lock in the background.
    pub async fn run<T, E, W>(&self, number: u64, work: impl FnOnce(OnceTurn) -> W) -> Result<OnceOutcome<T>, E>
    where
        E: From<Error>,
        W: IntoFuture<Output = Result<T, E>>,
    {
        let began = Instant::now();
        self.kv.engine().check_lock(&self.name, self.lock_options(began))?;
        self.warn_of_periodic_options();
        self.report(Report::Works("once"));
        let (lock, turn) = match self.retry(began, || self.take_turn(number, self.lock_options(began))).await? {
            Waited::Turn { lock, turn } => (lock, turn),
            Waited::Done(record) => return Ok(self.skip(number, record)),
        };
        let mut value = None;
        let working = async {
            value = Some(work(OnceTurn::clone(&turn)).await?);
            Ok::<_, E>(if turn.recorded.get().is_some() {
                Ok(())
            } else {
                turn.write(Vec::new(), Duration::ZERO).await
            })
        };
        let recorded =
            lock.owned.while_held(working.instrument(turn.span())).await.unwrap_or_else(|lost| Ok(Err(lost)));
        match &recorded {
            Ok(Ok(())) => turn.report(&Ended::Done),
            Ok(Err(error)) if *error == ErrorKind::LockLost => turn.report(&Ended::Lost),
            _ => turn.report(&Ended::Failed("`Once::run` returns the cause".into())),
        }
        lock.release().await;
        match recorded? {
            Ok(()) => {}
            // A write whose reply was lost may have been applied. The lock is released, so the fence prevents it from
            // applying later.
            Err(error) if turn.may_have_written.load(Ordering::Acquire) => {
                match self.retry(began, || self.last()).await {
                    Ok(Some(record)) if record.number >= number => {
                        return Ok(value
                            .filter(|_| turn.has_written(&record))
                            .map_or(OnceOutcome::Done(record), OnceOutcome::Ran));
                    }
                    Ok(_) => return Err(error.into()),
                    Err(_) => return Err(error.with_retry(Retry::Ambiguous).into()),
                }
            }
            Err(error) => return Err(error.into()),
        }
        Ok(OnceOutcome::Ran(value.ok_or_else(|| Error::new(ErrorKind::Internal, "the work has no result"))?))
    }

    /// Retries `step` through outages until the `wait` limit has passed.
    async fn retry<T, F: Future<Output = Result<T>>>(&self, began: Instant, step: impl Fn() -> F) -> Result<T> {
        let may_retry = |error: &Error| {
            let waits = (Remedy::Restart.ends(error) || *error == ErrorKind::LockLost) && began.elapsed() < self.wait;
            if waits {
                tracing::debug!(%error, job = self.name, "waiting for the store");
            }
            waits
        };
        Backoff::retry(step, may_retry).await
    }

    async fn take_turn(&self, number: u64, mut options: LockOptions) -> Result<Waited> {
        let began = Instant::now();
        let is_done = |record: &OnceRecord| record.number >= number;
        if let Some(record) = self.last().await?.filter(is_done) {
            return Ok(Waited::Done(record));
        }
        options.wait = options.wait.map(|wait| wait.saturating_sub(began.elapsed()));
        // Watch the record too, because the lock may pass to a run with a higher number, which this call need not wait for.
        let lock = tokio::select! {
            biased;
            lock = self.kv.lock_opts(&self.name, options) => lock,
            Ok(record) = self.until_done(number) => return Ok(Waited::Done(record)),
        };
        // Reread the record even if the lock is busy, because its holder may be about to find that the number is done.
        let last = match &lock {
            Err(error) if !matches!(error.kind(), ErrorKind::LockTimeout { .. } | ErrorKind::Recovering { .. }) => None,
            _ => self.last().await?,
        };
        if let Some(record) = last.clone().filter(is_done) {
            if let Ok(lock) = lock {
                let _ = lock.release().await;
            }
            return Ok(Waited::Done(record));
        }
        // A runner can keep its lock through a restart of the store.
        if lock.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::Recovering { .. }))
            && let Some(holder) = self.kv.lock_holder(&self.name).await?
        {
            let busy = Error::new(ErrorKind::LockTimeout { holder: Some(holder.id) }, "another process runs the job");
            return Err(busy.with_key(self.name.as_str()));
        }
        let lock = Ownership::new(lock?);
        lock.owned.ensure_held()?;
        let turn = OnceTurn {
            once: self.clone(),
            number,
            next: None,
            last,
            tenure: lock.tenure(),
            began: Instant::now(),
            refusal_limit: Duration::ZERO,
            may_have_written: Arc::default(),
            recorded: Arc::default(),
        };
        Ok(Waited::Turn { lock, turn: Box::new(turn) })
    }

    async fn until_done(&self, number: u64) -> Result<OnceRecord> {
        sleep(WAIT_BEFORE_WATCHING).await;
        let mut follow = Follow::new(&self.kv, Keys::Key(self.key.clone()));
        loop {
            if let Step::Event(Event::Put(pair)) = follow.next().await?
                && let Some(record) = self.read(&pair).ok().filter(|record| record.number >= number)
            {
                return Ok(record);
            }
        }
    }

    fn skip<T>(&self, number: u64, record: OnceRecord) -> OnceOutcome<T> {
        if record.number > number {
            self.warn_of_skip(&format!("number {number}"), &record);
        }
        OnceOutcome::Done(record)
    }

    fn warn_of_skip(&self, what: &str, record: &OnceRecord) {
        let OnceRecord { number, by, .. } = record;
        let key = &self.key;
        tracing::warn!(
            event = "job_skipped",
            job = self.name,
            "{what} is skipped, because `{by}` has recorded {number}; if that is wrong, write the last number that is done \
             into the key `{key}`"
        );
    }

    fn warn_of_periodic_options(&self) {
        let options = [
            ("job_timeout", self.job_timeout.0.is_some()),
            ("every", self.period.is_some()),
            ("offset", !self.offset.is_zero()),
            ("schedule", self.schedule.is_some()),
            ("drain", self.drain != DEFAULT_DRAIN),
            ("on_failure", self.on_failure.is_some()),
        ];
        for (option, _) in options.into_iter().filter(|(_, is_set)| *is_set) {
            self.warn_of_ignored(option, "run_until");
        }
    }

    fn warn_of_ignored(&self, option: &str, call: &str) {
        tracing::warn!(
            event = "option_ignored",
            job = self.name,
            option,
            "this call ignores `{option}`, which applies only to `Once::{call}`"
        );
    }

    fn lock_options(&self, began: Instant) -> LockOptions {
        let wait = Some(self.wait.saturating_sub(began.elapsed()));
        with!(
            LockOptions::default(),
            id = Some(self.id.clone()),
            wait,
            ttl = self.ttl,
            role = kvdb_core::for_recipes::LockRole::Runner
        )
    }

    fn record(&self, number: u64, token: u64, next: Option<Duration>) -> Result<TxnOp> {
        let at = humantime::format_rfc3339_seconds(self.kv.engine().now().max(SystemTime::UNIX_EPOCH)).to_string();
        let next = next.and_then(|tick| format_time(Duration::from_secs(tick.as_secs())));
        Ok(txn::put(&self.key, to_json(&Stored { number, at, by: self.id.clone(), token, next })?))
    }
}

impl OnceTurn {
    /// Returns the number of this run.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Returns the last number that was completed before this run.
    #[must_use]
    pub fn last(&self) -> Option<u64> {
        self.last.as_ref().map(|record| record.number)
    }

    /// Writes the work's results and the completion record atomically, so that the results are written only once.
    ///
    /// Call this as the last step of your work.
    ///
    /// During an outage, this method keeps retrying until the lock is lost and the work is cancelled. If the store's
    /// reply is lost, it reads the record to find out whether the write succeeded. Under [`Once::run_until`], it also
    /// retries transient rejections, such as `StorageFull`, for one TTL.
    ///
    /// # Errors
    /// Returns `LockLost` if the lock has been lost, and `Modified` if this number or a higher one was recorded in the
    /// meantime. The error is ambiguous if a reply was lost and a later run has since replaced the record. See
    /// [`txn_opts`](kvdb_core::Kvdb::txn_opts) for other errors.
    pub async fn finish_with(self, results: impl IntoIterator<Item = TxnOp>) -> Result<()> {
        self.write(results.into_iter().collect(), self.refusal_limit).await
    }

    async fn write(&self, results: Vec<TxnOp>, refusal_limit: Duration) -> Result<()> {
        let Once { kv, key, .. } = &self.once;
        let began = Instant::now();
        let may_retry =
            |error: &Error| Remedy::Restart.ends(error) || (can_pass(kv, error) && began.elapsed() < refusal_limit);
        let mut known = self.last.as_ref().map_or(Revision::ZERO, |record| record.revision);
        let mut is_unknown = false;
        self.may_have_written.store(true, Ordering::Release);
        let mut backoff = Backoff::new();
        let revision = loop {
            // The condition ensures that at most one of the retries is applied.
            let unchanged = kv.txn().fenced_by(self).when(txn::modified(key).eq(known));
            let record = self.once.record(self.number, self.tenure.fence.token().get(), self.next)?;
            let failed = match results.iter().cloned().chain([record]).fold(unchanged, |all, op| all.then(op)).await {
                Ok(reply) if reply.succeeded => break reply.revision,
                reply => reply.err(),
            };
            is_unknown |= failed.as_ref().is_some_and(|error| error.retry() == Retry::Ambiguous);
            // If the record has been replaced or cannot be read, it cannot prove whether an earlier write was applied.
            let doubt = move |error: Error| if is_unknown { error.with_retry(Retry::Ambiguous) } else { error };
            match self.once.last().await {
                Ok(Some(record)) if self.has_written(&record) && (is_unknown || results.is_empty()) => {
                    break record.revision;
                }
                Ok(Some(record)) if record.number >= self.number => {
                    return Err(doubt(failed.unwrap_or_else(changed_record)));
                }
                Ok(record) => {
                    known = record.map_or(Revision::ZERO, |record| record.revision);
                    if let Some(error) = failed.filter(|error| !may_retry(error)) {
                        return Err(error);
                    }
                }
                Err(error) if !may_retry(&error) => return Err(doubt(error)),
                Err(_) => {}
            }
            backoff.pause().await;
        };
        self.recorded.get_or_init(|| revision);
        Ok(())
    }

    fn span(&self) -> tracing::Span {
        tracing::info_span!("once", job = self.once.name, number = self.number)
    }

    fn report(&self, ended: &Ended) {
        let Self { once, number, .. } = self;
        let outcome = match ended {
            Ended::Done => {
                once.report(Report::Succeeded(once.kv.engine().now()));
                "finished"
            }
            Ended::Failed(error) => {
                tracing::warn!(event = "work_failed", job = once.name, number, error = &**error, "a job failed");
                "failed"
            }
            Ended::Lost => "lost",
        };
        once.report(Report::Attempt { recipe: "once", outcome, duration: Some(self.began.elapsed()) });
    }

    fn has_written(&self, record: &OnceRecord) -> bool {
        record.number == self.number && record.token == self.tenure.fence.token().get() && record.by == self.once.id
    }
}

fn changed_record() -> Error {
    Error::new(ErrorKind::Modified, "this number or a higher one was recorded while the work ran")
}
