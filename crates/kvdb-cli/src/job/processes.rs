//! Finds all processes of a command:
//! - those in its process group,
//! - its descendants in other groups, which `timeout` and shells with job control create,
//! - on Linux those that detached from it, as `setsid -f` and daemons do. They are found by an environment variable that
//!   they inherit. Jenkins finds the processes that a build leaves behind in the same way.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, test_kill_process, waitpid};

use crate::signals::has_proc;

/// The variable that all processes of a command inherit. It has the marks of all jobs around them, the innermost last.
const VARIABLE: &str = "KVDB_JOB";

/// How long the ids of processes are remembered after a search. Later they may belong to other programs.
const REMEMBERED: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    group: i32,
    is_zombie: bool,
}

/// The processes of one command.
#[derive(Debug)]
pub(super) struct Processes {
    /// The process group of the command. Its leader is the supervisor, which is not one of the processes.
    group: i32,
    /// The value that the command has in [`VARIABLE`].
    mark: String,
    /// The processes found so far. Without the mark, a process whose parent has ended cannot be found again.
    known: HashSet<i32>,
    searched: Instant,
    command: Option<i32>,
}

/// The variable that marks a new command, and its value.
pub(super) fn marked(mark: &str) -> (&'static str, OsString) {
    let mut marks = std::env::var_os(VARIABLE).unwrap_or_default();
    if !marks.is_empty() {
        marks.push(",");
    }
    marks.push(mark);
    (VARIABLE, marks)
}

impl Processes {
    pub(super) fn new(command: Option<Pid>, group: Pid, mark: &str) -> Self {
        let raw = |pid: Pid| pid.as_raw_nonzero().get();
        let (command, searched) = (command.map(raw), Instant::now());
        Self { group: raw(group), mark: mark.to_owned(), known: command.into_iter().collect(), searched, command }
    }

    /// Notes that the command has ended, so that its id may belong to another program.
    pub(super) fn forget_command(&mut self) {
        self.command.take().map(|pid| self.known.remove(&pid));
    }

    /// Returns the processes of the last search that belong to another user, such as those that `sudo` starts.
    pub(super) fn unreachable(&self) -> Vec<Pid> {
        // The command is also asked if `/proc` hides the processes of other users.
        let pids: BTreeSet<i32> = self.known.iter().copied().chain(self.command).collect();
        pids.into_iter().filter_map(Pid::from_raw).filter(|pid| test_kill_process(*pid) == Err(Errno::PERM)).collect()
    }

    /// Whether all of them have ended, except those that cannot be signalled.
    pub(super) fn only_unreachable_are_left(&mut self) -> bool {
        self.find().into_iter().all(|pid| test_kill_process(pid).is_err())
    }

    fn forget_old_ids(&mut self) {
        if std::mem::replace(&mut self.searched, Instant::now()).elapsed() > REMEMBERED {
            self.known = self.command.into_iter().collect();
        }
    }

    /// Whether all of them have ended. The search is slow on a crowded and busy machine. If it takes longer than `limit`,
    /// the known ones get KILL at that time, and count as not ended.
    pub(super) fn have_ended(&mut self, limit: Duration) -> bool {
        self.forget_old_ids();
        let known = self.known.clone();
        let (searching, search) = mpsc::channel::<()>();
        let timer = std::thread::Builder::new().spawn(move || {
            let is_late = limit < REMEMBERED && search.recv_timeout(limit) == Err(RecvTimeoutError::Timeout);
            is_late.then(|| send(&known, Signal::KILL)).is_some()
        });
        let found = self.find();
        drop(searching);
        !timer.is_ok_and(|timer| timer.join().unwrap_or(false)) && found.is_empty()
    }

    /// Sends a signal to those of the last search.
    pub(super) fn signal_known(&self, signal: Signal) {
        send(&self.known, signal);
    }

    /// Sends each of them a signal, once.
    pub(super) fn signal(&mut self, signal: Signal) {
        let mut reached = HashSet::new();
        self.forget_old_ids();
        if signal == Signal::KILL {
            // At once, because a busy machine takes long to look through all processes.
            self.signal_known(signal);
        }
        loop {
            let mut more = false;
            for pid in self.find() {
                if reached.insert(pid) {
                    more = true;
                    // It has ended meanwhile, or `unreachable` reports it.
                    let _ = kill_process(pid, signal);
                }
            }
            // After TERM, processes may start others to clean up. After KILL, only those started before it can be left.
            if !more || signal != Signal::KILL {
                return;
            }
        }
    }

    /// Returns the known processes that still exist. Without a list of all processes, they must not count as ended.
    fn still_there(&self) -> Vec<Process> {
        let exists = |pid: &&i32| Pid::from_raw(**pid).is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH));
        self.known
            .iter()
            .filter(exists)
            .map(|pid| Process { pid: *pid, parent: 0, group: 0, is_zombie: false })
            .collect()
    }

    /// Returns those that run now.
    pub(super) fn find(&mut self) -> Vec<Pid> {
        self.forget_old_ids();
        let mut all = if has_proc() { from_proc() } else { from_ps().unwrap_or_else(|| self.still_there()) };
        all.retain(|process| !process.is_zombie);
        let marked = all.iter().map(|process| process.pid).filter(|pid| has_mark(*pid, &self.mark));
        let mut found: HashSet<i32> = marked.collect();
        loop {
            let before = found.len();
            for process in &all {
                let is_one =
                    process.group == self.group || self.known.contains(&process.pid) || found.contains(&process.parent);
                if is_one && process.pid != self.group {
                    found.insert(process.pid);
                }
            }
            if found.len() == before {
                self.known.clone_from(&found);
                // Parents usually have the lower ids, and must get the signal first: a shell whose child ends before its
                // own signal arrives would exit with 0.
                let mut found: Vec<i32> = found.into_iter().collect();
                found.sort_unstable();
                return found.into_iter().filter_map(Pid::from_raw).collect();
            }
        }
    }
}

fn send(pids: &HashSet<i32>, signal: Signal) {
    for pid in pids.iter().filter_map(|pid| Pid::from_raw(*pid)) {
        let _ = kill_process(pid, signal);
    }
}

/// Names some processes for a message; `None` if there are none.
pub(super) fn named(pids: &[Pid]) -> Option<String> {
    let shown: Vec<String> = pids.iter().take(5).map(|pid| pid.as_raw_nonzero().to_string()).collect();
    let more = if pids.len() > shown.len() { " and more" } else { "" };
    (!pids.is_empty()).then(|| format!("process{} {}{more}", if pids.len() > 1 { "es" } else { "" }, shown.join(", ")))
}

/// Reaps our children that have ended, except those that we have started. As the first process of a container, kvdb
/// becomes the parent of every orphan.
pub(super) fn reap_others(started: &[Option<Pid>]) {
    let ours = from_proc().into_iter().filter(|it| it.is_zombie && it.parent == getpid().as_raw_nonzero().get());
    for pid in ours.map(|process| Pid::from_raw(process.pid)).filter(|pid| pid.is_some() && !started.contains(pid)) {
        let _ = waitpid(pid, WaitOptions::NOHANG);
    }
}

/// Whether a process inherited this mark. Always false on systems other than Linux.
fn has_mark(pid: i32, mark: &str) -> bool {
    let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let value = |variable: &[u8]| Some(variable.strip_prefix(VARIABLE.as_bytes())?.strip_prefix(b"=")?.to_vec());
    let mut values = variables.split(|byte| *byte == 0).filter_map(value);
    values.any(|marks| marks.split(|byte| *byte == b',').any(|one| one == mark.as_bytes()))
}

/// All processes, on Linux.
fn from_proc() -> Vec<Process> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    let stat = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.ok()?;
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The name is in brackets and can contain anything, even half a character.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        process(pid, fields.next()?, fields.next()?, fields.next()?)
    };
    entries.filter_map(stat).collect()
}

/// All processes, on other systems; `None` if `ps` fails.
fn from_ps() -> Option<Vec<Process>> {
    let list = |program| {
        let mut ps = Command::new(program);
        // In the group of the supervisor, `ps` would list itself as a process of the command. In that of kvdb, Ctrl-C would end it.
        ps.args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid=", "-o", "pgid="]).process_group(0);
        ps.output().ok().filter(|output| output.status.success())
    };
    // The `PATH` is that of the user's command, and may lack `ps`.
    let listed = list("ps").or_else(|| list("/bin/ps"))?;
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        process(fields.next()?.parse().ok()?, fields.next()?, fields.next()?, fields.next()?)
    };
    Some(String::from_utf8_lossy(&listed.stdout).lines().filter_map(line).collect())
}

fn process(pid: i32, state: &str, parent: &str, group: &str) -> Option<Process> {
    Some(Process {
        pid,
        parent: parent.parse().ok()?,
        group: group.parse().ok()?,
        is_zombie: state.starts_with(['Z', 'X']),
    })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::Stdio;

    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_process_is_found_although_its_name_is_not_utf8() {
        let directory = tempfile::tempdir().unwrap();
        // The kernel keeps 15 bytes of it, which end in the middle of a character.
        let program = directory.path().join("backup-数据库备份");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut shell = Command::new(program);
        shell.arg0("sh").args(["-c", "echo; read _"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut command = shell.spawn().unwrap();
        BufReader::new(command.stdout.take().unwrap()).read_line(&mut String::new()).unwrap();
        let pid = Pid::from_child(&command);
        let name = std::fs::read(format!("/proc/{}/comm", command.id())).unwrap();
        let found = Processes::new(Some(pid), rustix::process::getpid(), "none").find();
        command.wait().unwrap();
        assert!(String::from_utf8(name).is_err());
        assert!(found.contains(&pid), "{found:?}");
    }

    /// Its parents have ended before the search, and it has its own session.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_detached_process_is_found_by_its_mark() {
        let (variable, mark) = marked("a-test.1");
        let (_, nested) = marked("a-test.1,a-test.2");
        for value in [mark, nested] {
            let script = "setsid -f sh -c 'echo $$; exec sleep 600'";
            let mut command =
                Command::new("sh").args(["-c", script]).env(variable, value).stdout(Stdio::piped()).spawn().unwrap();
            let mut line = String::new();
            BufReader::new(command.stdout.take().unwrap()).read_line(&mut line).unwrap();
            command.wait().unwrap();
            let pid = Pid::from_raw(line.trim().parse().unwrap()).unwrap();
            let group = rustix::process::getpid();
            assert!(!Processes::new(None, group, "a-test").find().contains(&pid));
            let mut processes = Processes::new(None, group, "a-test.1");
            assert!(processes.find().contains(&pid));
            kill_process(pid, Signal::KILL).unwrap();
            while !processes.have_ended(Duration::MAX) {
                std::thread::yield_now();
            }
        }
    }

    /// A command with a child in its group and one in a group of its own.
    #[test]
    fn all_processes_of_a_command_are_found_and_killed() {
        let script = "sleep 600 & echo $!; set -m; sleep 600 & echo $!; wait";
        let mut leader = Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let group = Pid::from_child(&leader);
        let mut command = Command::new("bash")
            .args(["-c", script])
            .stdout(Stdio::piped())
            .process_group(i32::try_from(leader.id()).unwrap())
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&command);
        let lines = BufReader::new(command.stdout.take().unwrap()).lines().take(2);
        let mut expected: Vec<Pid> = lines.map(|line| Pid::from_raw(line.unwrap().parse().unwrap()).unwrap()).collect();
        expected.push(pid);
        let mut processes = Processes::new(Some(pid), group, "none");
        let found = processes.find();
        assert!(expected.iter().all(|pid| found.contains(pid)) && !found.contains(&group), "{found:?} {expected:?}");
        // They are still known after their parent has ended.
        kill_process(pid, Signal::KILL).unwrap();
        command.wait().unwrap();
        assert!(!processes.have_ended(Duration::MAX));
        processes.signal(Signal::KILL);
        while !processes.have_ended(Duration::MAX) {
            std::thread::yield_now();
        }
        leader.kill().unwrap();
        leader.wait().unwrap();
    }
}
