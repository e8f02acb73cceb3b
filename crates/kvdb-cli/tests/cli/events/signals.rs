//! Tests what happens to the child process when another process sends a signal to kvdb.

use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};

use super::harness::Wrapper::{Bare, Elect, Flock, Group, Lock, Temp, Worker};
use super::harness::{End, only, pause, state, with};
use crate::command::until;

const ENDING: [(Signal, &str); 3] = [(Signal::TERM, "TERM"), (Signal::INT, "INT"), (Signal::HUP, "HUP")];

/// A script that prints each of these signals with its own name, and goes on.
fn reporter(name: &str, signals: &str) -> String {
    format!(r#"for s in {signals}; do trap "echo {name} got $s" $s; done"#)
}

#[test]
fn row_09_all_processes_get_the_signal_and_the_lock_is_held_until_the_end() {
    with(&[], |scene| {
        scene.script("child", &format!("{}; up; hold", reporter("child", "TERM INT HUP")));
        for (signal, name) in ENDING {
            // In the foreground, because a shell starts background processes with INT ignored.
            let mut job = scene.start_script("", &format!("{}; sh child; exit 3", reporter("command", name)));
            job.signal(signal);
            job.wait_for(&format!("child got {name}"));
            scene.assert_held(true);
            scene.proceed();
            job.assert_end(scene.expected(End::Code(3)));
            assert_eq!([job.count("command got"), job.count("child got")], [1, 1], "{}", job.shown());
            scene.assert_held(false);
        }
    });
}

#[test]
fn row_09_with_kill_mode_mixed_only_the_command_gets_the_signal() {
    with(&[Bare], |scene| {
        scene.script("child", &format!("{}; up; hold", reporter("child", "TERM HUP")));
        let script = format!("{}; sh child & hold; wait; exit 3", reporter("command", "TERM HUP"));
        let mut job = scene.start_script("--kill-mode mixed", &script);
        for (signal, name) in [(Signal::HUP, "HUP"), (Signal::TERM, "TERM")] {
            job.signal(signal);
            job.wait_for(&format!("command got {name}"));
        }
        scene.assert_held(true);
        scene.proceed();
        job.assert_end(scene.expected(End::Code(3)));
        assert_eq!(job.count("child got"), 0, "{}", job.shown());
    });
}

#[test]
fn row_09_int_reaches_the_command_of_a_kvdb_in_the_background_of_a_terminal() {
    with(&[], |scene| {
        let line = scene.line("", &format!("{}; echo $PPID >parent; up; hold", reporter("command", "INT")));
        let mut bash = scene.type_in_bash(&format!("{line} &"));
        bash.wait_for("up\n");
        kill_process(scene.pid("parent"), Signal::INT).unwrap();
        bash.wait_for("command got INT");
        scene.proceed();
        until("kvdb has ended", || state(scene.pid("parent")).is_none().then_some(()));
    });
}

#[test]
fn row_17_the_supervisor_ends_after_the_command() {
    with(&[], |scene| {
        // The supervisor leads the process group.
        let job = scene.start_script("", "set -- $(cat /proc/$$/stat); echo $5 >supervisor; up; hold");
        job.signal(Signal::KILL);
        let both = [scene.pid("pid"), scene.pid("supervisor")];
        until("both have ended", || both.iter().all(|it| state(*it).is_none()).then_some(()));
    });
}

/// A terminal that closes sends HUP twice, and other programs reload when they get it.
#[test]
fn row_09_a_command_can_get_hup_any_number_of_times() {
    with(&[Bare], |scene| {
        let mut job = scene.start_script("", "trap 'echo reload' HUP; up; hold; exit 7");
        for times in 1..=3 {
            job.signal(Signal::HUP);
            job.wait_for_times("reload", times);
        }
        scene.proceed();
        job.assert_end(scene.expected(End::Code(7)));
    });
}

#[test]
fn row_10_a_quick_repeat_kills_nothing() {
    with(&[Bare], |scene| {
        for (signal, name) in [(Signal::TERM, "TERM"), (Signal::INT, "INT")] {
            let (end, shown) = until("both signals arrive within half a second", || {
                let script = format!("{}; up; hold; exit 3", reporter("command", &format!("{name} WINCH")));
                let mut job = scene.start_script("", &script);
                let first = Instant::now();
                job.signal(signal);
                // Not until the command has it: kvdb searches all processes first, which is slow on a crowded machine.
                job.wait_until_signals_are_taken();
                job.signal(signal);
                // kvdb passes this on after it has handled the repeat.
                job.signal(Signal::WINCH);
                until("the repeat is handled", || (job.count("got WINCH") > 0 || job.has_ended()).then_some(()));
                let is_quick = first.elapsed() < Duration::from_millis(500);
                scene.proceed();
                let end = job.end();
                // A KILL is right if the machine has stalled between the two signals. Such a round shows nothing.
                (is_quick || job.count("sent KILL") == 0).then(|| (end, job.shown()))
            });
            assert_eq!(end, scene.expected(End::Code(3)), "{shown}");
            assert!(shown.contains(&format!("got {name}")) && shown.contains("got WINCH"), "{shown}");
        }
    });
}

#[test]
fn row_10_a_command_cleans_up_under_timeout() {
    with(&[Bare], |scene| {
        let script = r#"trap 'trap "" TERM; echo cleaning; hold; echo cleaned; exit' TERM; up; hold"#;
        let mut timeout = scene.start(&format!("timeout 1h {}", scene.line("", script)));
        timeout.wait_for("up\n");
        // `timeout` exits without passing a signal on if it has not returned from its `fork` yet.
        timeout.wait_until_asleep();
        // For `timeout`, ALRM means that the time is over.
        timeout.signal(Signal::ALARM);
        timeout.wait_for("cleaning");
        scene.assert_held(true);
        scene.proceed();
        timeout.assert_end(End::Code(124));
        timeout.wait_for("cleaned");
        scene.assert_held(false);
    });
}

#[test]
fn row_11_a_later_signal_kills_all_processes() {
    for (options, signal) in [("", Signal::INT), ("--kill-mode mixed", Signal::TERM)] {
        with(&[], |scene| {
            scene.script("child", "trap '' TERM INT; up; hold");
            let mut job = scene.start_script(options, "trap 'echo refused' TERM INT; sh child & hold");
            job.signal(signal);
            job.wait_for("refused");
            pause();
            job.signal(signal);
            job.assert_end(scene.expected(End::Code(128 + 9)));
            assert_eq!(job.count("sent KILL"), 1, "{}", job.shown());
            assert_eq!(state(scene.pid("pid")), None);
            scene.assert_held(false);
        });
    }
}

#[test]
fn row_12_processes_that_go_on_are_killed_after_the_grace() {
    with(&[], |scene| {
        scene.script("child", "trap '' TERM; up; hold");
        let options = if matches!(scene.wrapper, Temp | Group) { "" } else { "--grace 200ms" };
        let mut job = scene.start_script(options, "sh child & wait");
        job.signal(Signal::TERM);
        job.assert_end(scene.expected(End::Signal(Signal::TERM)));
        assert_eq!(job.count("sent KILL"), 1, "{}", job.shown());
        assert_eq!(state(scene.pid("pid")), None);
        scene.assert_held(false);
    });
}

/// The grace is 15 minutes here. `temp` and `group join` have a fixed one, which a busy machine could exceed.
#[test]
fn row_12_processes_that_go_on_get_term_and_clean_up_under_the_lock() {
    for options in ["", "--kill-mode mixed", "--wait-all --grace 10ms"] {
        only(&[Lock, Elect, Worker], |scene| {
            scene.script("child", &format!("{}; up; hold; echo cleaned", reporter("child", "TERM")));
            let mut job = scene.start_script(options, "echo $$ >command; sh child & wait");
            job.signal(Signal::TERM);
            job.wait_for("child got TERM");
            until("the command has ended", || state(scene.pid("command")).is_none().then_some(()));
            pause();
            scene.assert_held(true);
            scene.proceed();
            job.assert_end(scene.expected(End::Signal(Signal::TERM)));
            assert_eq!([job.count("child got"), job.count("cleaned")], [1, 1], "{options}: {}", job.shown());
        });
    }
}

#[test]
fn row_13_other_signals_reach_the_command_alone() {
    let names = "USR1 USR2 ALRM WINCH QUIT";
    with(&[Bare], |scene| {
        scene.script("child", &format!("{}; up; hold", reporter("child", names)));
        let mut job = scene.start_script("", &format!("{}; sh child & hold; wait; exit 3", reporter("command", names)));
        for (signal, name) in
            [Signal::USR1, Signal::USR2, Signal::ALARM, Signal::WINCH, Signal::QUIT].iter().zip(names.split(' '))
        {
            job.signal(*signal);
            job.wait_for(&format!("command got {name}"));
        }
        scene.proceed();
        job.assert_end(scene.expected(End::Code(3)));
        assert_eq!([job.count("command got"), job.count("child got")], [5, 0], "{}", job.shown());
    });
}

#[test]
fn row_14_an_ignored_signal_stays_ignored() {
    with(&[Bare, Flock], |scene| {
        let names = "HUP INT QUIT TERM USR1";
        let line = scene.line("", &format!("for s in {names}; do kill -$s $$; done; up; hold; exit 3"));
        scene.script("caller", &format!("trap '' {names}; exec {line}"));
        let mut job = scene.start("sh caller");
        job.wait_for("up\n");
        // If kvdb handled them, the second round would kill the command.
        for _ in 0..2 {
            for signal in [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1] {
                job.signal(signal);
            }
            pause();
        }
        scene.proceed();
        job.assert_end(scene.expected(End::Code(3)));
    });
}

#[test]
fn row_15_a_standby_survives_a_reload() {
    only(&[Elect], |scene| {
        let _leader = scene.start_script("", "up; hold");
        let mut standby = scene.start("./kvdb elect x --again --id standby -- echo leads");
        until("the standby waits", || scene.run("./kvdb locks x --json").1.contains("standby").then_some(()));
        for signal in [Signal::HUP, Signal::USR1, Signal::USR2] {
            standby.signal(signal);
        }
        pause();
        scene.proceed();
        standby.assert_end(End::Code(0));
        assert_eq!(standby.count("leads"), 1);
    });
}

#[test]
fn row_15_an_idle_worker_survives_usr1_and_usr2() {
    only(&[Worker], |scene| {
        scene.run("./kvdb queue put x first");
        let mut worker = scene.start("./kvdb queue work x --json -- true");
        worker.wait_for("attempt");
        worker.signal(Signal::USR1);
        worker.signal(Signal::USR2);
        pause();
        scene.run("./kvdb queue put x second");
        worker.wait_for_times("attempt", 2);
    });
}

#[test]
fn row_17_the_supervisor_reports_its_kill() {
    only(&[Lock], |scene| {
        let mut job = scene.start_script("--grace 10ms", "trap '' TERM; up; hold");
        job.signal(Signal::KILL);
        until("the KILL is reported", || (job.count("sent KILL") == 1).then_some(()));
    });
}
