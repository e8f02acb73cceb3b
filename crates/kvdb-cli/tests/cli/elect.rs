//! Tests `kvdb elect`.

use std::time::{Duration, Instant};

use rustix::process::{Signal, test_kill_process};
use serde_json::json;

use crate::command::{Kvdb, Running, pid, until};

#[test]
fn each_leader_gets_a_higher_token_and_exits_with_the_code_of_its_command() {
    let kvdb = Kvdb::with_store();
    let token =
        || kvdb.ok(&["elect", "job", "--", "sh", "-c", "echo $KVDB_FENCING_TOKEN"]).trim().parse::<u64>().unwrap();
    let tokens = [token(), token(), token()];
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
    assert_eq!(kvdb.run(&["elect", "job", "--again", "--", "sh", "-c", "exit 7"]).code, 7);
    let err = kvdb.fails(127, &["elect", "job", "--", "nosuchcommand"]);
    assert!(err.contains("nosuchcommand"), "{err}");
    // It resigned: the lock is free and no key is left.
    kvdb.ok(&["lock", "job", "--wait", "0s", "--", "true"]);
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn an_observer_prints_the_leader_and_then_that_there_is_none() {
    let kvdb = Kvdb::with_store();
    let script = "echo $$; exec sleep 600";
    let arguments = ["elect", "job", "--id", "me", "--value", "here:80", "--ttl", "2s", "--", "sh", "-c", script];
    let (leader, mut observer) = until("an observer begins before the TTL has passed", || {
        let mut dead = kvdb.start(&arguments);
        // Empty if the TTL has passed already.
        dead.line();
        dead.signal(Signal::KILL);
        dead.end();
        let mut observer = kvdb.start(&["elect", "job"]);
        let leader = observer.line();
        (leader != "nobody").then_some((leader, observer))
    });
    assert!(leader.starts_with("me\t") && leader.ends_with("\there:80"), "{leader}");
    assert_eq!(observer.line(), "nobody");
    observer.signal(Signal::INT);
    assert_eq!(observer.end().code, 0);
    let mut observer = kvdb.start(&["elect", "job", "--json"]);
    assert_eq!(observer.line(), "{\"leader\":null}");
}

#[test]
fn a_second_candidate_leads_after_the_first_has_ended() {
    let kvdb = Kvdb::with_store();
    let mut first = kvdb.start(&["elect", "job", "--", "sh", "-c", "echo first; exec sleep 600"]);
    assert_eq!(first.line(), "first");
    let mut second = kvdb.start(&["elect", "job", "--", "echo", "second"]);
    first.signal(Signal::TERM);
    assert_eq!(first.end().signal, Some(Signal::TERM));
    assert_eq!(second.line(), "second");
    assert_eq!(second.end().code, 0);
}

/// Stops kvdb for longer than a TTL of 1 s.
fn sleeps_too_long(leader: &Running) {
    leader.signal(Signal::STOP);
    let woken = Instant::now() + Duration::from_secs(3);
    until("the TTL has passed", || (Instant::now() >= woken).then_some(()));
    leader.signal(Signal::CONT);
}

#[test]
fn who_was_asked_to_end_does_not_campaign_again() {
    let kvdb = Kvdb::with_store();
    let script = "trap 'echo asked' TERM; echo ready; while :; do sleep 0.01; done";
    let leader = until("the command gets the signal before the TTL has passed", || {
        let mut leader = kvdb.start(&["elect", "job", "--ttl", "1s", "--again", "--", "sh", "-c", script]);
        leader.line();
        leader.signal(Signal::TERM);
        (leader.line() == "asked").then_some(leader)
    });
    sleeps_too_long(&leader);
    let ran = leader.end();
    assert_eq!(ran.code, 1, "{ran:?}");
    assert!(ran.err.contains("lock lost") && !ran.err.contains("campaigning again"), "{ran:?}");
}

/// After kvdb was stopped for longer than the TTL, another process may lead. So the command must end, and with --again run
/// again.
#[test]
fn the_loss_of_leadership_ends_the_command() {
    for again in [false, true] {
        let kvdb = Kvdb::with_store();
        let script = "sleep 600 & echo $! $$; wait";
        let options: &[&str] = if again { &["--again"] } else { &[] };
        let arguments = [&["elect", "job", "--ttl", "1s"], options, &["--", "sh", "-c", script]].concat();
        let (line, mut leader) = until("the command prints before the TTL has passed", || {
            let mut leader = kvdb.start(&arguments);
            let line = leader.line();
            (!line.is_empty()).then_some((line, leader))
        });
        let pids = |line: String| line.split(' ').map(|number| pid(number.parse().unwrap())).collect::<Vec<_>>();
        let processes = pids(line);
        sleeps_too_long(&leader);
        if again {
            let again = pids(leader.line());
            assert_ne!(again, processes);
            leader.signal(Signal::TERM);
        }
        let ran = leader.end();
        // A busy machine can cost it the short lease again, just when the signal arrives.
        let ended_by_signal = again && ran.err.ends_with("campaigning again\n");
        assert_eq!(
            (ran.code, ran.signal),
            if ended_by_signal { (-1, Some(Signal::TERM)) } else { (1, None) },
            "{ran:?}"
        );
        assert!(ran.err.contains("lock lost") && ran.err.contains("job"), "{ran:?}");
        for process in processes {
            until("the command has ended", || test_kill_process(process).is_err().then_some(()));
        }
    }
}

#[test]
fn the_command_does_not_run_if_the_arguments_are_invalid() {
    let kvdb = Kvdb::with_store();
    for arguments in [
        ["elect"].as_slice(),
        &["elect", "", "--", "touch", "ran"],
        &["elect", "_kvdb", "--", "touch", "ran"],
        &["elect", "_kvdb"],
        &["elect", "job", "--ttl", "0s", "--", "touch", "ran"],
        &["elect", "job", "--ttl", "soon", "--", "touch", "ran"],
        // Options that need a command.
        &["elect", "job", "--again"],
        &["elect", "job", "--value", "1"],
    ] {
        kvdb.fails(2, arguments);
        assert!(!kvdb.path("ran").exists(), "{arguments:?}");
    }
    let ran = kvdb.run(&["--json", "elect", "_kvdb"]);
    assert_eq!((ran.code, &ran.error()["kind"]), (2, &json!("InvalidArgument")), "{ran:?}");
}
