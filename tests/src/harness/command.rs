//! Runs the `kvdb` CLI as a child process by re-executing the test binary.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitCode, ExitStatus, Stdio};

/// Set for processes that must act as the command.
const COMMAND: &str = "KVDB_TEST_COMMAND";

/// Runs the command if this process was started as one. Returns `None` in the tests themselves.
#[must_use]
pub fn child() -> Option<ExitCode> {
    std::env::var_os(COMMAND)?;
    Some(kvdb_cli::run(std::env::args_os()))
}

/// The command with these arguments, not yet started.
pub(crate) fn command<A: AsRef<OsStr>>(arguments: &[A]) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments).env(COMMAND, "1").env_remove("KVDB_URL").stdin(Stdio::null());
    Ok(command)
}

/// A running command. It is killed when this is dropped.
pub(crate) struct Running {
    child: Child,
    out: BufReader<ChildStdout>,
    err: BufReader<ChildStderr>,
}

impl Running {
    pub(crate) fn start<A: AsRef<OsStr>>(arguments: &[A]) -> io::Result<Self> {
        let mut child = command(arguments)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let missing = || io::Error::other("the command has no pipe");
        let out = BufReader::new(child.stdout.take().ok_or_else(missing)?);
        let err = BufReader::new(child.stderr.take().ok_or_else(missing)?);
        Ok(Self { child, out, err })
    }

    /// The next line of its stdout; empty at its end.
    pub(crate) fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.out.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    /// The next line of its stderr; empty at its end.
    pub(crate) fn error_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.err.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }

    /// Sends it a signal, such as `KILL`.
    pub(crate) fn signal(&self, signal: &str) -> io::Result<()> {
        let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {}", self.child.id())]).status()?;
        if sent.success() { Ok(()) } else { Err(io::Error::other(format!("no {signal} for the command"))) }
    }

    /// Waits until it ends. Returns its exit code and the unread rest of its stdout and stderr.
    pub(crate) fn end(mut self) -> io::Result<(ExitStatus, String, String)> {
        let (mut out, mut err) = (String::new(), String::new());
        self.out.read_to_string(&mut out)?;
        self.err.read_to_string(&mut err)?;
        Ok((self.child.wait()?, out, err))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // This fails if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
