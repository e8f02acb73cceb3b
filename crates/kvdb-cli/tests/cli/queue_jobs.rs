//! Tests the `kvdb queue` commands that list, retry and drop jobs, and how a job reaches its command.

use std::fs::File;
use std::io::Read as _;
use std::process::{Command, Stdio};

use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::{Value, json};
use unicode_width::UnicodeWidthStr as _;

use crate::command::{Kvdb, binary, finish, open_terminal};

/// Writes dead jobs, and returns their ids.
fn dead_jobs(kvdb: &Kvdb, count: u32, reason: &str, value: &str) -> Vec<String> {
    let ids: Vec<_> = (1..=count).map(|number| format!("{number:016x}-00000000")).collect();
    let why = json!({ "reason": reason });
    let puts: Vec<_> =
        ids.iter().map(|id| format!("\nput mail/dead/{id} '{value}'\nput mail/why/{id} '{why}'")).collect();
    assert_eq!(kvdb.run_with(&["txn"], puts.concat().as_bytes()).code, 0);
    ids
}

#[test]
fn drop_continues_after_a_job_that_is_gone() {
    let kvdb = Kvdb::new();
    let ids = dead_jobs(&kvdb, 2, "", "job");
    kvdb.fails(3, &["queue", "drop", "mail", &ids[0], "gone", &ids[1]]);
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn retry_all_continues_after_a_job_that_another_operator_has_dropped() {
    let kvdb = Kvdb::with_store();
    // A second process owns the file, so that it stays usable while the first operator is blocked.
    let mut owner = kvdb.start(&["lock", "owner", "--", "sh", "-c", "echo held; exec sleep 600"]);
    assert_eq!(owner.line(), "held");
    // These ids fill a pipe, so the command cannot reach the last jobs until its output is read.
    let ids: Vec<_> = (0..4000).map(|number| format!("{number:016x}-00000000")).collect();
    for ids in ids.chunks(500) {
        let puts: Vec<_> = ids.iter().map(|id| format!("\nput mail/dead/{id} job")).collect();
        assert_eq!(kvdb.run_with(&["txn"], puts.concat().as_bytes()).code, 0);
    }
    let mut retry = kvdb.start(&["queue", "retry", "mail", "--all"]);
    retry.line();
    kvdb.ok(&["queue", "drop", "mail", &ids[3998]]);
    while !retry.line().is_empty() {}
    assert_eq!(retry.end().code, 3);
    assert_eq!(kvdb.ok(&["ls", "mail/dead"]), "");
}

#[test]
fn ls_shows_jobs_by_id_in_full() {
    let kvdb = Kvdb::new();
    let reason = "r".repeat(200);
    let value = "v".repeat(300);
    let ids = dead_jobs(&kvdb, 3, &reason, &value);
    let ran = kvdb.run(&["queue", "ls", "mail", "gone", &ids[2]]);
    assert!(ran.code == 3 && ran.err.contains("gone: no job has this id"), "{ran:?}");
    assert!(ran.out.contains(&reason) && ran.out.contains(&value) && !ran.out.contains(&ids[0]), "{ran:?}");
    let listed = kvdb.ok(&["queue", "ls", "mail", &ids[1], &ids[0], "--json"]);
    let listed = listed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["id"].clone());
    assert_eq!(Vec::from_iter(listed), [&*ids[1], &*ids[0]]);
    kvdb.fails(2, &["queue", "ls", "mail", &ids[0], "--state", "waiting"]);
    kvdb.fails(2, &["queue", "ls", "mail", &ids[0], "--limit", "1"]);
}

#[test]
fn ls_fits_a_terminal() {
    let kvdb = Kvdb::new();
    let reason = format!("send{}down", "-".repeat(190));
    let ids = dead_jobs(&kvdb, 1, &reason, &"郵".repeat(100));
    kvdb.ok(&["queue", "put", "mail", "later", "--delay", "72h"]);
    for columns in [80, 100, 132, 200] {
        let (mut terminal, name) = open_terminal();
        let screen = File::options().read(true).write(true).open(name).unwrap();
        tcsetwinsize(&screen, Winsize { ws_row: 24, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }).unwrap();
        let mut child = kvdb.command(&["queue", "ls", "mail"]).stdout(screen).spawn().unwrap();
        let mut shown = Vec::new();
        // On Linux, the output of a terminal ends with an error.
        let _ = terminal.read_to_end(&mut shown);
        assert!(child.wait().unwrap().success());
        let shown = String::from_utf8(shown).unwrap();
        assert!(shown.lines().all(|line| line.width() <= columns.into()), "{columns} columns:\n{shown}");
        assert!([&*ids[0], "send", "down", "郵", "later"].iter().all(|text| shown.contains(text)), "{shown}");
    }
    assert!(kvdb.ok(&["queue", "ls", "mail"]).contains(&reason));
}

#[test]
fn an_error_about_a_job_makes_no_claim_about_a_key() {
    let kvdb = Kvdb::new();
    let dead = dead_jobs(&kvdb, 1, "", "job").remove(0);
    let waiting = kvdb.ok(&["queue", "put", "mail", "job"]);
    for (verb, id, code, kind) in [
        ("retry", waiting.trim(), 3, "NotFound"),
        ("drop", waiting.trim(), 3, "NotFound"),
        ("cancel", &dead, 4, "Modified"),
    ] {
        let text = kvdb.fails(code, &["queue", verb, "mail", id, id]);
        assert!(text.matches(id).count() == 2 && !text.contains("key"), "{text}");
        assert_eq!(kvdb.run(&["queue", verb, "mail", id, "--json"]).error()["kind"], kind);
    }
}

#[test]
#[ignore = "needs: linux; run: gate"]
fn a_command_can_seek_in_its_job_although_there_is_no_temporary_directory() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["queue", "put", "mail", "hello"]);
    // `tac` reads its input backwards, and fails on a pipe unless it can copy it to `TMPDIR`.
    let mut work = kvdb.command(&["queue", "work", "mail", "--until-empty", "--", "tac"]);
    let ran = finish(work.env("TMPDIR", kvdb.path("missing")).spawn().unwrap());
    assert!(ran.code == 0 && ran.out == "hello", "{ran:?}");
    assert_eq!(kvdb.ok(&["ls"]), "");
}

#[test]
fn a_job_that_cannot_be_written_stays_in_the_queue_and_the_error_names_tmpdir() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["queue", "put", "mail", "hello"]);
    // A second process owns the store's file, because the worker can't write to any file, even one in memory.
    let mut owner = kvdb.start(&["lock", "owner", "--", "sh", "-c", "echo held; exec sleep 600"]);
    assert_eq!(owner.line(), "held");
    let mut work = Command::new("sh");
    work.args(["-c", r#"trap '' XFSZ; ulimit -f 0; exec "$0" queue work mail --until-empty -- cat"#]).arg(binary());
    work.current_dir(kvdb.path("")).env_remove("KVDB_URL").stdout(Stdio::piped()).stderr(Stdio::piped());
    let ran = finish(work.spawn().unwrap());
    assert!(ran.code == 1 && ran.err.contains("TMPDIR"), "{ran:?}");
    let script = r#"printf '%s ' "$KVDB_JOB_ATTEMPT"; cat"#;
    assert_eq!(kvdb.ok(&["queue", "work", "mail", "--until-empty", "--", "sh", "-c", script]), "1 hello");
}

#[test]
fn a_job_with_options_is_added_once_and_awaited() {
    let kvdb = Kvdb::with_store();
    let put = ["queue", "put", "mail", "job", "--key", "welcome/7", "--priority", "high", "--keep-finished", "1h"];
    let id = kvdb.ok(&put).trim().to_owned();
    assert_eq!(kvdb.run(&["queue", "wait", "mail", &id, "--timeout", "200ms"]).code, 5);
    let mut waiting = kvdb.start(&["--json", "queue", "wait", "mail", &id]);
    kvdb.ok(&["queue", "work", "mail", "--count", "1", "--", "true"]);
    let job: serde_json::Value = serde_json::from_str(&waiting.line()).unwrap();
    assert_eq!([&job["state"], &job["key"], &job["priority"]], ["finished", "welcome/7", "high"]);
    assert_eq!(kvdb.ok(&put).trim(), id);
    assert_eq!(kvdb.ok(&["queue", "wait", "mail", &id]), "");
    assert!(kvdb.ok(&["queue", "ls", "mail", &id]).contains("welcome/7"));
    assert_eq!(kvdb.run(&["queue", "cancel", "mail", &id]).code, 4);
    assert_eq!(kvdb.run(&["queue", "wait", "mail", "unknown"]).code, 3);
    assert_eq!(kvdb.run(&["queue", "put", "mail", "job", "--key", ""]).code, 2);
}

#[test]
fn cancelling_a_running_job_ends_its_command_but_not_the_worker() {
    let kvdb = Kvdb::with_store();
    let id = kvdb.ok(&["queue", "put", "mail", "600", "--keep-finished", "1h"]).trim().to_owned();
    kvdb.ok(&["queue", "put", "mail", "0"]);
    let mut worker = kvdb.start(&[
        "queue",
        "work",
        "mail",
        "--",
        "sh",
        "-c",
        "trap 'echo TERM; exit' TERM; read s; echo $s; sleep $s & wait",
    ]);
    assert_eq!(worker.line().trim(), "600");
    assert!(kvdb.ok(&["queue", "ls", "mail", "--state", "running"]).contains(" process "));
    assert!(kvdb.run(&["queue", "cancel", "mail", &id]).err.contains("--running"));
    kvdb.ok(&["queue", "cancel", "mail", &id, "--running"]);
    assert_eq!([worker.line().trim(), worker.line().trim()], ["TERM", "0"]);
    let waited = kvdb.run(&["queue", "wait", "mail", &id]);
    assert!(waited.code == 4 && waited.err.contains("cancelled"), "{waited:?}");
}

#[test]
fn jobs_are_retried_and_cancelled_by_their_state_during_a_pause() {
    let kvdb = Kvdb::with_store();
    let stats = |field: &str| kvdb.run(&["--json", "queue", "stats", "mail"]).json()[field].clone();
    assert!(kvdb.run(&["queue", "pause", "mail"]).err.contains("check its name"));
    assert_eq!(kvdb.run(&["--json", "queue", "stats"]).json()["paused"], true);
    for _ in 0..2 {
        kvdb.ok(&["queue", "put", "mail", "job", "--delay", "1h"]);
    }
    kvdb.ok(&["queue", "retry", "mail", "--state", "scheduled"]);
    kvdb.ok(&["queue", "put", "mail", "job", "--delay", "1h"]);
    assert!(kvdb.run(&["queue", "cancel", "mail", "--state", "waiting"]).err.contains("--yes"));
    assert!(kvdb.run(&["queue", "work", "mail", "--until-empty", "--", "true"]).err.contains("is paused"));
    assert_eq!(stats("waiting"), 2);
    kvdb.ok(&["queue", "cancel", "mail", "--state", "waiting", "--yes"]);
    assert_eq!([stats("waiting"), stats("scheduled")], [0, 1]);
    assert_eq!(kvdb.ok(&["queue", "resume", "mail"]), "mail is resumed\n");
    assert_eq!(kvdb.ok(&["queue", "resume", "mail"]), "mail was not paused\n");
}

#[test]
fn a_worker_keeps_a_group_and_a_rate_within_their_limits() {
    let kvdb = Kvdb::with_store();
    for value in ["first", "second"] {
        kvdb.ok(&["queue", "put", "mail", value, "--group", "acme corp"]);
    }
    kvdb.ok(&["queue", "put", "mail", "other"]);
    let work = ["queue", "work", "mail", "--per-group", "1"];
    let mut holder = kvdb.start(&[&work[..], &["--", "sh", "-c", "echo \"$KVDB_JOB_GROUP\"; exec sleep 600"]].concat());
    assert_eq!(holder.line(), "acme corp");
    assert_eq!(kvdb.ok(&[&work[..], &["--count", "1", "--rate", "1/h", "--", "cat"]].concat()), "other");
    assert!(kvdb.ok(&["get", "rate/mail"]).contains("next"));
    let blocked: Value =
        serde_json::from_str(&kvdb.ok(&["queue", "ls", "mail", "--state", "blocked", "--json"])).unwrap();
    assert_eq!((&blocked["group"], &blocked["value"]), (&json!("acme corp"), &json!("second")));
    let stats: Value = serde_json::from_str(&kvdb.ok(&["queue", "stats", "mail", "--json"])).unwrap();
    assert_eq!((&stats["waiting"], &stats["blocked"]), (&json!(1), &json!(1)));

    for rate in ["100", "0/s", "5/0s", "5/", "x/1m"] {
        kvdb.fails(2, &["queue", "work", "mail", "--rate", rate, "--", "cat"]);
    }
    assert!(kvdb.run(&["queue", "install-inbox"]).err.contains("only a store in PostgreSQL"));
}

#[test]
fn a_cancelled_command_frees_its_group_before_the_ttl() {
    let kvdb = Kvdb::with_store();
    let [first, _] = ["first", "second"].map(|value| kvdb.ok(&["queue", "put", "mail", value, "--group", "acme"]));
    let script = "cat; echo; exec sleep 600";
    let mut worker =
        kvdb.start(&["queue", "work", "mail", "--per-group", "1", "--ttl", "1h", "--", "sh", "-c", script]);
    assert_eq!(worker.line(), "first");
    kvdb.ok(&["queue", "cancel", "mail", first.trim(), "--running"]);
    assert_eq!(worker.line(), "second");
}
