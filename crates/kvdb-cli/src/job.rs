//! Runs a command while something is held, such as a lock. The command and every process that it started are ended
//! before another process can get what is held.

use std::ffi::OsString;
use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::os::unix::process::ExitStatusExt as _;
use std::pin::Pin;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use kvdb::{Error, ErrorKind, Handle, LockGuard, Operation};
use rustix::process::{Pid, Signal};
use tokio::process::{Child, Command};
use tokio::time::MissedTickBehavior;

use crate::child::Variables;
use crate::failure::Failure;
use crate::output::note;
use crate::signals::Signals;

mod processes;
pub(crate) mod supervisor;

use processes::{Processes, marked};
use supervisor::Supervisor;

/// A resource, such as a lock, that is held while a command runs.
pub(crate) trait Held {
    /// The name for error messages.
    fn name(&self) -> &str;

    /// The earliest time at which another process can get it; `None` if that cannot happen, or it is lost.
    fn valid_until(&self) -> Option<Instant>;

    /// After a loss, until when the store keeps other processes out.
    fn reserved_until(&self) -> Option<Instant> {
        None
    }

    /// Waits until it is lost. Cancel safe.
    async fn lost(&mut self) -> Failure;
}

impl Held for &LockGuard {
    fn name(&self) -> &str {
        LockGuard::name(self)
    }

    fn valid_until(&self) -> Option<Instant> {
        LockGuard::valid_until(self)
    }

    fn reserved_until(&self) -> Option<Instant> {
        LockGuard::reserved_until(self)
    }

    async fn lost(&mut self) -> Failure {
        LockGuard::lost(self).await.into()
    }
}

/// Something that is restored when it is lost, so that the command goes on.
pub(crate) struct SelfHealing<F>(Pin<Box<F>>);

impl<F: Future<Output = Failure>> SelfHealing<F> {
    /// `background` runs as long as the command does.
    pub(crate) fn new(background: F) -> Self {
        Self(Box::pin(background))
    }
}

impl<F: Future<Output = Failure>> Held for SelfHealing<F> {
    fn name(&self) -> &str {
        ""
    }

    fn valid_until(&self) -> Option<Instant> {
        None
    }

    async fn lost(&mut self) -> Failure {
        self.0.as_mut().await
    }
}

/// The time between TERM and KILL, and the time between KILL and the end of the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grace {
    time: Duration,
    margin: Duration,
}

impl Grace {
    /// For [`SelfHealing`]: the command gets TERM only if kvdb itself has ended.
    pub(crate) const SELF_HEALING: Self = Self { time: Duration::from_secs(5), margin: Duration::from_secs(1) };

    /// For a lease of this TTL: `time`, or a quarter of the TTL.
    ///
    /// A lease is refreshed after a third of its TTL. So TERM comes after half of it at the earliest, and KILL an eighth before
    /// its end: with a sixteenth, 0.75 s of 12 s, two commands ran together once, on a machine with a load of six per
    /// processor.
    pub(crate) fn within(ttl: Duration, time: Option<Duration>) -> Result<Self, Failure> {
        let (margin, longest) = (ttl / 8, ttl / 8 * 3);
        match time {
            Some(time) if time > longest => {
                let needed = Duration::from_secs((time.as_secs_f64() * 8.0 / 3.0).ceil() as u64);
                Err(Failure::Usage(format!(
                    "--grace {time:?} does not fit into a TTL of {ttl:?}: use {longest:?} or less, or --ttl {needed:?}"
                )))
            }
            time => Ok(Self { time: time.unwrap_or(ttl / 4), margin }),
        }
    }

    /// For a lock of this handle. The grace shrinks if a keep-alive protects the lock for less than its TTL.
    pub(crate) fn of_lock(kv: &Handle, ttl: Option<Duration>, time: Option<Duration>) -> Result<Self, Failure> {
        let ttl = ttl.unwrap_or_else(|| kv.lock_ttl());
        Self::within(ttl, time)?;
        let valid = kv.engine().lock_validity(ttl);
        Self::within(valid, time).or_else(|_| {
            let longest = valid / 8 * 3;
            note(&format!("the store protects a lock for {valid:?} after a keep-alive, so the grace is {longest:?}"));
            Self::within(valid, Some(longest))
        })
    }

    fn deadlines(self, valid_until: Instant) -> Deadlines {
        let before = |time| valid_until.checked_sub(time).unwrap_or_else(Instant::now);
        Deadlines { term: before(self.time + self.margin), kill: before(self.margin) }
    }

    fn starting_now(self, valid_until: Instant) -> Deadlines {
        let term = Instant::now();
        Deadlines { term, kill: self.deadlines(valid_until).kill.min(term + self.time) }
    }
}

/// When the command gets TERM and KILL unless the lease is refreshed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Deadlines {
    term: Instant,
    kill: Instant,
}

impl Deadlines {
    /// Whether the command got TERM by now.
    fn have_passed(deadlines: Option<Self>) -> bool {
        deadlines.is_some_and(|deadlines| Instant::now() >= deadlines.term)
    }
}

/// How often to check whether processes have ended.
const POLL: Duration = Duration::from_millis(20);

/// How often the deadlines of the last keep-alive are passed to the supervisor. A keep-alive that succeeds less than this
/// before TERM can come too late.
const REFRESH: Duration = Duration::from_millis(50);

/// How long the ids of processes are remembered after a signal. Later they may belong to other programs.
const REMEMBERED: Duration = Duration::from_secs(60);

/// Whether a signal asks the command to end. HUP may ask it to reload, and a terminal that closes sends it twice.
const fn ends(signal: i32) -> bool {
    signal != Signal::HUP.as_raw()
}

/// Runs a command, with these variables in its environment, while `held` lasts. Signals are passed on to it.
///
/// # Errors
/// The loss of what is held, after the command has been ended.
pub(crate) async fn run(
    command: &[OsString],
    variables: &Variables,
    grace: Grace,
    held: impl Held,
    signals: &mut Signals,
) -> Result<ExitStatus, Failure> {
    run_with_input(command, Stdio::inherit(), variables, grace, held, signals).await
}

/// Runs a command as [`run`] does, with this stdin.
pub(crate) async fn run_with_input(
    command: &[OsString],
    input: Stdio,
    variables: &Variables,
    grace: Grace,
    held: impl Held,
    signals: &mut Signals,
) -> Result<ExitStatus, Failure> {
    Job::start(command, input, variables, grace, held.valid_until()).await?.wait(held, signals).await
}

/// A running command.
struct Job {
    child: Child,
    pid: Option<Pid>,
    name: String,
    /// Whether it is in the supervisor's process group and not in ours.
    own_group: bool,
    supervisor: Supervisor,
    grace: Grace,
}

impl Job {
    async fn start(
        command: &[OsString],
        input: Stdio,
        variables: &Variables,
        grace: Grace,
        valid_until: Option<Instant>,
    ) -> Result<Self, Failure> {
        let Some((program, arguments)) = command.split_first() else {
            return Err(Failure::Usage("a command is missing behind `--`".to_owned()));
        };
        let mut supervisor = Supervisor::start(grace.time).await?;
        // Before the command runs: from then on kvdb can be stopped at any time.
        let deadlines = valid_until.map(|end| grace.deadlines(end));
        supervisor.order(None, deadlines).await;
        // At a terminal the command stays in our group. In another one it could not read the keyboard, which `sudo` and
        // `ssh` do even if their stdin is a pipe.
        let own_group = !(stdin().is_terminal() || stdout().is_terminal() || stderr().is_terminal());
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(input)
            .envs(variables.iter().cloned())
            .envs([marked(&supervisor.mark)])
            .kill_on_drop(true);
        if own_group {
            command.process_group(supervisor.group.as_raw_nonzero().get());
        }
        let name = program.to_string_lossy().into_owned();
        match command.spawn() {
            Ok(child) => {
                let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
                supervisor.order(pid, deadlines).await;
                Ok(Self { child, pid, name, own_group, supervisor, grace })
            }
            Err(error) => Err(Failure::CannotRun(name, error)),
        }
    }

    async fn wait(mut self, mut held: impl Held, signals: &mut Signals) -> Result<ExitStatus, Failure> {
        // All processes that were running when a signal was passed on, and when that was.
        let mut signalled: Option<(Processes, Instant)> = None;
        let mut is_ending = false;
        let mut supervised = true;
        let mut deadlines: Option<Deadlines> = None;
        let mut failure: Option<Failure> = None;
        let mut refresh = tokio::time::interval(self.grace.margin.clamp(Duration::from_millis(1), REFRESH));
        refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                status = self.child.wait() => {
                    if failure.is_none() && Deadlines::have_passed(deadlines) {
                        failure = Some(not_refreshed(&held));
                    }
                    if supervised && Deadlines::have_passed(deadlines) {
                        // Processes that the command started have the same time to end.
                        let _ = self.supervisor.process.wait().await;
                    } else if failure.is_some() {
                        self.supervisor.processes(None).signal(Signal::KILL);
                    } else if signalled.is_some() || status.as_ref().is_ok_and(|status| status.signal().is_some()) {
                        // A signal ended it. That can also be the supervisor's, if a keep-alive succeeded too late.
                        let recent = signalled.filter(|(_, since)| since.elapsed() < REMEMBERED);
                        let processes = recent.map_or_else(|| self.supervisor.processes(None), |(known, _)| known);
                        self.wait_for_all(processes, signals).await;
                    }
                    let status = status.map_err(|error| Failure::Io(format!("cannot wait for `{}`", self.name), error))?;
                    return failure.map_or(Ok(status), Err);
                }
                lost = held.lost(), if failure.is_none() => {
                    failure = Some(if Deadlines::have_passed(deadlines) { not_refreshed(&held) } else { lost });
                    match held.reserved_until() {
                        // Another process may have it already.
                        None => self.send(Signal::KILL),
                        Some(_) if Deadlines::have_passed(deadlines) => {}
                        Some(end) => {
                            deadlines = Some(self.grace.starting_now(end));
                            self.supervisor.order(self.pid, deadlines).await;
                        }
                    }
                }
                _ = self.supervisor.process.wait(), if supervised => {
                    supervised = false;
                    if !Deadlines::have_passed(deadlines) && failure.is_none() {
                        let error = std::io::Error::other("it was killed");
                        failure = Some(Failure::Io("the process that supervises the command has ended".to_owned(), error));
                    }
                    self.send(Signal::KILL);
                }
                signal = signals.next() => {
                    let mut processes = self.supervisor.processes(self.pid);
                    let again = is_ending && ends(signal);
                    is_ending |= ends(signal);
                    if again {
                        processes.signal(Signal::KILL);
                    } else if let Some(signal) = Signal::from_named_raw(signal).filter(|signal| !self.has_got(*signal)) {
                        processes.signal(signal);
                    } else {
                        // Remembers the processes that run now.
                        processes.have_ended();
                    }
                    signalled = Some((processes, Instant::now()));
                }
                _ = refresh.tick(), if failure.is_none() && !Deadlines::have_passed(deadlines) => {
                    let next = held.valid_until().map(|end| self.grace.deadlines(end));
                    // Checked again, because time has passed and the supervisor cannot take its TERM back.
                    if next.is_some() && next != deadlines && !Deadlines::have_passed(deadlines) {
                        self.supervisor.order(self.pid, next).await;
                        deadlines = next;
                    }
                }
            }
        }
    }

    /// Waits until the processes that the command started have ended, too, because they may still clean up what the lock
    /// protects. They are killed after the grace, or at the next signal.
    async fn wait_for_all(&self, mut processes: Processes, signals: &mut Signals) {
        let end = Instant::now() + self.grace.time;
        while !processes.have_ended() {
            let again = tokio::time::timeout(POLL, signals.next()).await.is_ok_and(ends);
            if again || Instant::now() >= end {
                processes.signal(Signal::KILL);
            }
        }
    }

    /// Whether the command got this signal already: a terminal sends Ctrl-C to its whole group, and a second one could
    /// mean more than the first.
    fn has_got(&self, signal: Signal) -> bool {
        !self.own_group && signal == Signal::INT
    }

    fn send(&self, signal: Signal) {
        self.supervisor.processes(self.pid).signal(signal);
    }
}

fn not_refreshed(held: &impl Held) -> Failure {
    let message = "no keep-alive succeeded, so the command was ended before another process can hold it";
    let error = Error::new(ErrorKind::LockLost, message);
    error.with_operation(Operation::Lock).with_key(held.name()).into()
}

/// Makes the exit code of a command our own, as a shell does.
pub(crate) fn exit_like(status: ExitStatus) -> Result<(), Failure> {
    match (status.code(), status.signal()) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(Failure::Exit(u8::try_from(code).unwrap_or(1))),
        (None, Some(signal)) => Err(Failure::signal(signal)),
        (None, None) => Err(Failure::Exit(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grace_that_does_not_fit_into_the_ttl_is_refused_with_numbers_that_do() {
        let seconds = Duration::from_secs;
        assert_eq!(Grace::within(seconds(16), None).unwrap(), Grace { time: seconds(4), margin: seconds(2) });
        assert_eq!(Grace::within(seconds(16), Some(seconds(6))).unwrap().time, seconds(6));
        let refused = Grace::within(seconds(16), Some(seconds(10))).unwrap_err();
        assert_eq!(refused.exit_code(), 2);
        let text = refused.message().unwrap();
        assert!(["10s", "16s", "6s", "--ttl 27s"].iter().all(|number| text.contains(number)), "{text}");
        assert!(Grace::within(seconds(27), Some(seconds(10))).is_ok());
    }
}
