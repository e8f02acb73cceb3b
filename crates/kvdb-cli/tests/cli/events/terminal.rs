//! Tests child processes that run in a terminal: input, Ctrl-C, Ctrl-Z, resizing and hangup.

use rustix::process::Signal;

use super::harness::Wrapper::{Bare, Elect, Flock, Group, Lock, Temp};
use super::harness::{End, only, pause, state, with};
use crate::command::until;

const CTRL_C: &str = "\x03";
const CTRL_BACKSLASH: &str = "\x1c";
const CTRL_Z: &str = "\x1a";

#[test]
fn row_02_a_bash_script_stops_at_ctrl_c() {
    only(&[Bare, Flock, Lock, Elect, Temp, Group], |scene| {
        scene.script("caller", &format!("{}; echo deploy", scene.line("", "up; read line")));
        let mut bash = scene.start_at_terminal("bash caller");
        bash.wait_for("up\n");
        bash.press(CTRL_C);
        bash.assert_end(End::Signal(Signal::INT));
        assert_eq!(bash.count("deploy"), 0);
        scene.assert_held(false);
    });
}

#[test]
fn row_02_a_bash_script_stops_at_ctrl_c_in_wait_and_goes_on_after_watch() {
    only(&[Bare], |scene| {
        scene.run("./kvdb put other 1");
        scene.script("caller", "./kvdb watch ready --current; echo \"watch: $?\"");
        let mut bash = scene.start_at_terminal("bash caller");
        bash.wait_for("synced");
        bash.press(CTRL_C);
        bash.assert_end(End::Code(0));
        bash.wait_for("watch: 0");
    });
    only(&[Bare], |scene| {
        scene.run("./kvdb put other 1");
        scene.script("caller", "sh -c 'echo $$ >pid; exec ./kvdb wait ready'; echo deploy");
        let mut bash = scene.start_at_terminal("bash caller");
        // kvdb handles signals before it opens the store.
        let files = format!("ls -l /proc/{}/fd", scene.pid("pid").as_raw_nonzero());
        until("the store is open", || scene.run(&files).1.contains("store.redb").then_some(()));
        bash.press(CTRL_C);
        bash.assert_end(End::Signal(Signal::INT));
        assert_eq!(bash.count("deploy"), 0);
    });
}

#[test]
fn row_06_the_command_reads_the_terminal_with_all_streams_redirected() {
    with(&[Bare, Flock], |scene| {
        let line = scene.line("", r#"up >/dev/tty; read word </dev/tty; echo "read $word" >/dev/tty"#);
        let mut bash = scene.type_in_bash(&format!("{line} </dev/null >/dev/null 2>&1; exit"));
        bash.wait_for("up\n");
        bash.press("secret\n");
        bash.wait_for("read secret");
        bash.assert_end(End::Code(0));
    });
}

#[test]
fn row_07_the_command_gets_each_key_and_each_new_size_once() {
    with(&[Bare], |scene| {
        let script = r#"for s in INT QUIT WINCH; do trap "echo got $s" $s; done; up; hold; exit 7"#;
        let mut job = scene.start_at_terminal(&scene.line("", script));
        job.wait_for("up\n");
        for times in 1..=3 {
            job.press(CTRL_C);
            job.wait_for_times("got INT", times);
            job.press(CTRL_BACKSLASH);
            job.wait_for_times("got QUIT", times);
            assert_eq!(scene.run(&format!("stty -F {} cols 10{times}", scene.read("tty"))).0, End::Code(0));
            job.wait_for_times("got WINCH", times);
            pause();
        }
        scene.assert_held(true);
        scene.proceed();
        job.assert_end(scene.expected(End::Code(7)));
        assert_eq!(job.count("got "), 9, "{}", job.shown());
    });
}

#[test]
fn row_08_ctrl_z_stops_both_and_fg_continues_both() {
    with(&[Bare, Flock], |scene| {
        let script = r#"echo $PPID >parent; up; read word </dev/tty; echo "read $word""#;
        let mut bash = scene.type_in_bash(&scene.line("", script));
        bash.wait_for("up\n");
        let both = [scene.pid("pid"), scene.pid(if scene.wrapper == Bare { "pid" } else { "parent" })];
        bash.press(CTRL_Z);
        bash.wait_for("Stopped");
        until("both are stopped", || both.iter().all(|it| state(*it) == Some('T')).then_some(()));
        bash.press("fg; exit\n");
        until("both run", || both.iter().all(|it| state(*it) != Some('T')).then_some(()));
        bash.press("on\n");
        bash.wait_for("read on");
        bash.assert_end(End::Code(0));
    });
}

#[test]
fn ctrl_z_in_the_owner_of_a_file_does_not_stop_the_others() {
    only(&[Lock], |scene| {
        let mut bash = scene.type_in_bash("./kvdb watch --tree --current");
        bash.wait_for("synced");
        let mut job = scene.start_script("", "up; hold; ./kvdb put last job --fenced");
        for (round, value) in [(1, "first"), (2, "second")] {
            bash.press(CTRL_Z);
            bash.wait_for_times("Stopped", round);
            assert_eq!(scene.run(&format!("./kvdb put key {value}")).0, End::Code(0));
            bash.press("fg\n");
            bash.wait_for(value);
        }
        bash.press(CTRL_Z);
        bash.wait_for_times("Stopped", 3);
        scene.proceed();
        job.assert_end(End::Code(0));
    });
}

#[test]
fn an_owner_in_the_background_whose_command_reads_the_terminal_does_not_stop_the_others() {
    only(&[Lock], |scene| {
        let mut bash = scene.type_in_bash(&format!("{} &", scene.line("", "echo $PPID >parent; read word")));
        until("kvdb is stopped", || (state(scene.pid("parent")) == Some('T')).then_some(()));
        assert_eq!(scene.run("./kvdb put key value").0, End::Code(0));
        bash.press("fg; exit\non\n");
        bash.assert_end(End::Code(0));
    });
}

/// No shell could continue it, as under `ssh -t`.
#[test]
fn ctrl_z_does_not_stop_the_leader_of_a_session() {
    only(&[Lock], |scene| {
        let mut watch = scene.start_at_terminal("./kvdb watch --tree --current");
        watch.wait_for("synced");
        watch.press(CTRL_Z);
        pause();
        assert_eq!(scene.run("./kvdb put key seen").0, End::Code(0));
        watch.wait_for("seen");
    });
}

#[test]
fn row_09_a_closed_terminal_ends_the_command() {
    with(&[Bare, Flock], |scene| {
        let mut bash = scene.type_in_bash(&scene.line("", "echo $PPID >parent; up; hold"));
        bash.wait_for("up\n");
        bash.close_terminal();
        bash.end();
        let both = [scene.pid("pid"), scene.pid("parent")];
        until("both have ended", || both.iter().all(|it| state(*it).is_none()).then_some(()));
        // The `sleep` of the script has inherited the lock of `flock`.
        if scene.is_kvdb() {
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_14_a_command_under_nohup_outlives_its_terminal() {
    with(&[Bare, Flock], |scene| {
        let line = scene.line("", "up; hold; echo finished");
        let mut bash = scene.type_in_bash(&format!("nohup {line} &"));
        scene.wait_for("nohup.out", "up");
        bash.close_terminal();
        bash.end();
        pause();
        scene.assert_held(true);
        scene.proceed();
        scene.wait_for("nohup.out", "finished");
    });
}

#[test]
fn row_15_a_signal_ends_the_wait_for_the_lock() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        only(&[Flock, Lock, Elect, Temp], |scene| {
            let mut holder = scene.start_script("", "up; hold");
            let mut waiter = scene.start_at_terminal(&format!("{} touch ran", scene.prefix("")));
            if scene.is_kvdb() {
                waiter.wait_for("waiting");
            }
            waiter.signal(signal);
            waiter.assert_end(End::Signal(signal));
            scene.proceed();
            holder.assert_end(End::Code(0));
            // A waiter that had stayed in the queue would hold the lock now.
            scene.assert_held(false);
            assert!(!scene.kvdb.path("ran").exists());
        });
    }
}

#[test]
fn row_05_a_script_that_handles_ctrl_c_and_succeeds_keeps_its_detached_daemon() {
    with(&[], |scene| {
        scene.script("daemon", "up; hold; echo finished >log");
        let script = "trap 'exit 0' INT; setsid sh daemon & wait";
        let mut job = scene.start_at_terminal(&scene.line("", script));
        job.wait_for("up\n");
        job.press(CTRL_C);
        job.assert_end(End::Code(0));
        job.wait_for("--wait-all");
        scene.proceed();
        scene.wait_for("log", "finished");
    });
}
