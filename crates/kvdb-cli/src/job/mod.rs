//! Runs a child process while holding a resource such as a lock. The table under "Events and effects" in
//! `docs/running_commands.md` specifies the behavior.
//!
//! Row 12 applies if the child is terminated by a signal, exits after kvdb has forwarded TERM or INT, or fails within a
//! minute after Ctrl-C or HUP. If the child handles Ctrl-C or HUP and exits with 0, row 5 applies instead. In
//! `watch --exec`, row 12 applies only after the watch has received TERM, INT or HUP.

mod grace;
mod held;
mod process_table;
mod processes;
mod runner;
pub(crate) mod supervisor;

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use clap::{Args, ValueEnum};
pub(crate) use grace::Grace;
pub(crate) use held::{Held, SelfHealing};
use kvdb::prelude::*;

use crate::child::Variables;
use crate::failure::Failure;
use crate::outage;
use crate::output::note;
use crate::signals::{self, Signals};

/// The options of every command that runs another one.
#[derive(Args, Clone, Copy, Debug, Default)]
pub(crate) struct JobOptions {
    /// After the command has ended, wait for the processes that it has left in the background
    #[arg(long, requires = "command")]
    wait_all: bool,
    /// Which processes get a TERM, INT or HUP that kvdb passes on [default: all]
    #[arg(long, value_name = "MODE", requires = "command")]
    kill_mode: Option<KillMode>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KillMode {
    /// The command and every process that it has started
    #[value(alias = "control-group")]
    All,
    /// Only the command, which stops its workers itself; a loss still ends all processes
    Mixed,
}

/// A command, and how to run it.
pub(crate) struct Job<'a> {
    command: &'a [OsString],
    variables: &'a Variables,
    options: JobOptions,
    grace: Grace,
    /// Replaces stdin.
    pub(crate) input: Option<File>,
    /// If set, the first INT or TERM is not forwarded, so that the command can finish.
    pub(crate) finishes: bool,
    /// Whether a resource is held. If not, processes that the command leaves behind are not reported.
    pub(crate) holds: bool,
    /// An environment variable that need not be UTF-8. If the value is `None`, the variable is unset for the command.
    pub(crate) raw_variable: Option<(&'static str, Option<&'a OsStr>)>,
    /// Whether a loss has ended all of the command's processes while its grace was still short. The store can then keep the lock or
    /// job for most of its TTL.
    pub(crate) was_cut_short: bool,
    /// Whether kvdb was asked to end while the command ran.
    pub(crate) was_asked_to_end: bool,
}

impl<'a> Job<'a> {
    pub(crate) const fn new(
        command: &'a [OsString],
        variables: &'a Variables,
        options: JobOptions,
        grace: Grace,
    ) -> Self {
        Self {
            command,
            variables,
            options,
            grace,
            input: None,
            finishes: false,
            holds: true,
            raw_variable: None,
            was_cut_short: false,
            was_asked_to_end: false,
        }
    }

    /// Runs the command while `held` lasts. `signals` come from [`Signals::for_job`].
    ///
    /// # Errors
    /// Fails if `held` is lost, but only after the command has exited.
    pub(crate) async fn run(&mut self, held: impl Held, signals: &mut Signals) -> Result<ExitStatus, Failure> {
        let status = runner::Runner::start(self, held.valid_until()).await?.wait(held, signals).await?;
        if is_stopped(status) {
            signals.wait_for_own_copy().await;
        }
        Ok(status)
    }
}

/// Waits up to `ttl` for the store after a command [was cut short](Job::was_cut_short), because kvdb must free the lock or job before it
/// exits.
pub(crate) async fn wait_for_store(kv: &Handle, what: &str, ttl: Duration) {
    let read = async || outage::require_reply(kv.get("ready").await);
    if read().await.is_err() {
        note(&format!("the command was ended; waiting for the store, to free the {what}"));
        // After that time, the TTL frees it.
        let _ = outage::outlast(ttl, read).await;
    }
}

/// Returns whether `status` shows that the command was terminated by INT, TERM, HUP or QUIT.
pub(crate) fn is_stopped(status: ExitStatus) -> bool {
    status.signal().or(status.code().map(|code| code - 128)).is_some_and(signals::asks_to_end)
}

/// Prints a note if releasing `what` (such as "lock") failed. This doesn't affect the exit code.
pub(crate) fn report_release<T>(what: &str, released: kvdb::Result<T>) {
    if let Err(error) = released {
        note(&format!("{error}; the {what} ends with its TTL"));
    }
}

/// Propagates the child's exit status as kvdb's own exit code, as a shell does.
pub(crate) fn exit_like(status: ExitStatus) -> Result<(), Failure> {
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Failure::Exit(u8::try_from(code).unwrap_or(1))),
        (None, Some(signal)) => Err(signals::ended_by(signal)),
        (None, None) => Err(Failure::Exit(1)),
    }
}
