//! Tests `kvdb lock`.

use std::time::{Duration, Instant};

use rustix::process::{Signal, test_kill_process};

use crate::command::{Kvdb, pid, until};

#[test]
fn each_holder_gets_a_higher_fencing_token() {
    let kvdb = Kvdb::with_store();
    let token =
        || kvdb.ok(&["lock", "job", "--", "sh", "-c", "echo $KVDB_FENCING_TOKEN"]).trim().parse::<u64>().unwrap();
    let tokens = [token(), token(), token()];
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn a_lock_is_released_at_the_end_and_is_not_listed_as_a_key() {
    let kvdb = Kvdb::with_store();
    kvdb.ok(&["lock", "job", "--ttl", "1h", "--", "true"]);
    kvdb.ok(&["lock", "job", "--wait", "0s", "--", "true"]);
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn a_timeout_exits_with_5_and_names_the_holder() {
    let kvdb = Kvdb::with_store();
    // After kill, the lock stays for its TTL, but the file is free.
    let mut dead =
        kvdb.start(&["lock", "job", "--id", "alice", "--ttl", "1h", "--", "sh", "-c", "echo $$; exec sleep 600"]);
    assert_ne!(dead.line(), "");
    dead.signal(Signal::KILL);
    dead.end();
    let ran = until("the file is free", || {
        let ran = kvdb.run(&["--json", "lock", "job", "--wait", "200ms", "--", "touch", "ran"]);
        (ran.code != 1).then_some(ran)
    });
    assert_eq!((ran.code, &ran.error()["kind"]), (5, &"LockTimeout".into()), "{ran:?}");
    assert!(ran.err.contains("alice") && !kvdb.path("ran").exists(), "{ran:?}");
}

#[test]
fn without_an_id_the_holder_is_named_by_user_host_and_process() {
    let kvdb = Kvdb::with_store();
    let mut command = kvdb.command(&["lock", "job", "--ttl", "1h", "--", "sh", "-c", "kill -9 $PPID"]);
    let holder = command.env("USER", "alice").spawn().unwrap();
    let expected = format!("alice@{} process {}", rustix::system::uname().nodename().to_str().unwrap(), holder.id());
    holder.wait_with_output().unwrap();
    let err = until("the file is free", || {
        let ran = kvdb.run(&["lock", "job", "--wait", "200ms", "--", "true"]);
        (!ran.err.contains("kvdb.redb")).then_some(ran.err)
    });
    assert!(err.contains(&expected), "{expected}: {err}");
}

/// After kvdb was stopped for longer than the TTL, the lock is lost. So the command and its processes must end.
#[test]
fn the_loss_of_the_lock_ends_the_command() {
    let kvdb = Kvdb::with_store();
    let script = "sleep 600 & echo $!; echo $$; wait";
    let (lines, lock) = until("the command prints before the TTL has passed", || {
        let mut lock = kvdb.start(&["lock", "job", "--ttl", "1s", "--", "sh", "-c", script]);
        let lines = [lock.line(), lock.line()];
        (!lines[1].is_empty()).then_some((lines, lock))
    });
    lock.signal(Signal::STOP);
    let woken = Instant::now() + Duration::from_secs(3);
    until("the TTL has passed", || (Instant::now() >= woken).then_some(()));
    lock.signal(Signal::CONT);
    let ran = lock.end();
    assert_eq!(ran.code, 1, "{ran:?}");
    assert!(ran.err.contains("lock lost") && ran.err.contains("job"), "{ran:?}");
    for process in lines.map(|line| pid(line.parse().unwrap())) {
        until("the command has ended", || test_kill_process(process).is_err().then_some(()));
    }
}

/// The command ignores TERM and starts other processes, one of them detached. A file lock shows that none is left.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs: linux; run: gate")]
fn if_kvdb_is_killed_all_processes_of_the_command_are_killed() {
    let script = "exec 9>held; flock 9; trap '' TERM; setsid -f sleep 600; sleep 600 & echo up; wait; wait";
    for verb in [["lock", "job"].as_slice(), &["elect", "job"], &["temp", "job"], &["group", "join", "jobs"]] {
        let kvdb = Kvdb::with_store();
        let mut killed = kvdb.start(&[verb, &["--", "sh", "-c", script]].concat());
        assert_eq!(killed.line(), "up");
        killed.signal(Signal::KILL);
        let mut flock = std::process::Command::new("flock");
        flock.arg("--nonblock").arg(kvdb.path("held")).arg("true");
        until("the command has ended", || flock.status().unwrap().success().then_some(()));
    }
}

/// At a terminal the command is in the process group of kvdb. Here the parent of a remaining process has ended, too.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs: linux; run: gate")]
fn if_kvdb_is_killed_at_a_terminal_all_processes_of_the_command_are_killed() {
    let kvdb = Kvdb::with_store();
    let script = "(sh -c 'sleep 30; touch outlived' &); kill -9 $PPID; sleep 30; touch outlived";
    let (ran, shown) = kvdb.run_at_terminal(&["lock", "job", "--", "sh", "-c", script], "");
    assert_eq!(ran.code, -1, "{shown}");
    assert!(!kvdb.path("outlived").exists());
}

#[test]
fn a_grace_that_does_not_fit_into_the_ttl_is_refused_with_numbers_that_do() {
    let kvdb = Kvdb::with_store();
    for verb in ["lock", "elect"] {
        let err = kvdb.fails(2, &[verb, "job", "--ttl", "16s", "--grace", "10s", "--", "touch", "ran"]);
        assert!(["10s", "16s", "6s", "27s"].iter().all(|number| err.contains(number)), "{err}");
        assert!(!kvdb.path("ran").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_id_of_an_app_names_its_process_and_its_acquisition() {
    use kvdb::KvdbExt as _;
    let kvdb = Kvdb::new();
    let kv = kvdb::connect(&format!("redb:{}?shared=true", kvdb.path("kvdb.redb").display())).await.unwrap();
    let first = kv.lock("first").await.unwrap();
    let second = kv.lock("second").await.unwrap();
    assert_ne!(first.id(), second.id());
    let (process, suffix) = first.id().rsplit_once('-').unwrap();
    assert!(process.ends_with(&format!(":{}", std::process::id())) && suffix.len() == 16, "{}", first.id());
    assert_eq!(kvdb.run(&["--json", "locks", "first"]).json()["holders"][0]["id"], first.id());
}
