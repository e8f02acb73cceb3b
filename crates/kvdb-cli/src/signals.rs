//! The signals that kvdb receives, and its own end by a signal.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, Signal, getpid, setrlimit};
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use signal_hook::iterator::{Handle, SignalsInfo};
use tokio::sync::mpsc;

use crate::failure::Failure;
use crate::terminal::is_in_foreground;

/// The signals that every command which cleans up receives.
const ENDING: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// The other signals that people and service managers send to a program.
const PASSED_ON: [Signal; 5] = [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::WINCH];

/// The signals that make a server reload its settings or reopen its logs.
pub(crate) const RELOADING: &[Signal] = &[Signal::HUP, Signal::USR1, Signal::USR2];

/// The signals that were ignored when kvdb started, as by `nohup`. They get no handler, so commands inherit that, too.
static IGNORED: LazyLock<u64> = LazyLock::new(|| ignored_by_proc().or_else(ignored_by_shell).unwrap_or(0));

/// The signals that this process has received.
static SEEN: AtomicU64 = AtomicU64::new(0);

/// The signal of the last [`ended_by`].
static FATAL: AtomicI32 = AtomicI32::new(0);

/// Whether this is Linux with its `/proc`. The tests hide `/proc` to run the code for other systems.
pub(crate) fn has_proc() -> bool {
    cfg!(target_os = "linux") && Path::new("/proc/self/stat").exists()
}

/// The bit of a signal in a set, as in `/proc`.
fn bit(signal: i32) -> u64 {
    u32::try_from(signal - 1).ok().and_then(|shift| 1_u64.checked_shl(shift)).unwrap_or(0)
}

pub(crate) fn is_ignored(signal: Signal) -> bool {
    *IGNORED & bit(signal.as_raw()) != 0
}

fn ignored_by_proc() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?.trim(), 16).ok()
}

/// Asks a shell, because `sigaction` needs unsafe code. By POSIX, a script cannot trap a signal that was ignored at its start.
fn ignored_by_shell() -> Option<u64> {
    let signals = ENDING.into_iter().chain(PASSED_ON).chain(crate::suspend::STOPPING).map(Signal::as_raw);
    let script = r#"for n; do trap "echo $n" "$n"; kill "-$n" $$; done"#;
    let arguments = signals.clone().map(|signal| signal.to_string());
    let output = Command::new("/bin/sh").args(["-c", script, "sh"]).args(arguments).output().ok()?;
    let trapped: Vec<i32> =
        String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.parse().ok()).collect();
    output.status.success().then(|| signals.filter(|signal| !trapped.contains(signal)).map(bit).sum())
}

/// Whether a signal usually asks a program to end.
pub(crate) fn asks_to_end(signal: i32) -> bool {
    ENDING.into_iter().chain([Signal::QUIT]).any(|ending| ending.as_raw() == signal)
}

/// Returns the failure of a command that this signal has ended. If kvdb has received the signal too, [`die_if_ended`]
/// ends kvdb by it.
pub(crate) fn ended_by(signal: i32) -> Failure {
    FATAL.store(signal, Ordering::SeqCst);
    Failure::signal(signal)
}

/// Ends this process by the signal that `exit_code` stands for, after all clean-up. A shell script goes on after Ctrl-C if its
/// command exits, with whatever code, and systemd counts the code 143 as a failure.
pub(crate) fn die_if_ended(exit_code: u8) {
    let signal = FATAL.load(Ordering::SeqCst);
    // The first process of a container cannot die of its own signal.
    if i32::from(exit_code) == 128 + signal && SEEN.load(Ordering::SeqCst) & bit(signal) != 0 && !getpid().is_init() {
        let _ = io::stdout().flush();
        // Our core dump would replace that of the command.
        let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// A terminal has sent it to its whole foreground group: for Ctrl-C, Ctrl-\ or a new size.
    pub(crate) is_from_terminal: bool,
    pub(crate) at: Instant,
}

/// Receives signals. Once it exists they no longer end the process by themselves.
#[derive(Debug)]
pub(crate) struct Signals {
    arrived: mpsc::UnboundedReceiver<Received>,
    listener: Handle,
    /// Whether a signal that [asks to end](asks_to_end) was received.
    pub(crate) received: bool,
    /// Whether INT or TERM was received.
    pub(crate) is_ending: bool,
    /// Whether a signal has reached the command of a job.
    pub(crate) passed_on: bool,
    /// The signals that do not [interrupt](Self::interrupt) a wait.
    pub(crate) survived: &'static [Signal],
}

impl Signals {
    /// Receives INT (Ctrl-C), TERM and HUP.
    pub(crate) fn listen() -> Result<Self, Failure> {
        Self::of(&[])
    }

    /// Also receives the signals that a command may use, and CHLD. A caller that ignores CHLD would hide the command's status.
    pub(crate) fn for_job() -> Result<Self, Failure> {
        Self::of(&[&PASSED_ON[..], &[Signal::CHILD]].concat())
    }

    fn of(others: &[Signal]) -> Result<Self, Failure> {
        let failed = |error| Failure::Io("cannot listen for signals".to_owned(), error);
        let wanted = ENDING.iter().chain(others).filter(|signal| **signal == Signal::CHILD || !is_ignored(**signal));
        let wanted: Vec<i32> = wanted.map(|signal| signal.as_raw()).collect();
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(wanted).map_err(failed)?;
        let (listener, (sender, arrived)) = (signals.handle(), mpsc::unbounded_channel());
        let listen = move || {
            for info in signals.forever() {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                SEEN.fetch_or(bit(info.si_signo), Ordering::SeqCst);
                // Only Linux tells the kernel's signals from those of a process, by a positive code.
                let is_from_terminal = matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH)
                    && if has_proc() { info.si_code > 0 } else { is_in_foreground() };
                let _ = sender.send(Received { signal, is_from_terminal, at: Instant::now() });
            }
        };
        std::thread::Builder::new().name("kvdb-signals".to_owned()).spawn(listen).map_err(failed)?;
        Ok(Self { arrived, listener, received: false, is_ending: false, passed_on: false, survived: &[] })
    }

    /// Waits for any signal. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Received {
        let Some(received) = self.arrived.recv().await else { return std::future::pending().await };
        self.received |= asks_to_end(received.signal.as_raw());
        self.is_ending |= matches!(received.signal, Signal::INT | Signal::TERM);
        received
    }

    /// Waits for a signal that ends kvdb between two runs of a command, and returns its number. Cancel safe.
    pub(crate) async fn next(&mut self) -> i32 {
        self.next_except(&[Signal::USR1, Signal::USR2]).await
    }

    /// Waits for a signal that ends a program without handlers, and is not one of `survived`.
    async fn next_except(&mut self, survived: &[Signal]) -> i32 {
        let received = self.received;
        loop {
            match self.receive().await.signal {
                Signal::CHILD | Signal::WINCH => {}
                signal if survived.contains(&signal) => self.received = received,
                signal => return signal.as_raw(),
            }
        }
    }

    /// Waits briefly for a signal, after one has ended the command. A terminal and systemd signal both processes, and the
    /// command's end can be noticed first.
    pub(crate) async fn wait_for_own_copy(&mut self) {
        self.wait_for_end(Duration::from_millis(300)).await;
    }

    /// Waits up to `limit` until a signal that asks to end was received.
    pub(crate) async fn wait_for_end(&mut self, limit: Duration) {
        let ending = async {
            while !self.received {
                self.receive().await;
            }
        };
        let _ = tokio::time::timeout(limit, ending).await;
    }

    /// Runs `work` until it is done or a signal arrives. A signal drops `work`, and ends kvdb after its clean-up.
    pub(crate) async fn interrupt<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            outcome = work => outcome,
            signal = self.next_except(self.survived) => Err(ended_by(signal)),
        }
    }

    /// Runs `work`, for which a signal that [asks to end](asks_to_end) is the normal end. That returns the default value.
    pub(crate) async fn end<T: Default>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            signal = self.next() => if asks_to_end(signal) { Ok(T::default()) } else { Err(ended_by(signal)) },
            outcome = work => outcome,
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.listener.close();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test runs itself under a shell that ignores two signals.
    #[test]
    fn a_shell_finds_the_ignored_signals() {
        let expected = bit(Signal::HUP.as_raw()) | bit(Signal::USR2.as_raw());
        if std::env::var_os("IGNORES_SIGNALS").is_some() {
            let ignored = ignored_by_shell().unwrap();
            return assert_eq!(ignored & (expected | bit(Signal::USR1.as_raw())), expected);
        }
        let mut test = Command::new("sh");
        test.args(["-c", r#"trap "" HUP USR2; exec "$0" a_shell_finds"#]).arg(std::env::current_exe().unwrap());
        let output = test.env("IGNORES_SIGNALS", "1").output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
    }
}
