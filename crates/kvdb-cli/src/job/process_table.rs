//! Reads the processes of this machine: from `/proc` on Linux, and from `ps` on other systems.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use procfs_core::FromRead as _;
use procfs_core::process::Stat;

/// The variable that all of a command's processes inherit. It lists the marks of all enclosing jobs, innermost last.
pub(super) const VARIABLE: &str = "KVDB_JOB";

/// How often, and how many times, to check whether an `exec` has finished. It can hang, as on a network disk.
const START_POLL: Duration = Duration::from_millis(1);
const START_POLLS: usize = 1000;

/// Whether this system fills in `startcode`. In gVisor it is always 0, even for kvdb itself.
static SHOWS_CODE: LazyLock<bool> = LazyLock::new(|| read_stat("/proc/self").is_none_or(|own| own.startcode != 0));

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) state: ProcessState,
    /// Whether it has inherited the mark that was given to [`read`].
    pub(super) is_marked: bool,
    /// The size of its environment in bytes; 0 if that is unknown.
    pub(super) environment: usize,
    /// The number of its threads, including a main thread that has exited; 0 if that is unknown.
    pub(super) threads: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ProcessState {
    /// It is in `exec`, and has no environment yet.
    Starting,
    #[default]
    Running,
    /// Its main thread has no memory: that thread is exiting, has exited before the others, or belongs to the kernel.
    Exiting,
    /// It is a zombie without other threads, or gone.
    Ended,
}

/// The ids of all processes, on Linux.
pub(super) fn ids() -> Vec<i32> {
    ids_in("/proc")
}

fn ids_in(directory: &str) -> Vec<i32> {
    let entries = std::fs::read_dir(directory).into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect()
}

/// Reads a process's status and checks whether it carries `mark`. Linux only.
pub(super) fn read(pid: i32, mark: &str) -> Process {
    let process = read_thread(pid, &format!("/proc/{pid}"), mark);
    if process.state != ProcessState::Exiting || process.threads <= 1 {
        return process;
    }
    // After the main thread has exited, only the other threads show the environment.
    let tasks = format!("/proc/{pid}/task");
    let mut threads = ids_in(&tasks).into_iter().map(|id| read_thread(pid, &format!("{tasks}/{id}"), mark));
    threads.find(|thread| matches!(thread.state, ProcessState::Starting | ProcessState::Running)).unwrap_or(process)
}

/// Reads a process from the directory of one of its threads.
fn read_thread(pid: i32, directory: &str, mark: &str) -> Process {
    let variables = std::fs::read(format!("{directory}/environ"));
    // Read `stat` after `environ`, because it shows whether an `exec` or an exit truncated the variables.
    let process = read_stat(directory).map(|stat| from_stat(pid, &stat, *SHOWS_CODE));
    let mut process = process.unwrap_or(Process { pid, state: ProcessState::Ended, ..Process::default() });
    let Ok(variables) = variables else { return process };
    if process.state == ProcessState::Running && variables.len() < process.environment {
        process.state = ProcessState::Starting;
    }
    let value = |variable: &[u8]| Some(variable.strip_prefix(VARIABLE.as_bytes())?.strip_prefix(b"=")?.to_vec());
    let mut values = variables.split(|byte| *byte == 0).filter_map(value);
    process.is_marked = values.any(|marks| marks.split(|byte| *byte == b',').any(|one| one == mark.as_bytes()));
    process
}

/// Reads a process's status without checking for a mark. Linux only.
pub(super) fn stat(pid: i32) -> Option<Process> {
    read_stat(&format!("/proc/{pid}")).map(|stat| from_stat(pid, &stat, *SHOWS_CODE))
}

fn read_stat(directory: &str) -> Option<Stat> {
    Stat::from_file(format!("{directory}/stat")).ok()
}

fn from_stat(pid: i32, stat: &Stat, shows_code: bool) -> Process {
    let threads = usize::try_from(stat.num_threads).unwrap_or(0);
    let environment = stat.env_end.unwrap_or(0).saturating_sub(stat.env_start.unwrap_or(0));
    let state = match stat.state {
        // The state is that of the main thread, which can exit while the others keep working.
        'Z' | 'X' if threads > 1 => ProcessState::Exiting,
        'Z' | 'X' => ProcessState::Ended,
        _ if stat.vsize == 0 => ProcessState::Exiting,
        // A process in `exec` is running or waiting for the disk, and has no code yet.
        'R' | 'D' if shows_code && stat.startcode == 0 => ProcessState::Starting,
        _ => ProcessState::Running,
    };
    Process {
        pid,
        parent: stat.ppid,
        group: stat.pgrp,
        state,
        is_marked: false,
        environment: usize::try_from(environment).unwrap_or(0),
        threads,
    }
}

/// Waits up to about a second for a process to leave the `Starting` state. Returns whether it did.
pub(super) fn wait_for_start(pid: i32) -> bool {
    (0..START_POLLS).any(|_| {
        std::thread::sleep(START_POLL);
        stat(pid).is_none_or(|process| process.state != ProcessState::Starting)
    })
}

/// Lists all processes on systems without `/proc`. Returns `None` if `ps` fails.
pub(super) fn from_ps() -> Option<Vec<Process>> {
    let list = |program| {
        let mut ps = Command::new(program);
        // Give `ps` its own process group. In the supervisor's group, it would list itself as one of the command's
        // processes, and in kvdb's group, Ctrl-C would kill it.
        ps.args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid=", "-o", "pgid="]).process_group(0);
        ps.output().ok().filter(|output| output.status.success())
    };
    // `PATH` is set up for the user's command, and may not include `ps`.
    let listed = list("ps").or_else(|| list("/bin/ps"))?;
    let line = |line: &str| {
        let mut fields = line.split_whitespace();
        process(fields.next()?.parse().ok()?, fields.next()?, fields.next()?, fields.next()?)
    };
    Some(String::from_utf8_lossy(&listed.stdout).lines().filter_map(line).collect())
}

fn process(pid: i32, state: &str, parent: &str, group: &str) -> Option<Process> {
    // Linux's `ps` shows `Zl` if only the main thread has exited.
    let has_ended = state.starts_with(['Z', 'X']) && !state.contains('l');
    Some(Process {
        pid,
        parent: parent.parse().ok()?,
        group: group.parse().ok()?,
        state: if has_ended { ProcessState::Ended } else { ProcessState::Running },
        ..Process::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running(startcode: u64) -> Stat {
        let start = "7 (job) R 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 0 11059200 304 18446744073709551615";
        Stat::from_read(format!("{start} {startcode}{}", " 0".repeat(26)).as_bytes()).unwrap()
    }

    #[test]
    fn a_zombie_of_ps_has_ended_unless_it_has_other_threads() {
        let state = |shown| process(7, shown, "1", "7").unwrap().state;
        assert_eq!(state("Z+"), ProcessState::Ended);
        assert_eq!(state("Zsl"), ProcessState::Running);
    }

    #[test]
    fn a_process_without_code_is_starting_only_if_the_system_shows_the_code_of_kvdb() {
        let with_code = running(0x40_0000);
        let without_code = running(0);
        let state = |stat, shows_code| from_stat(7, stat, shows_code).state;
        assert_eq!(state(&with_code, true), ProcessState::Running);
        assert_eq!(state(&without_code, true), ProcessState::Starting);
        assert_eq!(state(&without_code, false), ProcessState::Running, "as in gVisor");
    }
}
