//! One child process.

use crate::wait::{self, lock};
use crate::{ownership, spawner};
use rustix::process::{Pid, Signal};
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const TAIL: u64 = 4096;

/// A child process that logs to a file. It is killed when this value is dropped or when the parent process exits for
/// any reason.
#[derive(Debug)]
pub struct Process {
    child: Mutex<Child>,
    paused: AtomicBool,
    pid: u32,
    log: PathBuf,
}

impl Process {
    /// Starts `program` with both outputs appended to the file `log`.
    ///
    /// # Errors
    /// Fails if the log cannot be written or `setpriv` is missing. If `program` itself cannot start, this succeeds and
    /// the process exits.
    pub fn spawn<A: AsRef<OsStr>>(program: &Path, args: impl IntoIterator<Item = A>, log: &Path) -> io::Result<Self> {
        let out = OpenOptions::new().create(true).append(true).open(log)?;
        let mut command = spawner::command(program);
        command.args(args).stdin(Stdio::null()).stdout(out.try_clone()?).stderr(out);
        let child = spawner::spawn(command)?;
        Ok(Self { pid: child.id(), child: Mutex::new(child), paused: AtomicBool::new(false), log: log.to_owned() })
    }

    /// Its process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns whether the process is alive. A paused process counts as alive.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        matches!(lock(&self.child).try_wait(), Ok(None))
    }

    /// Returns whether the process is currently stopped by [`pause`](Self::pause).
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::SeqCst)
    }

    /// Kills the process and its children with SIGKILL and waits for them to exit. Does nothing if the process has
    /// already exited.
    ///
    /// # Errors
    /// If it is still there after 10 s.
    pub fn kill(&self) -> io::Result<()> {
        let mut child = lock(&self.child);
        if child.try_wait()?.is_some() {
            return Ok(());
        }
        // Stop the process first, so that it can't start more children.
        rustix::process::kill_process(Pid::from_child(&child), Signal::STOP)?;
        let children = children(self.pid);
        for pid in &children {
            rustix::process::kill_process(*pid, Signal::KILL).ok();
        }
        child.kill()?;
        drop(child);
        let gone = wait::until(wait::GONE, || {
            let gone = lock(&self.child).try_wait()?.is_some() && children.iter().all(|pid| state(*pid).is_none());
            Ok(gone.then_some(()))
        })?;
        gone.ok_or_else(|| wait::timed_out(format!("process {} outlives SIGKILL", self.pid)))
    }

    /// Stops the process and its children with SIGSTOP to simulate a hung machine: connections stay open, but nothing
    /// replies. Returns once all of the process's threads have stopped.
    ///
    /// # Errors
    /// If it has ended, or still runs after 10 s.
    pub fn pause(&self) -> io::Result<()> {
        self.signal(Signal::STOP)?;
        self.paused.store(true, Ordering::SeqCst);
        let stopped = wait::until(wait::GONE, || Ok(self.state_of_all_threads(|state| state == 'T').then_some(())))?;
        stopped.ok_or_else(|| wait::timed_out(format!("process {} runs on after SIGSTOP", self.pid)))
    }

    /// Resumes the process after [`pause`](Self::pause).
    ///
    /// # Errors
    /// If it has ended.
    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)?;
        self.paused.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Waits until it has ended; `None` if it has not within `deadline`.
    ///
    /// # Errors
    /// The error of the operating system, if the state of the process cannot be read.
    pub fn exited(&self, deadline: Duration) -> io::Result<Option<ExitStatus>> {
        wait::until(deadline, || lock(&self.child).try_wait())
    }

    /// Returns the last 4 KiB of its log at most, or the reason why the log cannot be read.
    #[must_use]
    pub fn log_tail(&self) -> String {
        tail(&self.log).unwrap_or_else(|e| format!("(no log: {e})"))
    }

    /// Returns whether this process, rather than some other one, is listening on the loopback port `port`.
    pub(crate) fn listens_on(&self, port: u16) -> bool {
        self.is_alive() && ownership::listens_on(self.pid, port)
    }

    /// An error that ends with the log.
    pub(crate) fn error(&self, kind: io::ErrorKind, what: &str) -> io::Error {
        io::Error::new(kind, format!("{what}; its log ends:\n{}", self.log_tail()))
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        // Holding the lock stops other threads from reaping the child, so its pid cannot be reused.
        let mut child = lock(&self.child);
        if child.try_wait()?.is_some() {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("process {} has ended", self.pid)));
        }
        rustix::process::kill_process(Pid::from_child(&child), signal)?;
        for pid in children(self.pid) {
            rustix::process::kill_process(pid, signal).ok();
        }
        Ok(())
    }

    fn state_of_all_threads(&self, wanted: impl Fn(char) -> bool) -> bool {
        let Ok(threads) = fs::read_dir(format!("/proc/{}/task", self.pid)) else { return false };
        threads.filter_map(Result::ok).all(|thread| {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            // The state is the first field after the name, which is in brackets and may hold anything.
            stat.rsplit_once(") ").and_then(|(_, rest)| rest.chars().next()).is_none_or(&wanted)
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill().ok();
    }
}

/// The processes that a process has started, such as one for each session of PostgreSQL.
fn children(parent: u32) -> Vec<Pid> {
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = processes.filter_map(|process| Pid::from_raw(process.ok()?.file_name().to_str()?.parse().ok()?));
    pids.filter(|pid| state(*pid).is_some_and(|(_, of)| of == parent)).collect()
}

/// Returns a process's state and its parent's pid, or `None` if the process has exited.
fn state(pid: Pid) -> Option<(char, u32)> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // Both come after the name, which is in brackets and may hold anything.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next()?;
    (state != 'Z').then_some((state, fields.next()?.parse().ok()?))
}

fn tail(log: &Path) -> io::Result<String> {
    let mut file = fs::File::open(log)?;
    let from = file.metadata()?.len().saturating_sub(TAIL);
    file.seek(SeekFrom::Start(from))?;
    let mut bytes = Vec::new();
    file.take(TAIL).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
