//! Tests how queue workers handle signals, `--until-empty` and outages (rows 22 to 25).

use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Signal, kill_process};
use serde_json::Value;

use super::lock_loss::{
    STUBBORN, Started, Terminal, arguments, assert_both_got_term, for_each, runs, serve, start, wait_until_ended,
};
use crate::command::{Kvdb, binary, until};

/// A job that runs until the file `end` exists. It prints its try first.
const UNTIL_END: &str = r#"exec 2>/dev/null; echo "try $KVDB_JOB_ATTEMPT"; echo $$ up; while [ -e store.redb ] && ! [ -e end ]; do sleep 0.02; done"#;

fn with_jobs(count: usize) -> Kvdb {
    let kvdb = Kvdb::new();
    for number in 0..count {
        kvdb.ok(&arguments(&format!("queue put mail {number}"), ""));
    }
    kvdb
}

/// The numbers of waiting, claimed and dead jobs.
fn counts(kvdb: &Kvdb) -> [u64; 3] {
    let stats = kvdb.run(&arguments("queue stats mail --json", "")).json();
    ["waiting", "claimed", "dead"].map(|name| stats.get(name).unwrap().as_u64().unwrap())
}

/// The counts after a worker with one try has emptied the queue. A job that has used up a try is dead then.
fn counts_after_last_tries(kvdb: &Kvdb) -> [u64; 3] {
    start(kvdb, "queue work mail --tries 1 --until-empty", "true").exits_with(0);
    counts(kvdb)
}

/// Starts a worker in the foreground of a new terminal.
fn start_at_terminal(kvdb: &Kvdb, words: &str, script: &str) -> (Started, Terminal) {
    let (mut command, terminal) = (Command::new("setsid"), Terminal::new());
    command.arg("--ctty").arg(binary()).args(arguments(words, script)).current_dir(kvdb.path(""));
    (Started::new(command.stdin(terminal.open())), terminal)
}

fn let_jobs_end(kvdb: &Kvdb) {
    std::fs::write(kvdb.path("end"), "").unwrap();
}

/// systemd signals the main process, and then the others at once.
#[test]
fn row_22_a_signal_to_kvdb_and_the_job_together_gives_the_job_back() {
    for_each(["", "trap 'exit 1' TERM HUP;"], |trap| {
        let kvdb = with_jobs(1);
        let _server = serve(&kvdb);
        for round in 0..20 {
            let signal = if round % 4 == 3 { Signal::HUP } else { Signal::TERM };
            let mut worker = start(&kvdb, "queue work mail --tries 1 --ttl 1h", &format!("{trap} {UNTIL_END}"));
            let job = worker.processes()[0];
            worker.signal(signal);
            // kvdb may have ended the job already.
            let _ = kill_process(job, signal);
            let output = worker.exits_with(0);
            assert!(output.starts_with("try 1\n") && output.contains("given back"), "round {round}: {output}");
            assert_eq!(counts(&kvdb), [1, 0, 0], "round {round}: {output}");
        }
    });
}

#[test]
fn row_22_a_signal_to_kvdb_gives_the_job_back_unless_the_command_exits_with_0() {
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let kvdb = with_jobs(1);
        for (code, left) in [(1, [1, 0, 0]), (0, [0, 0, 0])] {
            let script = format!("trap 'exit {code}' TERM INT HUP; {UNTIL_END}");
            let mut worker = start(&kvdb, "queue work mail --tries 1 --ttl 1h", &script);
            worker.processes();
            worker.signal(signal);
            let output = worker.exits_with(0);
            assert_eq!(counts(&kvdb), left, "{signal:?}: {output}");
        }
    }
}

#[test]
fn row_22_ctrl_c_gives_the_job_back() {
    let kvdb = with_jobs(1);
    for trap in ["", "trap 'exit 1' INT;"] {
        let script = format!("{trap} {UNTIL_END}");
        let (mut worker, terminal) = start_at_terminal(&kvdb, "queue work mail --tries 1 --ttl 1h", &script);
        worker.processes();
        terminal.press_ctrl_c();
        let output = worker.exits_with(0);
        assert!(output.starts_with("try 1\n") && output.contains("given back"), "{output}");
    }
}

/// The control of row 22: without a signal to kvdb, the same death of the command is a failed try.
#[test]
fn row_22_a_signal_to_the_job_alone_uses_up_a_try() {
    let kvdb = with_jobs(1);
    let mut worker = start(&kvdb, "queue work mail --tries 1 --count 1 --ttl 1h", UNTIL_END);
    kill_process(worker.processes()[0], Signal::TERM).unwrap();
    let output = worker.exits_with(0);
    assert!(output.contains("the command ended with signal: 15"), "{output}");
    assert_eq!(counts_after_last_tries(&kvdb), [0, 0, 1]);
}

#[test]
#[ignore = "needs: redb; run: soak-timing"]
fn row_22_a_busy_worker_that_is_stopped_at_any_moment_leaves_no_job_claimed_or_dead() {
    let kvdb = Kvdb::new();
    let _server = serve(&kvdb);
    for round in 0..25 {
        for _ in counts(&kvdb)[0]..8 {
            kvdb.ok(&arguments("queue put mail hello", ""));
        }
        let mut worker = start(&kvdb, "queue work mail --tries 1 --ttl 1h", "echo try $KVDB_JOB_ATTEMPT");
        worker.wait_for("try 1\n");
        std::thread::park_timeout(Duration::from_micros(round * 1_600));
        worker.signal(Signal::TERM);
        let output = worker.exits_with(0);
        assert_eq!(counts(&kvdb)[1..], [0, 0], "round {round}: {output}");
    }
    assert_eq!(counts_after_last_tries(&kvdb), [0, 0, 0]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn row_22_a_stopped_worker_waits_for_the_slow_reply_to_its_claim_and_gives_the_job_back() {
    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default()).unwrap();
    let port = server.member(0).unwrap().port();
    let proxy = kvdb_servers::Proxy::start(port).unwrap();
    let kvdb = Kvdb::new();
    let queue = |port: u16, words: &str, script: &[&str]| {
        let store = format!("redis://127.0.0.1:{port}?recovery_delay=0s&timeout=1m");
        let mut command = kvdb.command(&["--store", &store, "queue"]);
        Started::new(command.args(words.split_whitespace()).args(script))
    };
    let count = |name: &str| {
        let stats: Value = serde_json::from_str(&queue(port, "stats mail --json", &[]).exits_with(0)).unwrap();
        stats[name].as_u64().unwrap()
    };
    // On a busy machine, the second job can start before the signal. With `exec`, it leaves no child for the signal to miss.
    let script = ["sh", "-c", "grep -q first || exec sleep 600"];
    let mut worker = queue(proxy.port(), "work mail --tries 1 --ttl 1h --json --", &script);
    // After a first job the worker has a lease, and the server has the scripts.
    queue(port, "put mail first", &[]).exits_with(0);
    worker.wait_for("attempt");

    proxy.delay(Duration::from_millis(600));
    queue(port, "put mail second", &[]).exits_with(0);
    until("the store has the claim", || (count("claimed") == 1).then_some(()));
    worker.signal(Signal::TERM);
    let output = worker.exits_with(0);

    let script = ["sh", "-c", "echo try $KVDB_JOB_ATTEMPT"];
    let ran = queue(port, "work mail --tries 1 --until-empty --", &script).exits_with(0);
    assert_eq!((ran.as_str(), count("dead")), ("try 1\n", 0), "{output}");
}

#[test]
fn row_23_with_finish_job_the_running_job_finishes_and_no_other_starts() {
    for signal in [Signal::TERM, Signal::INT] {
        let kvdb = with_jobs(2);
        let mut worker = start(&kvdb, "queue work mail --finish-job --ttl 1h", &format!("{UNTIL_END}; echo done"));
        worker.processes();
        worker.signal(signal);
        worker.wait_for("ending after this job");
        let_jobs_end(&kvdb);
        let output = worker.exits_with(0);
        assert_eq!((output.matches("done\n").count(), counts(&kvdb)), (1, [1, 0, 0]), "{output}");
    }
}

#[test]
fn row_23_with_finish_job_the_next_signal_is_passed_on() {
    let kvdb = with_jobs(1);
    let script = format!("trap 'echo got TERM; exit 1' TERM; {UNTIL_END}");
    let mut worker = start(&kvdb, "queue work mail --finish-job --tries 1 --ttl 1h", &script);
    let job = worker.processes()[0];
    worker.signal(Signal::TERM);
    worker.wait_for("ending after this job");
    // A signal within half a second is the same request.
    let later = Instant::now() + Duration::from_millis(600);
    until("a signal is a new request", || (Instant::now() >= later).then_some(()));
    assert!(runs(job));
    worker.signal(Signal::TERM);
    let output = worker.exits_with(0);
    assert!(output.contains("got TERM") && output.contains("given back"), "{output}");
    assert_eq!(counts_after_last_tries(&kvdb), [0, 0, 0]);
}

#[test]
fn row_23_with_finish_job_ctrl_c_does_not_reach_the_job() {
    let kvdb = with_jobs(2);
    let script = format!("{UNTIL_END}; echo done");
    let (mut worker, terminal) = start_at_terminal(&kvdb, "queue work mail --finish-job --ttl 1h", &script);
    worker.processes();
    terminal.press_ctrl_c();
    worker.wait_for("ending after this job");
    let_jobs_end(&kvdb);
    let output = worker.exits_with(0);
    assert!(output.ends_with("done\n") && counts(&kvdb) == [1, 0, 0], "{output}");
}

#[test]
fn row_23_with_finish_job_a_job_that_reads_the_terminal_is_stopped_alone_and_can_be_ended() {
    let kvdb = with_jobs(1);
    // The command's group has the id of the supervisor.
    let script = "set -- $(cat /proc/$$/stat); echo $$ $5 up; read -r line </dev/tty";
    let (mut worker, _terminal) = start_at_terminal(&kvdb, "queue work mail --finish-job --ttl 1h", script);
    let processes = worker.processes();
    let is_stopped = |index: usize| {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", processes[index].as_raw_nonzero()));
        stat.unwrap().contains(") T ")
    };
    until("the command is stopped", || is_stopped(0).then_some(()));
    assert!(!is_stopped(1));
    worker.signal(Signal::HUP);
    assert!(worker.exits_with(0).contains("given back"));
}

#[test]
fn row_23_with_finish_job_a_job_that_fails_by_itself_uses_up_its_try() {
    let kvdb = with_jobs(1);
    let mut worker = start(&kvdb, "queue work mail --finish-job --tries 1 --ttl 1h", &format!("{UNTIL_END}; exit 3"));
    worker.processes();
    worker.signal(Signal::TERM);
    worker.wait_for("ending after this job");
    let_jobs_end(&kvdb);
    let output = worker.exits_with(0);
    assert!(output.contains("exit status: 3"), "{output}");
    assert_eq!(counts(&kvdb), [0, 0, 1]);
}

#[test]
fn row_24_until_empty_ends_after_the_last_job() {
    let kvdb = with_jobs(3);
    assert_eq!(start(&kvdb, "queue work mail --until-empty", "cat").exits_with(0), "012");
    assert_eq!(start(&kvdb, "queue work mail --until-empty", "cat").exits_with(0), "");
}

#[test]
fn row_24_until_empty_waits_for_another_try_and_not_for_a_dead_job() {
    let kvdb = with_jobs(1);
    let output = start(&kvdb, "queue work mail --until-empty --tries 2 --ttl 6s", "exit 1").exits_with(0);
    assert!(output.contains("try 2 of the job") && counts(&kvdb) == [0, 0, 1], "{output}");
}

#[test]
fn row_24_until_empty_waits_for_a_job_that_runs_at_another_worker() {
    let kvdb = with_jobs(2);
    let _server = serve(&kvdb);
    let mut other = start(&kvdb, "queue work mail --ttl 1h", UNTIL_END);
    other.processes();
    let mut worker = start(&kvdb, "queue work mail --until-empty", "cat");
    until("only the job of the other worker is left", || (counts(&kvdb) == [0, 1, 0]).then_some(()));
    other.signal(Signal::TERM);
    other.exits_with(0);
    assert_eq!(worker.exits_with(0), "10");
}

#[test]
fn row_25_an_outage_ends_the_job_with_term_and_then_kill_and_the_worker_goes_on() {
    let kvdb = with_jobs(1);
    let server = serve(&kvdb);
    let script = format!(r#"[ "$KVDB_JOB_ATTEMPT" = 1 ] || exec echo again; {STUBBORN}"#);
    let mut worker = start(&kvdb, "queue work mail --ttl 16s --count 2", &script);
    let processes = worker.processes();
    server.signal(Signal::STOP);
    wait_until_ended(&processes);
    server.signal(Signal::CONT);
    let output = worker.exits_with(0);
    assert_both_got_term(&output);
    assert!(output.contains("no keep-alive succeeded") && output.ends_with("again\n"), "{output}");
    assert_eq!(counts(&kvdb), [0, 0, 0]);
}

#[test]
fn row_25_a_grace_that_does_not_fit_into_the_ttl_is_refused() {
    let kvdb = with_jobs(1);
    let output = start(&kvdb, "queue work mail --ttl 16s --grace 10s", "true").exits_with(2);
    assert!(output.contains("--ttl 27s") && counts(&kvdb) == [1, 0, 0], "{output}");
}
