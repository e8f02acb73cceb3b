//! Finds all processes of a command:
//! - those in its process group,
//! - its descendants in other groups, which `timeout` and shells with job control create,
//! - on Linux those that detached from it, as `setsid -f` and daemons do. They are found by an environment variable that
//!   they inherit. Jenkins finds the processes that a build leaves behind in the same way.

use std::collections::{BTreeSet, HashSet};
use std::ffi::OsString;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, test_kill_process, waitpid};

use super::process_table::{self, Process, ProcessState, VARIABLE};
use crate::signals::has_proc;

/// How long to remember process ids after a search. After that, they may have been reused by other programs.
const REMEMBERED: Duration = Duration::from_mins(1);

/// The maximum number of passes over `/proc` per search, so that a search ends even if other processes keep forking.
const PASSES: usize = 32;

/// The processes of one command.
#[derive(Debug)]
pub(super) struct Processes {
    /// The command's process group. Its leader is the supervisor, which doesn't count as one of the processes.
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

    /// Forgets the command's process id after it has exited, because another program may reuse the id.
    pub(super) fn forget_command(&mut self) {
        self.command.take().map(|pid| self.known.remove(&pid));
    }

    /// Returns the processes of the last search that belong to another user, such as those that `sudo` starts.
    pub(super) fn unreachable(&self) -> Vec<Pid> {
        // Always test the command itself, because `/proc` may hide other users' processes.
        let pids: BTreeSet<i32> = self.known.iter().copied().chain(self.command).collect();
        pids.into_iter().filter_map(Pid::from_raw).filter(|pid| test_kill_process(*pid) == Err(Errno::PERM)).collect()
    }

    /// Returns whether all processes have exited, except those that kvdb cannot signal.
    pub(super) fn only_unreachable_are_left(&mut self) -> bool {
        self.find().into_iter().all(|pid| test_kill_process(pid).is_err())
    }

    fn forget_old_ids(&mut self) {
        if std::mem::replace(&mut self.searched, Instant::now()).elapsed() > REMEMBERED {
            self.known = self.command.into_iter().collect();
        }
    }

    /// Returns whether all processes have exited. The search is slow on a busy machine with many processes. If it takes
    /// longer than `limit`, the known processes are sent KILL at that point, and this returns `false`.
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

    /// Sends `signal` to the processes that the last search found.
    pub(super) fn signal_known(&self, signal: Signal) {
        send(&self.known, signal);
    }

    /// Sends `signal` to each of the command's processes, once.
    pub(super) fn signal(&mut self, signal: Signal) {
        let mut reached = HashSet::new();
        self.forget_old_ids();
        if signal == Signal::KILL {
            // Kill the known processes immediately, because a full search is slow on a busy machine.
            self.signal_known(signal);
        }
        loop {
            let mut more = false;
            for pid in self.find() {
                if reached.insert(pid) {
                    more = true;
                    // On failure, either the process has already exited or `unreachable` reports it.
                    let _ = kill_process(pid, signal);
                }
            }
            // Repeat only for KILL, to catch children forked just before it. After TERM, new ones may be doing cleanup.
            if !more || signal != Signal::KILL {
                return;
            }
        }
    }

    /// Returns the known processes that still exist, so that they don't count as exited when `ps` fails.
    fn still_there(&self) -> Vec<Process> {
        let exists = |pid: &&i32| Pid::from_raw(**pid).is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH));
        self.known.iter().filter(exists).map(|pid| Process { pid: *pid, ..Process::default() }).collect()
    }

    /// Returns the command's processes that are currently running.
    pub(super) fn find(&mut self) -> Vec<Pid> {
        self.forget_old_ids();
        self.known = if has_proc() {
            self.search_proc()
        } else {
            self.select(&process_table::from_ps().unwrap_or_else(|| self.still_there()))
        };
        // Parents usually have the lower ids, and must get the signal first: a shell whose child ends before its own
        // signal arrives would exit with 0.
        let mut found: Vec<i32> = self.known.iter().copied().collect();
        found.sort_unstable();
        found.into_iter().filter_map(Pid::from_raw).collect()
    }

    /// Searches `/proc`, which is not a snapshot: a listed process can fork and exit before it is read, as a daemon
    /// does, and its mark is unreadable during `exec`. An empty pass is trusted only if no process was in either state.
    fn search_proc(&self) -> HashSet<i32> {
        let mut others = HashSet::new();
        for _ in 0..PASSES {
            let new = process_table::ids().into_iter().filter(|pid| !others.contains(pid));
            let processes: Vec<Process> = new.map(|pid| process_table::read(pid, &self.mark)).collect();
            let found = self.select(&processes);
            if !found.is_empty() || processes.iter().all(|process| process.state == ProcessState::Running) {
                return found;
            }
            for process in processes {
                let has_started = process.state == ProcessState::Starting && process_table::wait_for_start(process.pid);
                if !has_started {
                    others.insert(process.pid);
                }
            }
        }
        HashSet::new()
    }

    /// Returns those of `all` that belong to the command.
    fn select(&self, all: &[Process]) -> HashSet<i32> {
        let mut found = HashSet::new();
        loop {
            let before = found.len();
            for process in
                all.iter().filter(|process| process.state != ProcessState::Ended && process.pid != self.group)
            {
                let is_related = process.group == self.group || found.contains(&process.parent);
                if is_related || process.is_marked || self.known.contains(&process.pid) {
                    found.insert(process.pid);
                }
            }
            if found.len() == before {
                return found;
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

/// Reaps exited children other than those in `started`. When kvdb runs as PID 1 in a container, it becomes the parent
/// of every orphan.
pub(super) fn reap_others(started: &[Option<Pid>]) {
    let all = process_table::ids().into_iter().filter_map(process_table::stat);
    let ours = all.filter(|it| it.state == ProcessState::Ended && it.parent == getpid().as_raw_nonzero().get());
    for pid in ours.map(|process| Pid::from_raw(process.pid)).filter(|pid| pid.is_some() && !started.contains(pid)) {
        let _ = waitpid(pid, WaitOptions::NOHANG);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_process_is_found_although_its_name_is_not_utf8() {
        let directory = tempfile::tempdir().unwrap();
        // The kernel truncates the name to 15 bytes, which splits a character.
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

    /// The process has its own session, and its ancestors have exited before the search.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_detached_process_is_found_by_its_mark() {
        let prefix = format!("test-{}", std::process::id());
        let mark = format!("{prefix}.1");
        for marks in [mark.clone(), format!("{mark},{prefix}.2")] {
            let mut shell = Command::new("sh");
            shell.args(["-c", "setsid -f sh -c 'echo $$; read _'"]).envs([marked(&marks)]);
            let mut command = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            let input = command.stdin.take();
            let mut line = String::new();
            BufReader::new(command.stdout.take().unwrap()).read_line(&mut line).unwrap();
            command.wait().unwrap();
            let pid = Pid::from_raw(line.trim().parse().unwrap()).unwrap();
            let empty_group = Pid::from_child(&command);
            assert_eq!(Processes::new(None, empty_group, &prefix).find(), []);
            let mut processes = Processes::new(None, empty_group, &mark);
            assert_eq!(processes.find(), [pid]);
            drop(input);
            while !processes.have_ended(Duration::MAX) {
                std::thread::yield_now();
            }
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_process_that_forks_and_exits_during_the_search_is_not_taken_for_ended() {
        assert_always_found("fork", r#"sh -c "$0" "$0" $(($1 - 1)) &"#);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_process_that_starts_another_program_during_the_search_is_not_taken_for_ended() {
        assert_always_found("exec", r#"exec sh -c "$0" "$0" $(($1 - 1))"#);
    }

    /// Searches while a detached script replaces itself eight times using `step`. The last instance waits for EOF.
    #[cfg(target_os = "linux")]
    fn assert_always_found(name: &str, step: &str) {
        let script = format!("if [ $1 = 0 ]; then read _ <&3; else {step}\nfi");
        for run in 0..30 {
            let mark = format!("{name}-{}.{run}", std::process::id());
            let mut shell = Command::new("sh");
            shell.args(["-c", r#"setsid -f sh -c "$0" "$0" 8 3<&0"#, &script]).envs([marked(&mark)]);
            let mut command = shell.stdin(Stdio::piped()).spawn().unwrap();
            let _input = command.stdin.take();
            command.wait().unwrap();
            let empty_group = Pid::from_child(&command);
            for _ in 0..3 {
                assert_ne!(Processes::new(None, empty_group, &mark).find(), [], "run {run}");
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
