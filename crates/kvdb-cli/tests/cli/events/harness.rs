//! Runs one script alone, under `flock` and under each kvdb command, with or without a controlling terminal.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, kill_process};

use crate::command::{DEADLINE, Kvdb, binary, open_terminal, pid, until};

/// What runs the script. `Bare` and `Flock` are the controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wrapper {
    Bare,
    Flock,
    Lock,
    Elect,
    Temp,
    Group,
    Worker,
}

pub(super) const KVDB: [Wrapper; 5] = [Wrapper::Lock, Wrapper::Elect, Wrapper::Temp, Wrapper::Group, Wrapper::Worker];

/// How a process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Code(i32),
    Signal(Signal),
}

/// Every script can use these functions. `hold` also ends when the directory of a failed test is deleted.
const FUNCTIONS: &str = "hold() { while [ -e hold ]; do sleep 0.03; done; }\nup() { echo $$ >pid; echo up; }\n";

/// Runs a test for the controls and for all five kvdb commands.
pub(super) fn with(controls: &[Wrapper], test: impl Fn(&Scene) + Sync) {
    only(&[controls, &KVDB].concat(), test);
}

/// Runs a test for these wrappers at the same time, each in its own directory.
pub(super) fn only(wrappers: &[Wrapper], test: impl Fn(&Scene) + Sync) {
    std::thread::scope(|scope| {
        for wrapper in wrappers {
            let name = format!("{} under {wrapper:?}", std::thread::current().name().unwrap_or_default());
            std::thread::Builder::new().name(name).spawn_scoped(scope, || test(&Scene::new(*wrapper))).unwrap();
        }
    });
}

/// Lets more than the half second pass within which a second signal is the same request.
pub(super) fn pause() {
    let end = Instant::now() + Duration::from_millis(600);
    until("the pause is over", || (Instant::now() >= end).then_some(()));
}

/// The state of a process as in `ps`; `None` if it has ended.
pub(super) fn state(process: Pid) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero())).ok()?;
    stat.rsplit_once(") ")?.1.chars().next().filter(|state| !matches!(state, 'Z' | 'X'))
}

/// A directory with a store, and one wrapper.
pub(super) struct Scene {
    pub(super) wrapper: Wrapper,
    pub(super) kvdb: Kvdb,
}

impl Scene {
    fn new(wrapper: Wrapper) -> Self {
        let kvdb = Kvdb::new();
        std::os::unix::fs::symlink(binary(), kvdb.path("kvdb")).unwrap();
        Self { wrapper, kvdb }
    }

    pub(super) fn is_kvdb(&self) -> bool {
        KVDB.contains(&self.wrapper)
    }

    /// The end of the wrapper where the table says `end`. A worker does not exit with its command.
    pub(super) fn expected(&self, end: End) -> End {
        if self.wrapper == Wrapper::Worker { End::Code(0) } else { end }
    }

    /// Prepares one run. Returns the words before the command; only kvdb gets the options.
    pub(super) fn prefix(&self, options: &str) -> String {
        self.write("hold", "");
        let verb = match self.wrapper {
            Wrapper::Bare => return String::new(),
            Wrapper::Flock => return "flock x".to_owned(),
            Wrapper::Lock => "lock x",
            Wrapper::Elect => "elect x",
            Wrapper::Temp => "temp x",
            Wrapper::Group => "group join x",
            Wrapper::Worker => {
                assert_eq!(self.run("./kvdb queue put x job").0, End::Code(0));
                "queue work x --count 1"
            }
        };
        // With this TTL nothing expires, so only kvdb can have released the lock.
        format!("./kvdb {verb} --ttl 1h {options} --")
    }

    /// Prepares one run of a script. Returns its command line.
    pub(super) fn line(&self, options: &str, script: &str) -> String {
        self.script("job", script);
        format!("{} sh job", self.prefix(options))
    }

    pub(super) fn script(&self, name: &str, script: &str) {
        self.write(name, &format!("{FUNCTIONS}{script}\n"));
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.kvdb.path(name), text).unwrap();
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.kvdb.path(name)).unwrap_or_default()
    }

    /// Waits until a file has this line.
    pub(super) fn wait_for(&self, name: &str, line: &str) {
        until(&format!("{name} has the line {line}"), || self.read(name).lines().any(|it| it == line).then_some(()));
    }

    /// Waits until a script has written a process id to this file.
    pub(super) fn pid(&self, name: &str) -> Pid {
        pid(until(&format!("{name} is written"), || self.read(name).strip_suffix('\n')?.parse().ok()))
    }

    /// Ends the `hold` of all scripts.
    pub(super) fn proceed(&self) {
        fs::remove_file(self.kvdb.path("hold")).unwrap();
    }

    /// Checks whether another process is kept out. The bare command holds nothing, and a worker's job has its own tests.
    #[track_caller]
    pub(super) fn assert_held(&self, expected: bool) {
        let is_held = match self.wrapper {
            Wrapper::Bare | Wrapper::Worker => return,
            // flock can die of a signal before its command, which has the lock's file open, too.
            Wrapper::Flock if !expected => self.run("flock --wait 30 x true").0 != End::Code(0),
            Wrapper::Flock => self.run("flock --nonblock x true").0 != End::Code(0),
            Wrapper::Lock => self.run("./kvdb lock x --wait 0s -- true").0 != End::Code(0),
            Wrapper::Elect => {
                let mut observer = self.start("./kvdb elect x");
                observer.wait_for("\n");
                observer.count("nobody") == 0
            }
            Wrapper::Temp => self.run("./kvdb get x").0 == End::Code(0),
            Wrapper::Group => !self.run("./kvdb group list x").1.is_empty(),
        };
        assert_eq!(is_held, expected, "whether it is held");
    }

    /// A command line as the leader of a new session, so that a terminal of the tests does not matter.
    fn command(&self, setsid: &[&str], line: &str) -> Command {
        let mut command = Command::new("setsid");
        command.args(setsid).args(["sh", "-c", &format!("ulimit -c 0; exec {line}")]).current_dir(self.kvdb.path(""));
        command.env("KVDB_URL", format!("redb:{}", self.kvdb.path("store.redb").display()));
        command.env("LC_ALL", "C").env("TERM", "dumb").env("HISTFILE", "").env_remove("KVDB_PASSWORD");
        command
    }

    /// Starts a command line without a terminal, as cron and systemd do.
    pub(super) fn start(&self, line: &str) -> Started {
        let (output, path) = tempfile::NamedTempFile::new_in(self.kvdb.path("")).unwrap().keep().unwrap();
        let mut command = self.command(&[], line);
        let child = command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Started { child, output: Some(File::open(path).unwrap()), shown: Vec::new() }
    }

    /// Starts a command line on its own controlling terminal.
    pub(super) fn start_at_terminal(&self, line: &str) -> Started {
        let (terminal, name) = open_terminal();
        rustix::io::ioctl_fionbio(&terminal, true).unwrap();
        let open = || rustix::fs::open(&name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap();
        let child = self.command(&["--ctty"], line).stdin(open()).stdout(open()).stderr(open()).spawn().unwrap();
        self.write("tty", &name);
        Started { child, output: Some(terminal), shown: Vec::new() }
    }

    /// Starts a script under the wrapper, and waits for its `up`.
    pub(super) fn start_script(&self, options: &str, script: &str) -> Started {
        let mut started = self.start(&self.line(options, script));
        started.wait_for("up\n");
        started
    }

    /// Starts an interactive bash and types a line.
    pub(super) fn type_in_bash(&self, line: &str) -> Started {
        let mut bash = self.start_at_terminal("env PS1=prompt: bash --norc --noediting -i");
        bash.wait_for("prompt:");
        bash.press(&format!("{line}\n"));
        bash
    }

    /// Runs a command line to its end. Returns also its stdout and stderr.
    pub(super) fn run(&self, line: &str) -> (End, String) {
        let mut started = self.start(line);
        (started.end(), started.shown())
    }
}

/// A running command line. It is killed if the test ends first.
pub(super) struct Started {
    child: Child,
    /// The terminal, or the file with stdout and stderr.
    output: Option<File>,
    shown: Vec<u8>,
}

impl Started {
    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(super) fn wait_until_asleep(&self) {
        until("the process sleeps", || (state(Pid::from_child(&self.child)) == Some('S')).then_some(()));
    }

    /// Waits until no signal is pending. The kernel would merge a further one with a pending one of its kind.
    pub(super) fn wait_until_signals_are_taken(&self) {
        until("no signal is pending", || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
            let pending = status.lines().find_map(|line| line.strip_prefix("ShdPnd:")).unwrap();
            pending.trim().bytes().all(|digit| digit == b'0').then_some(())
        });
    }

    pub(super) fn press(&mut self, keys: &str) {
        self.output.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    pub(super) fn close_terminal(&mut self) {
        self.output = None;
    }

    /// All output until now.
    pub(super) fn shown(&mut self) -> String {
        if let Some(output) = &mut self.output {
            // A terminal returns an error when it has nothing more.
            let _ = output.read_to_end(&mut self.shown);
        }
        String::from_utf8_lossy(&self.shown).replace("\r\n", "\n")
    }

    pub(super) fn count(&mut self, text: &str) -> usize {
        self.shown().matches(text).count()
    }

    #[track_caller]
    pub(super) fn wait_for(&mut self, text: &str) {
        self.wait_for_times(text, 1);
    }

    /// Waits until the output has a text so many times.
    #[track_caller]
    pub(super) fn wait_for_times(&mut self, text: &str, times: usize) {
        let end = Instant::now() + DEADLINE / 2;
        until(text, || (self.count(text) >= times || self.has_ended() || Instant::now() > end).then_some(()));
        assert!(self.count(text) >= times, "{text:?} is not {times} times in {:?}", self.shown());
    }

    pub(super) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    pub(super) fn end(&mut self) -> End {
        let status = until("the command line ends", || self.child.try_wait().unwrap());
        status.signal().and_then(Signal::from_named_raw).map_or_else(|| End::Code(status.code().unwrap()), End::Signal)
    }

    #[track_caller]
    pub(super) fn assert_end(&mut self, expected: End) {
        assert_eq!(self.end(), expected, "{}", self.shown());
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        // This fails if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
