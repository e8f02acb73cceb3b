//! A second kvdb process that ends the command if the first one cannot, because it was killed or stopped.
//!
//! The supervisor leads the command's process group and reads orders from a pipe. The pipe closes when kvdb exits for
//! any reason, but not before a newly spawned command has joined the group, so no command can be left running.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

use super::grace::Deadlines;
use super::processes::Processes;
use crate::failure::Failure;
use crate::outage::print_without_blocking;
use crate::output::{NOTES_ARE_JSON, Output, note_line};
use crate::signals::Signals;

/// The first argument of a supervisor. The grace in milliseconds, the mark of the command and an optional `--json` follow.
const ARGUMENT: &str = "__supervise";

/// How often to check whether the command has ended.
const POLL: Duration = Duration::from_millis(50);

/// The main process's handle to the supervisor. Dropping it kills the supervisor, but not the command.
pub(super) struct Supervisor {
    // Must be dropped before `orders`, or the supervisor would interpret the closed pipe as kvdb exiting.
    pub(super) process: Child,
    orders: ChildStdin,
    /// The process group that the supervisor leads.
    pub(super) group: Pid,
    /// The mark for the command (see [`Processes`]).
    pub(super) mark: String,
}

/// Instructions for the supervisor. Times are on the clock that [`now`] reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Orders {
    command: Option<Pid>,
    /// When to send TERM and KILL.
    deadlines: Option<(Duration, Duration)>,
}

impl Supervisor {
    /// Starts a supervisor. `grace` is the time between TERM and KILL if kvdb has ended.
    pub(super) async fn start(grace: Duration) -> Result<Self, Failure> {
        // Unique until the machine restarts.
        let mark = format!("{}.{}", std::process::id(), now().as_nanos());
        let started = async {
            let mut command = Command::new(own_binary()?);
            command.arg(ARGUMENT).arg(grace.as_millis().to_string()).arg(&mark);
            command.args(NOTES_ARE_JSON.load(Ordering::Relaxed).then_some("--json"));
            command.arg0("kvdb").current_dir("/").process_group(0);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
            let mut process = command.spawn()?;
            let missing = || io::Error::other("it ended immediately");
            let group = process.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)).ok_or_else(missing)?;
            let orders = process.stdin.take().ok_or_else(missing)?;
            let mut ready = BufReader::new(process.stdout.take().ok_or_else(missing)?);
            // Once the supervisor reports that it is ready, signals to its group no longer terminate it.
            match ready.read_line(&mut String::new()).await? {
                0 => Err(missing()),
                _ => Ok(Self { process, orders, group, mark: mark.clone() }),
            }
        };
        started.await.map_err(|error| Failure::Io("cannot start the process that supervises the command".into(), error))
    }

    pub(super) fn processes(&self, command: Option<Pid>) -> Processes {
        Processes::new(command, self.group, &self.mark)
    }

    /// Sets the command, and when it gets TERM and KILL.
    pub(super) async fn order(&mut self, command: Option<Pid>, deadlines: Option<Deadlines>) {
        let at = |time: Instant| now() + time.saturating_duration_since(Instant::now());
        let deadlines = deadlines.map(|deadlines| (at(deadlines.term), at(deadlines.kill)));
        let orders = Orders { command, deadlines };
        // Ignore errors: if the supervisor has exited, the runner detects that by waiting on `process`.
        let _ = self.orders.write_all(orders.line().as_bytes()).await;
    }
}

impl Orders {
    fn line(&self) -> String {
        let command = self.command.map_or(0, |pid| pid.as_raw_nonzero().get());
        match self.deadlines {
            Some((term, kill)) => format!("{command} {} {}\n", term.as_micros(), kill.as_micros()),
            None => format!("{command}\n"),
        }
    }

    fn parse(line: &str) -> Self {
        let mut fields = line.split(' ');
        let command = fields.next().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
        let mut time = || Some(Duration::from_micros(fields.next()?.parse().ok()?));
        Self { command, deadlines: time().zip(time()) }
    }
}

/// Runs this process as a supervisor if the arguments say so; else returns `None`.
pub(crate) fn run(arguments: &[OsString]) -> Option<ExitCode> {
    let mut arguments = arguments.iter().skip(1);
    if arguments.next()? != ARGUMENT {
        return None;
    }
    let grace = Duration::from_millis(arguments.next()?.to_str()?.parse().ok()?);
    let mark = arguments.next()?.to_str()?;
    NOTES_ARE_JSON.store(arguments.next().is_some(), Ordering::Relaxed);
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Some(ExitCode::FAILURE);
    };
    Some(if runtime.block_on(supervise(grace, mark)).is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn supervise(grace: Duration, mark: &str) -> Result<(), Failure> {
    let group = rustix::process::getpid();
    // Signals to the group must end only the command.
    let mut signals = Signals::for_job()?;
    // A terminal stops the whole group if the command uses it from the background.
    for signal in [Signal::TTIN, Signal::TTOU] {
        let _ = signal_hook::flag::register(signal.as_raw(), std::sync::Arc::default());
    }
    Output::new(false).line("ready")?;
    let (send, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
    let mut orders = Orders::default();
    let kill = loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) => orders = Orders::parse(&line),
                None => {
                    let latest = now() + grace;
                    break orders.deadlines.map_or(latest, |(_, kill)| kill.min(latest));
                }
            },
            kill = until_term(orders.deadlines) => break kill,
            _ = signals.next() => {}
        }
    };
    let mut processes = Processes::new(orders.command, group, mark);
    processes.signal(Signal::TERM);
    // Resume a command that Ctrl-Z has stopped, so that it can clean up.
    processes.signal_known(Signal::CONT);
    let mut has_killed = false;
    // Give the last search, which starts at the deadline, extra time: a command that has just exited needs no KILL.
    while !processes.have_ended(kill.saturating_sub(now()) + POLL) {
        let left = kill.saturating_sub(now());
        if left.is_zero() {
            processes.signal(Signal::KILL);
            has_killed = true;
            if processes.only_unreachable_are_left() {
                break;
            }
            tokio::time::sleep(POLL).await;
        } else {
            tokio::time::sleep(left.min(POLL)).await;
        }
    }
    if has_killed {
        print_without_blocking(note_line("sent KILL to the processes of the command that TERM did not end in time"));
    }
    Ok(())
}

/// Sleeps until TERM is due, and returns the time at which KILL is due.
async fn until_term(deadlines: Option<(Duration, Duration)>) -> Duration {
    match deadlines {
        Some((term, kill)) => {
            tokio::time::sleep(term.saturating_sub(now())).await;
            kill
        }
        None => std::future::pending().await,
    }
}

/// This binary, even if its file was replaced or deleted since.
fn own_binary() -> io::Result<PathBuf> {
    let linked = PathBuf::from("/proc/self/exe");
    if linked.exists() { Ok(linked) } else { std::env::current_exe() }
}

/// The monotonic clock, which all processes of this machine share.
fn now() -> Duration {
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(time.tv_sec.try_into().unwrap_or_default(), time.tv_nsec.try_into().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_are_read_as_they_were_written() {
        let deadlines = Some((Duration::from_micros(17), Duration::from_micros(23)));
        for orders in [
            Orders::default(),
            Orders { command: Pid::from_raw(7), deadlines: None },
            Orders { command: None, deadlines },
            Orders { command: Pid::from_raw(7), deadlines },
        ] {
            assert_eq!(Orders::parse(orders.line().trim_end()), orders);
        }
    }
}
