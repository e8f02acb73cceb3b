//! Tests what kvdb does when its child process exits or cannot be started.

use rustix::process::Signal;

use super::harness::Wrapper::{Bare, Elect, Flock, Group, Lock, Temp, Worker};
use super::harness::{End, only, pause, state, with};
use crate::command::until;

#[test]
fn row_01_the_exit_code_is_that_of_the_command_and_the_lock_is_released() {
    with(&[Bare, Flock], |scene| {
        // 130 is a code here, and no signal.
        for code in [0, 7, 130] {
            let mut job = scene.start_script("", &format!("up; hold; exit {code}"));
            scene.assert_held(true);
            scene.proceed();
            job.assert_end(scene.expected(End::Code(code)));
            assert!(scene.wrapper == Worker || job.shown() == "up\n", "{}", job.shown());
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_01_the_command_has_the_streams_and_open_files_of_its_caller() {
    only(&[Bare, Flock, Lock, Elect, Temp, Group], |scene| {
        let line = scene.line("", "cat; echo error >&2; echo third >&7");
        scene.script("caller", &format!("set -e; echo input | {line} 2>err 7>extra | tr a-z A-Z"));
        assert_eq!(scene.run("sh caller"), (End::Code(0), "INPUT\n".to_owned()));
        assert_eq!([scene.read("err"), scene.read("extra")], ["error\n", "third\n"]);
    });
}

#[test]
fn row_02_kvdb_dies_of_the_signal_that_has_ended_the_command() {
    with(&[Bare], |scene| {
        for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
            let mut job = scene.start_script("", "up; hold");
            job.signal(signal);
            job.assert_end(scene.expected(End::Signal(signal)));
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_03_another_signal_becomes_an_exit_code() {
    with(&[Flock], |scene| {
        for signal in [Signal::KILL, Signal::TERM, Signal::PIPE].map(Signal::as_raw) {
            let mut job = scene.start(&scene.line("", &format!("kill -{signal} $$")));
            job.assert_end(scene.expected(End::Code(128 + signal)));
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_04_a_command_that_cannot_run_has_the_codes_of_a_shell() {
    with(&[Bare], |scene| {
        scene.write("plain", "echo ran");
        for (command, code) in [("nosuchcommand", 127), ("./plain", 126), ("/", 126)] {
            let (end, shown) = scene.run(&format!("{} {command}", scene.prefix("")));
            assert!(end == End::Code(code) && shown.contains(command), "{end:?} {shown}");
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_04_a_script_without_a_first_line_runs_with_sh() {
    with(&[Bare, Flock], |scene| {
        // Another process writes it, because a file cannot be run while a thread of this one has it open for writing.
        scene.write("text", r#"echo "$# $1""#);
        assert_eq!(scene.run("install -m 755 text script").0, End::Code(0));
        let ran = scene.run(&format!("{} ./script 'a b' c", scene.prefix("")));
        assert_eq!(ran, (End::Code(0), "2 a b\n".to_owned()));
    });
}

#[test]
fn row_05_background_processes_go_on_and_are_reported() {
    with(&[Bare], |scene| {
        let mut job = scene.start(&scene.line("", "(hold; echo finished >log) & echo $! >child"));
        job.assert_end(End::Code(0));
        let (shown, child) = (job.shown(), scene.pid("child").as_raw_nonzero().to_string());
        assert_eq!(shown.contains("--wait-all") && shown.contains(&child), scene.is_kvdb(), "{shown}");
        scene.assert_held(false);
        scene.proceed();
        scene.wait_for("log", "finished");
    });
}

#[test]
fn row_05_wait_all_keeps_the_lock_for_background_processes() {
    wait_all_keeps_the_lock("sh work &");
}

#[test]
fn row_05_wait_all_keeps_the_lock_for_detached_processes() {
    wait_all_keeps_the_lock("setsid -f sh work;");
    wait_all_keeps_the_lock(r#"setsid -f sh -c "sh work &";"#);
}

/// `flock` exits at once, but the background process has inherited its lock.
fn wait_all_keeps_the_lock(background: &str) {
    with(&[Flock], |scene| {
        scene.script("work", "hold; echo finished >log");
        let mut job = scene.start_script("--wait-all", &format!("{background} up; exit 7"));
        until("the command has ended", || state(scene.pid("pid")).is_none().then_some(()));
        pause();
        scene.assert_held(true);
        assert!(!scene.is_kvdb() || !job.has_ended(), "{}", job.shown());
        scene.proceed();
        job.assert_end(scene.expected(End::Code(7)));
        scene.wait_for("log", "finished");
    });
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn row_20_the_first_process_of_a_container_reaps_orphans_and_exits_with_a_code() {
    let container = "unshare --map-root-user --pid --fork --kill-child --mount-proc";
    let orphan = "(sh -c 'sleep 0.1; echo $$ >orphan' &); until [ -s orphan ]; do sleep 0.03; done; read p <orphan";
    only(&[Flock], |scene| {
        let script = format!("{orphan}; until grep -q zombie /proc/$p/status; do sleep 0.03; done");
        assert_eq!(scene.run(&format!("{container} {}", scene.line("", &script))).0, End::Code(0));
    });
    with(&[], |scene| {
        let script = format!("{orphan}; while [ -e /proc/$p ]; do sleep 0.03; done; kill -TERM 1; hold");
        let mut job = scene.start(&format!("{container} {}", scene.line("", &script)));
        job.assert_end(scene.expected(End::Code(128 + 15)));
        scene.assert_held(false);
    });
}

/// As under `nsenter`, and under the init of some virtual machines.
#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_file_is_opened_although_the_leaders_of_the_session_and_the_group_have_no_id() {
    let kvdb = crate::command::Kvdb::new();
    let mut unshare = std::process::Command::new("unshare");
    unshare.args(["--map-root-user", "--pid", "--fork", "--mount-proc"]).arg(crate::command::binary());
    let store = format!("redb:{}", kvdb.path("a.redb").display());
    let output = unshare.args(["--store", &store, "lock", "a", "--", "echo", "ran"]).output().unwrap();
    assert!(output.status.success() && output.stdout == b"ran\n", "{output:?}");
}
