//! Tests `kvdb locks`, `queue`, `cp`, `mv`, `find` and `watch --debounce`.

use serde_json::json;

use crate::command::{Kvdb, Running, binary, until};

fn hold(kvdb: &Kvdb, arguments: &[&str]) -> Running {
    kvdb.start(&[arguments, &["--", "sh", "-c", "echo held; exec sleep 600"]].concat())
}

#[test]
fn locks_shows_holder_and_waiter_and_break_removes_the_holder() {
    let kvdb = Kvdb::with_store();
    let mut first = hold(&kvdb, &["lock", "job", "--id", "first\x1b"]);
    assert_eq!(first.line(), "held");
    let mut second = hold(&kvdb, &["lock", "job", "--id", "second"]);
    let lock = until("the waiter shows", || {
        Some(kvdb.run(&["locks", "--json"]).json()).filter(|lock| lock["waiters"][0]["id"] == "second")
    });
    assert_eq!(
        (&lock["name"], &lock["kind"], &lock["holders"][0]["id"]),
        (&json!("job"), &json!("lock"), &json!("first\x1b"))
    );
    let table = kvdb.ok(&["locks"]);
    assert!(table.contains("holds") && table.contains("first\\x1b") && table.contains("waits"), "{table}");

    assert!(kvdb.fails(1, &["locks", "break", "job"]).contains("--yes"));
    kvdb.fails(3, &["locks", "break", "none", "--yes"]);
    let (broken, asked) = kvdb.run_at_terminal(&["locks", "break", "job"], "y\n");
    assert!(broken.code == 0 && asked.contains("first\\x1b"), "{broken:?} {asked}");
    assert_eq!(second.line(), "held");
    assert!(first.end().err.contains("lock lost"));
    kvdb.fails(4, &["locks", "break", "job", "--yes", "--token", &lock["holders"][0]["token"].to_string()]);
}

#[test]
fn a_lock_with_holders_is_a_semaphore() {
    let (kvdb, lock) = (Kvdb::with_store(), ["lock", "pool", "--holders", "2"]);
    let mut holders = [hold(&kvdb, &lock), hold(&kvdb, &lock)];
    holders.iter_mut().for_each(|holder| assert_eq!(holder.line(), "held"));
    kvdb.fails(5, &[&lock[..], &["--wait", "0s", "--", "true"]].concat());
    assert_eq!(kvdb.run(&["locks", "--json"]).json()["kind"], "semaphore");
    assert!(kvdb.fails(2, &["locks", "break", "pool", "--yes"]).contains("--token"));
}

#[test]
fn a_failed_job_keeps_its_delay_when_its_worker_ends() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["queue", "put", "mail", "job"]);
    assert_eq!(kvdb.run(&["queue", "work", "mail", "--count", "1", "--ttl", "1h", "--", "false"]).code, 0);
    let stats = kvdb.run(&["queue", "stats", "mail", "--json"]).json();
    let expected = json!({
        "name": "mail", "waiting": 0, "claimed": 1, "dead": 0, "retrying": 1, "scheduled": 0,
        "oldest_due": null, "oldest_age_ms": null, "running": 0, "paused": false,
        "blocked": 0, "in_inbox": 0, "rejected": 0,
    });
    assert_eq!(stats, expected);
    let table = kvdb.ok(&["queue", "stats"]);
    assert!(table.contains("RUNNING") && table.contains("RETRYING"), "{table}");
}

#[test]
fn a_worker_gets_a_delayed_job_when_it_is_due_and_does_not_wait_for_it_with_until_empty() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["queue", "put", "mail", "later", "--delay", "1h"]);
    assert_eq!(kvdb.ok(&["queue", "work", "mail", "--until-empty", "--", "cat"]), "");
    assert_eq!(kvdb.run(&["queue", "stats", "--json"]).json()["scheduled"], 1);
    kvdb.ok(&["queue", "put", "mail", "soon", "--delay", "300ms"]);
    assert_eq!(kvdb.ok(&["queue", "work", "mail", "--count", "1", "--", "cat"]), "soon");
}

#[test]
fn a_queue_without_jobs_gets_a_note_on_where_kvdb_looked() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--domain", "shop", "queue", "put", "mail", "job"]);
    kvdb.ok(&["--domain", "shop", "put", "mial/setting", "no job"]);
    let run = |arguments: &[&str]| kvdb.run(&[&["--domain", "shop", "queue"], arguments].concat());
    for arguments in [&["stats", "mial"][..], &["dead", "mial"], &["retry", "mial", "--all"], &["drop", "mial", "7"]] {
        let ran = run(arguments);
        assert_eq!(ran.code, if arguments[0] == "drop" { 3 } else { 0 }, "{ran:?}");
        assert!(ran.err.contains("`mial` has no jobs in redb kvdb.redb, domain `shop"), "{ran:?}");
    }
    assert!(kvdb.run(&["--domain", "other", "queue", "stats"]).err.contains("no queue has jobs in redb"));
    let work = ["queue", "work", "mial", "--until-empty", "--", "true"];
    assert!(kvdb.show_at_terminal(&work).1.contains("`mial` has no jobs"));
    kvdb.ok(&work);
    assert_eq!(run(&["dead", "mail"]).err, "");
    assert_eq!(run(&["stats", "mial", "--json"]).err, "");
    let inside = format!("{} queue stats idle", binary().display());
    let beside_a_worker =
        kvdb.run(&["--store", "redb:s.redb?shared=true", "lock", "idle/turn", "--", "sh", "-c", &inside]);
    assert_eq!((beside_a_worker.code, beside_a_worker.err.as_str()), (0, ""));
}

#[test]
fn the_last_failure_is_shown_with_its_job_and_dead_jobs_can_be_dropped() {
    let kvdb = Kvdb::new();
    let ids = ["one", "two", "three"].map(|job| kvdb.ok(&["queue", "put", "mail", job]).trim().to_owned());
    kvdb.run(&["queue", "work", "mail", "--count", "3", "--tries", "1", "--ttl", "1h", "--", "sh", "-c", "exit 7"]);
    let dead = kvdb.run(&["queue", "dead", "mail"]);
    assert_eq!((dead.out.lines().count(), dead.err.matches("exit status: 7").count()), (3, 3), "{dead:?}");
    kvdb.ok(&["queue", "drop", "mail", &ids[0], &ids[1]]);
    kvdb.fails(3, &["queue", "drop", "mail", &ids[0]]);
    let last = kvdb.run(&["queue", "dead", "mail", "--json"]).json();
    assert!(last["id"] == ids[2] && last["failed_at"].as_str().unwrap().ends_with('Z'), "{last}");
    assert!(kvdb.fails(1, &["queue", "drop", "mail", "--all"]).contains("--yes"));
    kvdb.ok(&["queue", "drop", "mail", "--all", "--yes"]);
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn a_job_fails_dies_is_retried_and_writes_its_result() {
    let (kvdb, inner) = (Kvdb::new(), binary());
    let stats = || kvdb.run(&["queue", "stats", "mail", "--json"]).json();
    let id = kvdb.run_with(&["queue", "put", "mail", "-"], b"$(hello)").out.trim().to_owned();
    kvdb.fails(127, &["queue", "work", "mail", "--", "no-such-command"]);
    let counts = stats();
    assert_eq!(["waiting", "claimed", "dead", "retrying", "scheduled"].map(|name| &counts[name]), [1, 0, 0, 0, 0]);
    assert!(counts["oldest_due"].is_string() && counts["oldest_age_ms"].is_u64(), "{counts}");
    let failing = kvdb.start(&["queue", "work", "mail", "--tries", "1", "--ttl", "1h", "--", "false"]);
    until("the job is dead", || (stats()["dead"] == 1).then_some(()));
    failing.signal(rustix::process::Signal::TERM);
    assert_eq!(failing.end().code, 0);
    assert_eq!(kvdb.run(&["queue", "dead", "mail"]).out, format!("{id}\t$(hello)\n"));
    assert!(kvdb.ok(&["queue", "stats"]).contains("mail"));

    kvdb.fails(3, &["queue", "retry", "mail", "nosuch"]);
    kvdb.ok(&["queue", "retry", "mail", "--all"]);
    let script = "$0 put done/$KVDB_JOB_ID/$KVDB_JOB_ATTEMPT - --fenced";
    kvdb.ok(&["queue", "work", "mail", "--count", "1", "--", "sh", "-c", script, inner.to_str().unwrap()]);
    assert_eq!(kvdb.ok(&["ls"]), format!("done/{id}/1\t$(hello)\n"));
}

#[test]
fn ls_prints_jobs_in_due_order_and_as_text() {
    let kvdb = Kvdb::new();
    let put = |arguments: &[&str]| kvdb.ok(&[&["queue", "put", "mail"], arguments].concat()).trim().to_owned();
    let dead = put(&["dead"]);
    kvdb.run(&["queue", "work", "mail", "--count", "1", "--tries", "1", "--", "false"]);
    let retrying = put(&["retrying"]);
    kvdb.run(&["queue", "work", "mail", "--count", "1", "--ttl", "1h", "--", "sh", "-c", "exit 7"]);
    let scheduled = put(&["scheduled", "--delay", "72h"]);
    let waiting = put(&["\x1b[2Jwaiting\n"]);
    let why = json!({ "at": 0, "attempt": 1, "reason": "\x1b]0;title\x07" });
    kvdb.ok(&["put", &format!("mail/why/{dead}"), &why.to_string()]);

    let listed = kvdb.ok(&["queue", "ls", "mail", "--json"]);
    let jobs: Vec<serde_json::Value> = listed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(Vec::from_iter(jobs.iter().map(|job| &job["state"])), ["waiting", "retrying", "scheduled", "dead"]);
    assert!(jobs[1]["id"] == retrying && jobs[1]["attempts"] == 1 && jobs[1]["value"] == "retrying", "{listed}");
    assert!(jobs[1]["due"].as_str() > jobs[1]["failed_at"].as_str() && jobs[3]["due"].is_null(), "{listed}");
    let table = kvdb.ok(&["queue", "ls", "mail"]);
    assert!(table.contains("exit status: 7") && table.contains("in 2days 23h") && !table.contains('\x1b'), "{table}");
    let first = kvdb.run(&["queue", "ls", "mail", "--limit", "1", "--state", "dead", "--state", "scheduled"]);
    assert!(
        first.out.contains(&scheduled) && !first.out.contains(&dead) && first.err.contains("more jobs"),
        "{first:?}"
    );
    kvdb.fails(2, &["queue", "ls", "mail", "--state", "claimed"]);

    let cancelled = kvdb.run(&["queue", "cancel", "mail", "unknown", &dead, &waiting]);
    assert!(cancelled.code == 4 && cancelled.out.contains(&waiting), "{cancelled:?}");
    assert!(cancelled.err.contains("no job has this id") && cancelled.err.contains("queue drop"), "{cancelled:?}");
    kvdb.ok(&["queue", "retry", "mail", "--all"]);
    assert_eq!(kvdb.run(&["queue", "stats", "mail", "--json"]).json()["waiting"], 1, "`--all` revives only dead jobs");
    kvdb.ok(&["queue", "retry", "mail", &retrying, &scheduled]);
    assert_eq!(kvdb.ok(&["queue", "work", "mail", "--until-empty", "--", "cat"]), "deadretryingscheduled");
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn cp_and_mv_overwrite_only_by_force() {
    let kvdb = Kvdb::new();
    kvdb.run_with(&["txn"], b"\nput old/a 1\nput old/b 2\nput new/a 3\nput brief 4 --ttl 1h");
    assert!(kvdb.fails(4, &["mv", "--tree", "old", "new"]).contains("--force"));
    assert!(kvdb.fails(3, &["cp", "old", "other"]).contains("--tree"));
    assert!(kvdb.fails(2, &["cp", "brief", "other"]).contains("TTL"));
    assert_eq!(
        kvdb.run(&["mv", "--tree", "old", "new", "--force", "--json"]).json(),
        json!({ "moved": 2, "atomic": true })
    );
    assert_eq!(kvdb.ok(&["cp", "new/a", "c"]), "copied 1 key\n");
    assert_eq!(kvdb.ok(&["ls"]), "brief\t4\nc\t1\nnew/a\t1\nnew/b\t2\n");
}

#[test]
fn find_matches_names_and_values() {
    let kvdb = Kvdb::new();
    kvdb.run_with(&["txn"], b"\nput web/db/host H1\nput web/db/port 1\nput hosts h1,h2");
    assert_eq!(kvdb.ok(&["find", "--name", "host"]), "hosts\nweb/db/host\n");
    assert_eq!(kvdb.ok(&["find", "--name", "*/host"]), "web/db/host\n");
    for flag in ["-i", "--ignore-case"] {
        assert_eq!(kvdb.ok(&["find", "web", "--value", "h1", flag]), "web/db/host\tH1\n");
    }
    assert_eq!(kvdb.run(&["find", "--value", "h2", "--json"]).json()["key"], "hosts");
    kvdb.fails(3, &["find", "web", "--value", "h1"]);
    kvdb.fails(2, &["find"]);
}

#[test]
fn a_debounced_command_runs_once_for_a_burst() {
    let kvdb = Kvdb::new();
    let puts: String = (0..50).map(|number| format!("\nput k{number:02} 1")).collect();
    let mut watch =
        kvdb.start(&["watch", "--tree", "--current", "--debounce", "2s", "--exec", "echo ran $KVDB_COUNT $KVDB_KEY"]);
    assert_eq!(watch.line(), "synced\t\t1");
    kvdb.run_with(&["txn"], puts.as_bytes());
    assert_eq!(std::iter::repeat_with(|| watch.line()).find(|line| !line.starts_with("put")).unwrap(), "ran 50 k49");
}
