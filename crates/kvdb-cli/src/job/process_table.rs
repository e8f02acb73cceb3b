//! Reads the processes of this machine: from `/proc` on Linux, and from `ps` on other systems.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

/// The variable that all processes of a command inherit. It has the marks of all jobs around them, the innermost last.
pub(super) const VARIABLE: &str = "KVDB_JOB";

/// How often, and how many times, to check whether an `exec` has finished. It can hang, as on a network disk.
const START_POLL: Duration = Duration::from_millis(1);
const START_POLLS: usize = 1000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub(super) pid: i32,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) state: State,
    /// Whether it has inherited the mark that was given to [`read`].
    pub(super) is_marked: bool,
    /// The size of its environment in bytes; 0 if that is unknown.
    pub(super) environment: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    /// It is in `exec`, and has no environment yet.
    Starting,
    #[default]
    Running,
    /// It has no memory: it is exiting, or is a thread of the kernel.
    Exiting,
    /// It is a zombie, or gone.
    Ended,
}

/// The ids of all processes, on Linux.
pub(super) fn ids() -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect()
}

/// Reads a process, and whether it has this mark, on Linux.
pub(super) fn read(pid: i32, mark: &str) -> Process {
    let variables = std::fs::read(format!("/proc/{pid}/environ"));
    // After the variables, because it shows whether an `exec` or an exit has cut them short.
    let mut process = stat(pid).unwrap_or(Process { pid, state: State::Ended, ..Process::default() });
    let Ok(variables) = variables else { return process };
    if process.state == State::Running && variables.len() < process.environment {
        process.state = State::Starting;
    }
    let value = |variable: &[u8]| Some(variable.strip_prefix(VARIABLE.as_bytes())?.strip_prefix(b"=")?.to_vec());
    let mut values = variables.split(|byte| *byte == 0).filter_map(value);
    process.is_marked = values.any(|marks| marks.split(|byte| *byte == b',').any(|one| one == mark.as_bytes()));
    process
}

/// Reads a process without its mark, on Linux. The numbers of the fields are those of `proc_pid_stat(5)`.
pub(super) fn stat(pid: i32) -> Option<Process> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name is in brackets and can contain anything, even half a character.
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let address = |number: usize| field(number).and_then(|text| text.parse::<usize>().ok()).unwrap_or(0);
    let mut process = process(pid, field(3)?, field(4)?, field(5)?)?;
    process.environment = address(51).saturating_sub(address(50));
    let has_memory = field(23) != Some("0");
    let has_code = field(26) != Some("0");
    // Emulations of Linux may show no address of code at all, so a sleeping process does not count as starting.
    let is_active = matches!(field(3), Some("R" | "D"));
    process.state = match process.state {
        State::Running if !has_memory => State::Exiting,
        State::Running if is_active && !has_code => State::Starting,
        state => state,
    };
    Some(process)
}

/// Waits for about a second until a process is no longer starting. Returns whether that has happened.
pub(super) fn wait_for_start(pid: i32) -> bool {
    (0..START_POLLS).any(|_| {
        std::thread::sleep(START_POLL);
        stat(pid).is_none_or(|process| process.state != State::Starting)
    })
}

/// All processes, on other systems; `None` if `ps` fails.
pub(super) fn from_ps() -> Option<Vec<Process>> {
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
        state: if state.starts_with(['Z', 'X']) { State::Ended } else { State::Running },
        ..Process::default()
    })
}
