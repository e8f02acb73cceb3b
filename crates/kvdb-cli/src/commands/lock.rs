use std::ffi::OsString;
use std::io::{IsTerminal as _, stderr};
use std::num::NonZeroU32;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use futures_util::FutureExt as _;
use kvdb::prelude::*;
use kvdb::recipes::Election;
use kvdb::{LockLayout, LockMode, Operation};

use crate::failure::Failure;
use crate::job::{self, Grace, Job, JobOptions};
use crate::last_run::LastRun;
use crate::output::{Output, note};
use crate::signals::Signals;
use crate::slashes::Subject;
use crate::store::{self, Context, MissingFile};
use crate::{arguments, child, key, outage};

/// Run a command while holding a lock
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb lock nightly -- ./backup.sh
  kvdb lock nightly --wait 5s -- ./backup.sh    give up after 5 seconds
  kvdb lock nightly --wait 0s -- ./backup.sh    only if the lock is free now
  kvdb lock report --min-interval 30m --wait 20m -- ./report.sh
                                                hourly, on one of several hosts
  kvdb lock builds --holders 3 -- make          at most three at a time
  kvdb lock nightly -- sh -c 'echo token $KVDB_FENCING_TOKEN'
  kvdb lock nightly -- kvdb put backed-up today --fenced
                                                writes only under the lock
  kvdb --store 'etcd://host?lock_layout=etcd' lock nightly -- ./backup.sh
                                                shared with `etcdctl lock`

Exits with the code of the command. Exit code 5 has two meanings: the lock was not free in time, or the store did not reply. \
--conflict-exit-code replaces 5 only if the store names another holder, so not for a file that \
another process has open without sharing it. While the store cannot be reached, kvdb keeps trying until --wait is over. Without \
--wait, an explicit --timeout limits the first contact.

With --min-interval, a run that exits with 0 is recorded in the key last-run/NAME; delete that key to allow the next run immediately. \
A skipped run exits with 0. If the record cannot be written, kvdb exits with 1. Under cron, use half the period as the interval, \
and a shorter --wait above zero, so that a waiting host takes over from a run that fails.

A Redis that is new or has restarted, and PostgreSQL after a failover, grant no lock for 17s, so that earlier holders can stop. That time \
doesn't count against --wait, unless it is longer than an explicit --timeout. For tests, add ?recovery_delay=0s to the URI.

The command gets the store and the domain in KVDB_URL, without a password that only --store had. If you set KVDB_URL and \
--store, the command keeps your KVDB_URL.

KVDB_FENCING_TOKEN increases with every holder. A service that the command writes to can reject a smaller token than the last.

The command is ended before another process can get the lock. If the store cannot be reached, the command gets TERM and then \
KILL, with every process that it started, and kvdb exits with 1. With the defaults, a TTL of 16s and a grace of 4s, TERM comes 10s \
after the last successful keep-alive and KILL after 14s, or after about 8s and 12s on a ZooKeeper ensemble. A second process, \
`kvdb __supervise`, does the same if kvdb itself is killed or stopped.

Work can overlap with the next holder in these cases:
  - The command ends and leaves processes in the background. kvdb prints a
    note; --wait-all keeps the lock until they have ended.
  - A process belongs to another user, as after `-- sudo job.sh`, so kvdb may
    not signal it. kvdb warns; write `sudo kvdb lock` instead.
  - Both kvdb processes are killed together, as by `pkill -9 -f kvdb`.
  - Somebody breaks the lock, or the machine is suspended. Use --fenced.

Processes of the command are found by the environment variable KVDB_JOB: on Linux `env -u KVDB_JOB setsid -f COMMAND` starts one that may \
continue without the lock.

The terminal works as without kvdb. TERM, INT and HUP that a process sends to kvdb are passed on to all processes of the command, or \
with --kill-mode mixed to the command alone. A second TERM or INT, half a second later or more, kills them. QUIT, USR1, USR2, ALRM \
and WINCH are passed on to the command alone. A signal that was ignored, as under nohup, stays ignored.")]
pub(crate) struct Lock {
    /// The name of the lock
    #[arg(value_parser = key::parse)]
    name: String,
    /// How long to wait while others hold the lock [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    wait: Option<Duration>,
    /// The exit code, from 0 to 255, if others still hold the lock after --wait [default: 5]
    #[arg(long, value_name = "N")]
    conflict_exit_code: Option<u8>,
    /// How long the lock outlives a crash [default: 16s]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    ttl: Option<Duration>,
    /// The time between TERM and KILL [default: a quarter of the TTL]
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration)]
    grace: Option<Duration>,
    /// Let this many commands run at the same time; all must name the same number
    #[arg(long, value_name = "N")]
    holders: Option<NonZeroU32>,
    /// Skip the command if a successful run with this option began less than this long ago
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, conflicts_with = "holders")]
    min_interval: Option<Duration>,
    /// The name of this holder, which others see while they wait [default: user, host and process]
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    job: JobOptions,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// How long to wait for a file that another process has open, unless `--wait` is given. Matches a lock's default wait.
const DEFAULT_WAIT: Duration = Duration::from_mins(5);

impl Lock {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.outlasts_outages = true;
        context.missing_file = MissingFile::Create;
        context.subject = Some(Subject::Lock(self.name.clone()));
        context.require_store("a lock in a new file would exclude nobody")?;
        let mut signals = Signals::for_job()?;
        let started = Instant::now();
        let in_uri = store::parse(context.uri())?.option("lock_wait").and_then(|text| arguments::duration(text).ok());
        let left = || self.wait.or(in_uri).unwrap_or(DEFAULT_WAIT).saturating_sub(started.elapsed());
        let open = async {
            if context.timeout.is_none() || self.wait.or(in_uri).is_some() {
                return outage::outlast(left(), async || self.open(context).await).await;
            }
            let kv = self.open(context).await?;
            outage::require_reply(kv.lock_holder(&self.name).await).map(|()| kv)
        };
        let kv = signals.interrupt(open).await?;
        outage::outlast_recovery(context, &kv);
        let outcome = self.run_command(&kv, context, left, &mut signals).await;
        store::close(&kv, outcome).await
    }

    /// Opens the store. Waits for a file that another process has open, because that process usually holds the lock.
    async fn open(&self, context: &Context) -> Result<Handle, Failure> {
        let wait = self.wait.unwrap_or(DEFAULT_WAIT);
        match context.open_within(wait).await {
            Err(Failure::Store(error)) if *error.kind() == ErrorKind::AlreadyOpen => {
                let message = format!("another process has the file open, and did not close it within {wait:?}");
                let error = Error::new(ErrorKind::LockTimeout { holder: None }, message).with_source(error);
                Err(error.with_operation(Operation::Lock).with_key(self.name.as_str()).into())
            }
            opened => opened,
        }
    }

    async fn run_command(
        &self,
        kv: &Handle,
        context: &Context,
        left: impl Fn() -> Duration,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let grace = Grace::of_lock(kv, self.ttl, self.grace)?;
        let key = format!("last-run/{}", self.name);
        let last_run = self.min_interval.map(|interval| LastRun { kv, key, interval, out: context.out });
        // Skipping needs no lock. Ignore a failed read, because the wait for the lock may still survive the outage.
        if let Some(last_run) = &last_run
            && signals.interrupt(async { Ok(last_run.skips(false).await.unwrap_or(false)) }).await?
        {
            return Ok(());
        }
        let holders = self.holders.map_or(1, |holders| holders.get() as usize);
        let lock = signals.interrupt(while_reporting(kv, &self.name, holders, self.acquire(kv, left))).await;
        let lock = lock.map_err(|failure| self.with_conflict_code(failure, context.out))?;
        if let Some(last_run) = &last_run
            && let skips @ (Ok(true) | Err(_)) = signals.interrupt(last_run.skips(true)).await
        {
            job::report_release("lock", lock.release().await);
            return skips.map(drop);
        }
        let variables = child::as_holder(&context.for_child(), &lock.fence(), lock.id());
        let began = SystemTime::now();
        let mut command = Job::new(&self.command, &variables, self.job, grace);
        let ended = command.run(&lock, signals).await;
        // If the lock expired before the command ended by itself, the command was not protected.
        let expired = !lock.is_held();
        let recorded = match (&last_run, &ended) {
            (Some(last_run), Ok(status)) if status.success() && !expired => last_run.record(&lock, began).await,
            _ => Ok(()),
        };
        if command.was_cut_short && !command.was_asked_to_end && context.timeout.is_none() {
            let ttl = self.ttl.unwrap_or_else(|| kv.lock_ttl());
            signals.interrupt(job::wait_for_store(kv, "lock", ttl).map(Ok)).await?;
        }
        let released = lock.release().await;
        let status = ended?;
        if expired {
            let error = Error::new(ErrorKind::LockLost, "it was gone when the command ended");
            return Err(error.with_key(self.name.as_str()).into());
        }
        job::report_release("lock", released);
        recorded.and_then(|()| job::exit_like(status))
    }

    /// Reports a busy lock and returns `--conflict-exit-code`, but only if the error names a holder, because that
    /// holder runs the command instead.
    fn with_conflict_code(&self, failure: Failure, out: Output) -> Failure {
        let (Some(code), Failure::Store(error)) = (self.conflict_exit_code, &failure) else { return failure };
        match error.kind() {
            ErrorKind::LockTimeout { holder: Some(_) } => out.report(&failure.json(), &error.to_string()),
            _ => return failure,
        }
        Failure::Exit(code)
    }

    /// Acquires the lock in the time that is `left`, rejoining the lock's queue after an outage.
    async fn acquire(&self, kv: &Handle, left: impl Fn() -> Duration) -> Result<LockGuard, Failure> {
        loop {
            let mut lock = kv.lock(&self.name).wait(left());
            if let Some(holders) = self.holders {
                lock = lock.layout(LockLayout::Kvdb).mode(LockMode::Permits(holders));
            }
            if let Some(ttl) = self.ttl {
                lock = lock.ttl(ttl);
            }
            match lock.id(self.id.clone().unwrap_or_else(this_process)).await {
                Err(error) if (error.is_transient() || error == ErrorKind::LockLost) && !left().is_zero() => {
                    tokio::time::sleep(outage::RETRY_PAUSE).await;
                    // A new attempt could exceed the wait by a whole `--timeout`, so use a read to detect recovery.
                    let back = outage::outlast(Duration::MAX, async || Ok(kv.lock_holder(&self.name).await?));
                    tokio::time::timeout(left(), back).await.map(drop).map_err(|_| error)?;
                }
                acquired => return Ok(acquired?),
            }
        }
    }
}

/// Waits for a lock. After one second, prints the current holder if stderr is a terminal. If all `holders` that the
/// lock allows are ancestors of this process, reports the deadlock, with or without a terminal.
pub(super) async fn while_reporting<T>(
    kv: &Handle,
    name: &str,
    holders: usize,
    acquire: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let waiters = async || Election::new(kv, name).candidates().await.unwrap_or_default();
    let is_nested = async || {
        child::is_nested() && waiters().await.iter().filter(|it| child::runs_under(it.token, &it.id)).count() >= holders
    };
    let nested = "the kvdb around this command holds that lock, and cannot release it before this command has ended";
    let report = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if is_nested().await {
            note(&format!("`{}` waits for itself: {nested}", key::shown(name)));
        } else if stderr().is_terminal()
            && let Ok(Some(holder)) = Election::new(kv, name).leader().await
        {
            note(&format!("waiting for `{}`, which `{}` holds", key::shown(name), key::shown(&holder.id)));
        }
        std::future::pending().await
    };
    let acquired = tokio::select! {
        acquired = acquire => acquired,
        never = report => never,
    };
    match acquired {
        Err(Failure::Store(error)) if matches!(error.kind(), ErrorKind::LockTimeout { .. }) && is_nested().await => {
            Err(Failure::with_hint(&error, nested))
        }
        acquired => acquired,
    }
}

/// Returns a holder id that helps an operator find this process, such as `alice@web1 process 4711`.
pub(super) fn this_process() -> String {
    let user =
        ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok().filter(|user| !user.is_empty()));
    let user = user.unwrap_or_else(|| format!("user {}", rustix::process::getuid().as_raw()));
    let system = rustix::system::uname();
    format!("{user}@{} process {}", system.nodename().to_string_lossy(), std::process::id())
}
