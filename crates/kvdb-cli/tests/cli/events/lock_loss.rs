//! Tests what happens to the child process when a lock is lost or kvdb is killed, and what kvdb prints while a lock is
//! busy (rows 16 to 19 and 21).

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use tempfile::NamedTempFile;

use crate::command::{Kvdb, binary, pid, until};
use crate::slow_replies::without_slow_replies;

pub(super) const STORE: &str = "redb:store.redb";

/// Two processes that report TERM and go on until their directory is gone. The first line has their ids.
pub(super) const STUBBORN: &str = r#"
    exec 2>/dev/null
    stay() { while [ -e store.redb ]; do sleep 0.2 & wait $!; done; }
    trap 'echo command got TERM' TERM
    (trap 'echo child got TERM' TERM; sh -c 'echo $0 $PPID up' $$; stay) &
    stay"#;

/// A process whose output can be read while it runs. It is killed if the test ends first.
pub(super) struct Started {
    child: Child,
    output: NamedTempFile,
}

impl Started {
    pub(super) fn new(command: &mut Command) -> Self {
        let output = NamedTempFile::new().unwrap();
        let open = || File::options().append(true).open(output.path()).unwrap();
        Self { child: command.stdout(open()).stderr(open()).spawn().unwrap(), output }
    }

    /// Its stdout and stderr so far, without the reports of slow replies.
    pub(super) fn output(&self) -> String {
        without_slow_replies(&std::fs::read_to_string(self.output.path()).unwrap())
    }

    pub(super) fn wait_for(&self, text: &str) {
        until(&format!("the output has `{text}`"), || self.output().contains(text).then_some(()));
    }

    /// Waits for a line of process ids that ends with `up`.
    pub(super) fn processes(&self) -> Vec<Pid> {
        self.wait_for(" up\n");
        let output = self.output();
        let line = output.lines().find_map(|line| line.strip_suffix(" up")).unwrap();
        line.split(' ').map(|number| pid(number.parse().unwrap())).collect()
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    pub(super) fn end(&mut self) -> (ExitStatus, String) {
        (until("the process ends", || self.child.try_wait().unwrap()), self.output())
    }

    /// Waits for its end with this exit code, and returns its output.
    pub(super) fn exits_with(&mut self, code: i32) -> String {
        let (status, output) = self.end();
        assert_eq!(status.code(), Some(code), "{status}: {output}");
        output
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("output of process {}:\n{}", self.child.id(), self.output());
        }
        // This fails if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The user's side of a pseudo-terminal.
pub(super) struct Terminal(OwnedFd);

impl Terminal {
    pub(super) fn new() -> Self {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        rustix::io::fcntl_setfd(&terminal, rustix::io::FdFlags::CLOEXEC).unwrap();
        grantpt(&terminal).and_then(|()| unlockpt(&terminal)).unwrap();
        rustix::fs::fcntl_setfl(&terminal, OFlags::NONBLOCK).unwrap();
        Self(terminal)
    }

    /// Opens the side of a program.
    pub(super) fn open(&self) -> OwnedFd {
        let name = ptsname(&self.0, Vec::new()).unwrap();
        rustix::fs::open(name, OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC, Mode::empty()).unwrap()
    }

    pub(super) fn press_ctrl_c(&self) {
        rustix::io::write(&self.0, b"\x03").unwrap();
    }

    fn line(&self) -> String {
        let (mut shown, mut part) = (String::new(), [0; 256]);
        until("the terminal shows a line", || {
            let count = rustix::io::read(&self.0, &mut part).unwrap_or(0);
            shown.push_str(&String::from_utf8_lossy(part.get(..count).unwrap_or_default()));
            shown.contains('\n').then(|| shown.clone())
        })
    }
}

/// The arguments for [`STORE`]: the words, and a shell script as the command unless it is empty.
pub(super) fn arguments<'a>(words: &'a str, script: &'a str) -> Vec<&'a str> {
    let command = ["--", "sh", "-c", script].into_iter().filter(|_| !script.is_empty());
    ["--store", STORE].into_iter().chain(words.split_whitespace()).chain(command).collect()
}

pub(super) fn start(kvdb: &Kvdb, words: &str, script: &str) -> Started {
    Started::new(&mut kvdb.command(&arguments(words, script)))
}

/// Starts the process that serves the file to all later ones. STOP to it is an outage for them.
pub(super) fn serve(kvdb: &Kvdb) -> Started {
    let server = start(kvdb, "watch unused --current", "");
    server.wait_for("synced");
    server
}

/// Whether the process exists and is no zombie.
pub(super) fn runs(process: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero()));
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

pub(super) fn wait_until_ended(processes: &[Pid]) {
    until("all processes of the command have ended", || (!processes.iter().copied().any(runs)).then_some(()));
}

/// Runs the cases at the same time, because each of them mostly waits.
pub(super) fn for_each<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}

pub(super) fn assert_both_got_term(output: &str) {
    assert!(output.contains("command got TERM") && output.contains("child got TERM"), "{output}");
}

#[test]
fn row_16_an_outage_ends_all_processes_with_term_and_then_kill() {
    for_each(["lock job --ttl 16s", "elect job --ttl 16s"], |words| {
        let kvdb = Kvdb::new();
        let server = serve(&kvdb);
        let mut holder = start(&kvdb, words, STUBBORN);
        let processes = holder.processes();
        server.signal(Signal::STOP);
        wait_until_ended(&processes);
        server.signal(Signal::CONT);
        let output = holder.exits_with(1);
        assert_both_got_term(&output);
        assert!(output.contains("the command was ended before another process can hold it"), "{output}");
    });
}

#[test]
fn row_16_the_command_of_a_stopped_kvdb_has_ended_when_the_next_holder_starts() {
    let kvdb = Kvdb::new();
    let _server = serve(&kvdb);
    let mut holder = start(&kvdb, "lock job --ttl 16s", STUBBORN);
    let processes = holder.processes();
    holder.signal(Signal::STOP);
    start(&kvdb, "lock job", "true").exits_with(0);
    assert!(!processes.into_iter().any(runs));
    holder.signal(Signal::CONT);
    assert_both_got_term(&holder.exits_with(1));
}

#[test]
fn row_17_if_kvdb_is_killed_all_processes_get_term_and_then_kill() {
    // The control: the command of a killed `flock` gets no signal.
    let kvdb = Kvdb::new();
    let _server = serve(&kvdb);
    let mut flock = Started::new(Command::new("flock").args(["file", "sh", "-c", STUBBORN]).current_dir(kvdb.path("")));
    let survivors = flock.processes();
    flock.signal(Signal::KILL);
    flock.end();

    let verbs = ["lock job --ttl 1h --grace 5s", "elect job --ttl 1h --grace 5s", "temp key", "group join web"];
    for_each(verbs.into_iter().chain(["queue work mail --ttl 1h --grace 5s"]), |words| {
        let kvdb = Kvdb::new();
        kvdb.ok(&arguments("queue put mail hello", ""));
        let holder = start(&kvdb, words, STUBBORN);
        let processes = holder.processes();
        holder.signal(Signal::KILL);
        wait_until_ended(&processes);
        assert_both_got_term(&holder.output());
    });
    assert!(survivors.into_iter().all(runs) && !flock.output().contains("TERM"));
}

#[test]
fn row_18_a_broken_lock_kills_all_processes_without_term_and_kvdb_says_so() {
    for_each(["lock job --ttl 1h", "elect job --ttl 1h"], |words| {
        let kvdb = Kvdb::new();
        let _server = serve(&kvdb);
        let mut holder = start(&kvdb, words, STUBBORN);
        let processes = holder.processes();
        kvdb.ok(&arguments("locks break job --yes", ""));
        let output = holder.exits_with(1);
        wait_until_ended(&processes);
        assert!(output.contains("lock lost") && output.contains("the command was killed"), "{output}");
        assert!(!output.contains("got TERM"), "{output}");
    });
}

/// A program whose main thread exits. Its other thread runs until the directory is gone.
const WITHOUT_MAIN_THREAD: &str = r#"
    #include <pthread.h>
    #include <stdio.h>
    #include <unistd.h>
    static void *work(void *unused) {
        while (access("store.redb", F_OK) == 0) usleep(50000);
        return unused;
    }
    int main(void) {
        pthread_t thread;
        pthread_create(&thread, NULL, work, NULL);
        dprintf(1, "%d up\n", getpid());
        pthread_exit(NULL);
    }"#;

fn kills_the_remaining_thread(script: &str) {
    let kvdb = Kvdb::new();
    std::fs::write(kvdb.path("program.c"), WITHOUT_MAIN_THREAD).unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-pthread", "-o", "program", "program.c"]).current_dir(kvdb.path(""));
    assert!(compiler.status().unwrap().success());
    let _server = serve(&kvdb);
    let mut holder = start(&kvdb, "lock job --ttl 1h", script);
    let process = *holder.processes().first().unwrap();
    let threads = || std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).map_or(0, Iterator::count);
    until("the main thread has exited", || (!runs(process)).then_some(()));
    assert_eq!(threads(), 2);
    kvdb.ok(&arguments("locks break job --yes", ""));
    holder.exits_with(1);
    assert!(threads() <= 1, "a thread of `{script}` is still running");
}

#[test]
fn row_18_a_broken_lock_kills_a_process_whose_main_thread_has_exited() {
    kills_the_remaining_thread("exec ./program");
}

/// Only its environment shows that this process belongs to the command.
#[test]
fn row_18_a_broken_lock_kills_a_detached_process_whose_main_thread_has_exited() {
    kills_the_remaining_thread("setsid -f ./program; while [ -e store.redb ]; do sleep 0.2; done");
}

#[test]
fn row_18_the_prompt_of_locks_break_announces_the_kill() {
    let kvdb = Kvdb::new();
    let holder = start(&kvdb, "lock job --id alice --ttl 1h", STUBBORN);
    let processes = holder.processes();
    let (ran, shown) = kvdb.run_at_terminal(&arguments("locks break job", ""), "n\n");
    let (question, _) = shown.split_once("[y/N]").unwrap();
    assert!(question.contains("alice") && question.contains("kill the holder's command"), "{shown}");
    assert!(ran.code != 0 && processes.into_iter().all(runs), "{ran:?}");
}

/// kvdb runs as one ordinary user. A set-uid copy of `setpriv`, which only that user can reach, stands for `sudo -u`.
#[test]
#[ignore = "needs: root; run: soak-timing"]
fn row_19_kvdb_warns_of_a_process_of_another_user_and_reports_that_it_runs_on() {
    const USER: u32 = 60_001;
    assert!(geteuid().is_root(), "only root can be several users");
    let cases = [("lock job --ttl 5s", false), ("elect job --ttl 5s", false), ("lock job --ttl 1h", true)];
    for_each(cases, |(words, is_broken)| {
        let kvdb = Kvdb::new();
        std::fs::set_permissions(kvdb.path(""), PermissionsExt::from_mode(0o700)).unwrap();
        chown(kvdb.path(""), Some(USER), Some(USER)).unwrap();
        let copy = r#"cp "$0" kvdb && install -o 60002 -m 4755 "$(command -v setpriv)" become"#;
        let copied = Command::new("sh").args(["-c", copy]).arg(binary()).current_dir(kvdb.path("")).status();
        assert!(copied.unwrap().success());
        let as_user = |words, script| {
            let mut command = Command::new(kvdb.path("kvdb"));
            command.args(arguments(words, script)).current_dir(kvdb.path("")).uid(USER).gid(USER);
            Started::new(command.stdin(Stdio::piped()))
        };
        let server = as_user("watch unused --current", "");
        server.wait_for("synced");
        let mut holder = as_user(words, "exec ./become --reuid 60002 sh -c 'echo $$ up; read -r line'");
        let process = holder.processes()[0];
        let number = process.as_raw_nonzero();
        // The control: the user's shell may not signal it either.
        let mut control = Command::new("sh");
        control.args(["-c", &format!("kill -0 {number}")]).current_dir("/").uid(USER).gid(USER);
        assert!(!control.output().unwrap().status.success());

        holder.wait_for(&format!("kvdb may not signal process {number} of the command"));
        holder.wait_for("sudo kvdb lock");
        if is_broken {
            as_user("locks break job --yes", "").exits_with(0);
        } else {
            server.signal(Signal::STOP);
        }
        holder.wait_for("the command runs on");
        server.signal(Signal::CONT);
        assert!(runs(process));
        drop(holder.child.stdin.take());
        let output = holder.exits_with(1);
        assert!(output.contains("the command could not be ended in time"), "{output}");
        assert!(!output.contains("was ended") && !output.contains("was killed"), "{output}");
    });
}

#[test]
fn row_21_only_a_terminal_shows_who_holds_the_lock() {
    for_each(["lock job", "elect job"], |words| {
        let kvdb = Kvdb::new();
        let mut holder = start(&kvdb, "lock job --id alice --ttl 1h", "echo $$ up; exec sleep 600");
        holder.processes();
        // The control: without a terminal the wait is silent, as that of `flock`. This waiter waits longer than the next.
        let mut silent = start(&kvdb, &format!("{words} --id bob"), "true");
        until("bob waits", || kvdb.ok(&arguments("locks", "")).contains("bob").then_some(()));

        let terminal = Terminal::new();
        let mut waiter = kvdb.command(&arguments(words, "true")).stderr(terminal.open()).spawn().unwrap();
        let shown = terminal.line();
        holder.signal(Signal::TERM);
        holder.end();
        assert!(waiter.wait().unwrap().success());
        assert_eq!(shown.trim_end(), "kvdb: waiting for `job`, which `alice` holds");
        assert_eq!(silent.exits_with(0), "");
    });
}

#[test]
fn row_21_a_nested_lock_of_the_same_name_says_that_it_waits_for_itself() {
    let inner = |words: &str| format!("'{}' {words} -- true", binary().display());
    let cases = [
        ("lock job", inner("lock job")),
        ("elect job", inner("elect job")),
        ("lock job", inner(&format!("lock other -- '{}' lock job", binary().display()))),
    ];
    for_each(cases, |(words, script)| {
        let kvdb = Kvdb::new();
        let mut outer = start(&kvdb, words, &script);
        outer.wait_for("`job` waits for itself");
        outer.signal(Signal::TERM);
        outer.end();
    });
    let kvdb = Kvdb::new();
    let output = start(&kvdb, "lock job", &inner("lock job --wait 0s")).exits_with(5);
    assert!(output.contains("the kvdb around this command holds that lock"), "{output}");

    // With two places, the inner lock only waits for the other holder.
    let other = start(&kvdb, "lock pool --holders 2 --ttl 1h", STUBBORN);
    other.processes();
    let output = start(&kvdb, "lock pool --holders 2", &inner("lock pool --holders 2 --wait 0s")).exits_with(5);
    assert!(!output.contains("around"), "{output}");

    // The control: another process holds the inner lock.
    let holder = start(&kvdb, "lock other --id alice --ttl 1h", STUBBORN);
    holder.processes();
    let output = start(&kvdb, "lock job", &inner("lock other --wait 0s")).exits_with(5);
    assert!(output.contains("alice") && !output.contains("around"), "{output}");
}

#[test]
fn watch_exec_gets_the_old_value_of_a_deleted_key_as_its_help_says() {
    let kvdb = Kvdb::new();
    let help = kvdb.ok(&["watch", "--help"]).split_whitespace().collect::<Vec<_>>().join(" ");
    let claim = "the old value on etcd, PostgreSQL, Redis, a file and memory, and empty on Consul and ZooKeeper";
    assert!(help.contains(claim), "{help}");
    kvdb.ok(&arguments("put key old", ""));
    let script = r#"echo "$KVDB_EVENT:$KVDB_VALUE:$(cat)""#;
    let watch = Started::new(kvdb.command(&arguments("watch key --current --exec", "")).arg(script));
    watch.wait_for("put:old:old");
    kvdb.ok(&arguments("del key", ""));
    watch.wait_for("delete:old:old");
}
