//! Provides helpers that run the real `kvdb` binary in a temporary directory.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Once};
use std::time::Duration;

pub(crate) use kvdb_test_helpers::until_some as until;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::slow_replies::without_slow_replies;

/// Longer than any wait in these tests takes on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);

/// The command under test. `KVDB_TEST_COMMAND` is the absolute path of another one, such as a release.
pub(crate) fn binary() -> PathBuf {
    std::env::var_os("KVDB_TEST_COMMAND").unwrap_or_else(|| env!("CARGO_BIN_EXE_kvdb").into()).into()
}

/// The tests start with INT and QUIT ignored as a background job of a script, and with HUP ignored under `nohup`. A child
/// inherits an ignored signal, but gets the default for a signal that has a handler.
fn reset_signals_for_children() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        for signal in [Signal::INT, Signal::QUIT, Signal::HUP] {
            signal_hook::flag::register_conditional_default(signal.as_raw(), Arc::new(AtomicBool::new(true))).unwrap();
        }
    });
}

/// Opens a pseudo-terminal. Returns the side of the keyboard and the screen, and the path of the side for programs.
pub(crate) fn open_terminal() -> (File, String) {
    use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY;
    // This flag keeps the child of another thread from inheriting the terminal. On macOS only the later call can set it.
    #[cfg(target_os = "linux")]
    let flags = flags | OpenptFlags::CLOEXEC;
    let terminal = openpt(flags).unwrap();
    rustix::io::fcntl_setfd(&terminal, rustix::io::FdFlags::CLOEXEC).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap().into_string().unwrap();
    (File::from(terminal), name)
}

/// A directory, and commands that run in it.
pub(crate) struct Kvdb {
    directory: TempDir,
}

/// The output and the exit code of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    /// -1 if a signal has ended the command.
    pub(crate) code: i32,
    pub(crate) signal: Option<Signal>,
    pub(crate) out: String,
    pub(crate) bytes: Vec<u8>,
    /// Its stderr, without the reports of slow replies.
    pub(crate) err: String,
}

impl Ran {
    /// The one JSON document on stdout.
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The one JSON document on stderr.
    pub(crate) fn error(&self) -> serde_json::Value {
        serde_json::from_str(&self.err).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl Kvdb {
    pub(crate) fn new() -> Self {
        reset_signals_for_children();
        Self { directory: tempfile::tempdir().unwrap() }
    }

    /// Starts with an empty default store, which `lock` and `elect` don't create.
    pub(crate) fn with_store() -> Self {
        let kvdb = Self::new();
        kvdb.ok(&["txn"]);
        kvdb
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(crate) fn command<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).current_dir(self.directory.path());
        command.env_remove("KVDB_URL").env_remove("KVDB_PASSWORD").env_remove("NO_COLOR");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command to its end.
    pub(crate) fn run<A: AsRef<OsStr>>(&self, arguments: &[A]) -> Ran {
        finish(self.command(arguments).spawn().unwrap())
    }

    /// Runs a command to its end with this on its stdin.
    pub(crate) fn run_with(&self, arguments: &[&str], stdin: &[u8]) -> Ran {
        let mut child = self.command(arguments).stdin(Stdio::piped()).spawn().unwrap();
        let mut input = child.stdin.take().unwrap();
        let stdin = stdin.to_vec();
        // In a thread, because the output must be read at the same time. The command need not read all of it.
        let writer = std::thread::spawn(move || drop(input.write_all(&stdin)));
        let ran = finish(child);
        writer.join().unwrap();
        ran
    }

    /// Runs a command at a terminal and answers its question. Returns also what the terminal showed.
    pub(crate) fn run_at_terminal(&self, arguments: &[&str], answer: &str) -> (Ran, String) {
        Self::run_at(self.command(arguments), answer, false)
    }

    /// Runs a command whose stdout is a terminal, too. Returns its exit code and what the terminal showed.
    pub(crate) fn show_at_terminal(&self, arguments: &[&str]) -> (i32, String) {
        let (ran, shown) = Self::run_at(self.command(arguments), "", true);
        (ran.code, shown.replace("\r\n", "\n"))
    }

    pub(crate) fn run_at(mut command: Command, answer: &str, stdout: bool) -> (Ran, String) {
        let (mut terminal, name) = open_terminal();
        let open = || File::options().read(true).write(true).open(&name).unwrap();
        if stdout {
            command.stdout(open());
        }
        let child = command.stdin(open()).stderr(open()).spawn().unwrap();
        drop(command);
        let (mut shown, mut part) = (String::new(), [0; 1024]);
        let mut answered = false;
        while let Ok(count @ 1..) = terminal.read(&mut part) {
            shown.push_str(&String::from_utf8_lossy(part.get(..count).unwrap_or_default()));
            if !answered && shown.ends_with("[y/N] ") {
                terminal.write_all(answer.as_bytes()).unwrap();
                answered = true;
            }
        }
        (finish(child), shown)
    }

    /// Runs a command that must exit with 0, and has at most the note about a new file on stderr. Returns its stdout.
    pub(crate) fn ok(&self, arguments: &[&str]) -> String {
        let ran = self.run(arguments);
        let is_quiet = ran.err.lines().all(|line| line.starts_with("kvdb: created "));
        assert!(ran.code == 0 && is_quiet, "kvdb {arguments:?}: {ran:?}");
        ran.out
    }

    /// Runs a command that must exit with this code. Returns its stderr.
    pub(crate) fn fails(&self, code: i32, arguments: &[&str]) -> String {
        let ran = self.run(arguments);
        assert_eq!(ran.code, code, "kvdb {arguments:?}: {ran:?}");
        assert!(!ran.err.contains("panicked"), "kvdb {arguments:?}: {ran:?}");
        ran.err
    }

    /// Starts a command and leaves it running.
    pub(crate) fn start(&self, arguments: &[&str]) -> Running {
        let mut child = self.command(arguments).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap());
        Running { child, out }
    }
}

pub(crate) fn finish(child: Child) -> Ran {
    let output = child.wait_with_output().unwrap();
    Ran {
        code: output.status.code().unwrap_or(-1),
        signal: output.status.signal().and_then(Signal::from_named_raw),
        out: String::from_utf8_lossy(&output.stdout).into_owned(),
        bytes: output.stdout,
        err: without_slow_replies(&String::from_utf8_lossy(&output.stderr)),
    }
}

/// A running command. It is killed if the test ends first.
pub(crate) struct Running {
    child: Child,
    out: BufReader<ChildStdout>,
}

impl Running {
    /// Waits for the next line of its stdout; empty at its end.
    pub(crate) fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.read_line(&mut line).unwrap();
        line.trim_end_matches('\n').to_owned()
    }

    pub(crate) fn pid(&self) -> Pid {
        pid(i32::try_from(self.child.id()).unwrap())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    /// Waits for its end.
    pub(crate) fn end(mut self) -> Ran {
        let status = until("the command ends", || self.child.try_wait().unwrap());
        let (mut bytes, mut err) = (Vec::new(), String::new());
        self.out.read_to_end(&mut bytes).unwrap();
        self.child.stderr.take().unwrap().read_to_string(&mut err).unwrap();
        let code = status.code().unwrap_or(-1);
        let signal = status.signal().and_then(Signal::from_named_raw);
        Ran { code, signal, out: String::from_utf8_lossy(&bytes).into_owned(), bytes, err: without_slow_replies(&err) }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // This fails if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(crate) fn pid(number: i32) -> Pid {
    Pid::from_raw(number).unwrap()
}

/// A command whose three streams are a pseudo-terminal.
pub(crate) struct Screen {
    terminal: File,
    child: Child,
}

impl Screen {
    pub(crate) fn start(mut command: Command, columns: u16) -> Self {
        use rustix::termios::{Winsize, tcsetwinsize};
        let (terminal, name) = open_terminal();
        let open = || File::options().read(true).write(true).open(&name).unwrap();
        command.stdin(open()).stdout(open()).stderr(open()).env("NO_COLOR", "1");
        tcsetwinsize(open(), Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        Self { terminal, child: command.spawn().unwrap() }
    }

    /// Returns the output up to and including `text`, or up to the command's end.
    pub(crate) fn read_until(&mut self, text: &str) -> String {
        let mut shown = Vec::new();
        let mut byte = [0];
        while !shown.ends_with(text.as_bytes()) && self.terminal.read_exact(&mut byte).is_ok() {
            shown.extend(byte);
        }
        String::from_utf8_lossy(&shown).replace("\r\n", "\n")
    }

    pub(crate) fn press(&mut self, keys: &str) {
        self.terminal.write_all(keys.as_bytes()).unwrap();
    }

    pub(crate) fn interrupt(&self) {
        kill_process(Pid::from_child(&self.child), Signal::INT).unwrap();
    }

    /// Waits for the command's end. `out` has the rest of what the terminal showed.
    pub(crate) fn end(mut self) -> Ran {
        let out = self.read_until("\0");
        Ran { out, ..finish(self.child) }
    }
}
