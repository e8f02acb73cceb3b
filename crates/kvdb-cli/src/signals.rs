//! Receives signals, and terminates kvdb with a signal when appropriate.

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

/// The signals that every command handles if it needs to clean up before exiting.
const ENDING: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// The other signals that people and service managers send to a program.
const PASSED_ON: [Signal; 5] = [Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM, Signal::WINCH];

/// The signals that make a server reload its settings or reopen its logs.
pub(crate) const RELOADING: &[Signal] = &[Signal::HUP, Signal::USR1, Signal::USR2];

/// The signals that were ignored at startup, as under `nohup`. They get no handler, so children ignore them too.
static IGNORED: LazyLock<u64> = LazyLock::new(|| ignored_by_proc().or_else(ignored_by_shell).unwrap_or(0));

/// The signals that this process has received.
static SEEN: AtomicU64 = AtomicU64::new(0);

/// The signal most recently passed to [`ended_by`].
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

/// Asks a shell, since `sigaction` needs unsafe code. Under POSIX, a script can't trap a signal ignored at its startup.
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

/// Returns the failure for a command that `signal` terminated. If kvdb received the same signal, [`die_if_ended`] later
/// terminates kvdb with it.
pub(crate) fn ended_by(signal: i32) -> Failure {
    FATAL.store(signal, Ordering::SeqCst);
    Failure::signal(signal)
}

/// Re-raises the signal that `exit_code` stands for, after all cleanup. Exiting with a code is not enough: a shell
/// script continues after Ctrl-C if its command exits with any code, and systemd treats exit code 143 as a failure.
pub(crate) fn die_if_ended(exit_code: u8) {
    let signal = FATAL.load(Ordering::SeqCst);
    // PID 1 in a container cannot be killed by a signal that it sends to itself.
    if i32::from(exit_code) == 128 + signal && SEEN.load(Ordering::SeqCst) & bit(signal) != 0 && !getpid().is_init() {
        let _ = io::stdout().flush();
        // Disable core dumps, because kvdb's would overwrite the command's.
        let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) });
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

/// A signal that has arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Received {
    pub(crate) signal: Signal,
    /// Whether a terminal sent the signal to its whole foreground group, for Ctrl-C, Ctrl-\ or a resize.
    pub(crate) is_from_terminal: bool,
    pub(crate) at: Instant,
}

/// Receives signals. Once a `Signals` has been created, they no longer terminate the process directly.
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
        Self::of(&ENDING)
    }

    /// Receives only INT. The other signals keep their default action.
    pub(crate) fn for_ctrl_c() -> Result<Self, Failure> {
        Self::of(&[Signal::INT])
    }

    /// Also receives the signals that a child may use, and CHLD. If CHLD stayed ignored, its exit status would be lost.
    pub(crate) fn for_job() -> Result<Self, Failure> {
        Self::of(&[&ENDING[..], &PASSED_ON, &[Signal::CHILD]].concat())
    }

    fn of(signals: &[Signal]) -> Result<Self, Failure> {
        let failed = |error| Failure::Io("cannot listen for signals".to_owned(), error);
        let wanted = signals.iter().filter(|signal| **signal == Signal::CHILD || !is_ignored(**signal));
        let wanted: Vec<i32> = wanted.map(|signal| signal.as_raw()).collect();
        let mut signals = SignalsInfo::<WithRawSiginfo>::new(wanted).map_err(failed)?;
        let (listener, (sender, arrived)) = (signals.handle(), mpsc::unbounded_channel());
        let listen = move || {
            for info in signals.forever() {
                let Some(signal) = Signal::from_named_raw(info.si_signo) else { continue };
                SEEN.fetch_or(bit(info.si_signo), Ordering::SeqCst);
                // Only Linux distinguishes signals sent by the kernel, which have a positive `si_code`.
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

    /// Waits for a signal whose default action is to terminate, skipping those in `survived`.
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

    /// Waits briefly for kvdb's own copy of the signal that terminated the command. Terminals and systemd signal both
    /// processes, and kvdb may see the command's exit first.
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

    /// Runs `work` until it completes or a signal arrives. A signal drops `work`, and terminates kvdb after cleanup.
    pub(crate) async fn interrupt<T>(&mut self, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
        tokio::select! {
            outcome = work => outcome,
            signal = self.next_except(self.survived) => Err(ended_by(signal)),
        }
    }

    /// Runs `work`, but treats a signal that [asks to end](asks_to_end) as a normal exit and returns `T::default()`.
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
