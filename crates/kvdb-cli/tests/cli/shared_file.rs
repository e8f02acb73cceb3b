//! Tests several processes sharing one file store.

use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::command::{Kvdb, binary, until};

const UNSHARED: [&str; 2] = ["--store", "redb:kvdb.redb?shared=false"];
const HOLD: [&str; 6] = ["lock", "job", "--", "sh", "-c", "echo held; exec sleep 600"];

/// The text about the process that has the file open. Only Linux shows which one it is.
fn holder(process: rustix::process::Pid) -> String {
    if cfg!(target_os = "linux") {
        format!("process {} (kvdb) has it open", process.as_raw_nonzero())
    } else {
        "`lsof ".into()
    }
}

#[test]
fn the_error_about_an_open_file_names_it() {
    let kvdb = Kvdb::new();
    let mut first = kvdb.start(&[&UNSHARED[..], &HOLD].concat());
    assert_eq!(first.line(), "held");
    let err = kvdb.fails(1, &["get", "a"]);
    assert!(err.contains("kvdb.redb") && err.contains("already open"), "{err}");
    assert!(err.contains(&holder(first.pid())), "{err}");
    assert_eq!(kvdb.run(&["--json", "get", "a"]).error()["kind"], "AlreadyOpen");
    first.signal(Signal::TERM);
    assert_eq!(first.end().signal, Some(Signal::TERM));
    kvdb.ok(&["put", "a", "1"]);
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn two_hundred_puts_by_sixteen_processes_all_succeed() {
    let kvdb = Kvdb::new();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"seq 200 | xargs -P 16 -I{} "$0" --timeout 60s put {} v"#]).arg(binary());
    let output = shell.current_dir(kvdb.path("")).env_remove("KVDB_URL").output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(kvdb.ok(&["ls", "--keys"]).lines().count(), 200);
    assert_eq!(kvdb.run(&["--json", "put", "last", "v"]).json()["modified_revision"], 202, "a put was applied twice");
}

#[test]
fn a_watch_is_the_first_command_and_sees_the_put_of_a_second_terminal() {
    let kvdb = Kvdb::new();
    let mut watch = kvdb.start(&["watch", "--tree", "config", "--current"]);
    assert_eq!(watch.line(), "synced\t\t1");
    kvdb.ok(&["put", "config/greeting", "hello"]);
    assert_eq!(watch.line(), "put\tconfig/greeting\t2\thello");
}

#[test]
fn a_command_under_a_lock_writes_and_other_locks_are_free() {
    let (kvdb, inner) = (Kvdb::new(), binary());
    let script =
        "cd / && $0 put r 1 --fenced && $0 lock b --wait 0s -- true && ! $0 lock a --wait 0s -- true 2>/dev/null";
    kvdb.ok(&[
        "--store",
        "redb:a.redb",
        "--domain",
        "app",
        "lock",
        "a",
        "--",
        "sh",
        "-c",
        script,
        inner.to_str().unwrap(),
    ]);
    assert_eq!(kvdb.ok(&["--store", "redb:a.redb", "ls"]), "app/r\t1\n");
}

#[test]
#[ignore = "needs: redb; run: soak-timing"]
fn a_stopped_owner_is_named_and_nobody_writes_beside_it() {
    let kvdb = Kvdb::new();
    let mut owner = kvdb.start(&["watch", "--tree", "--current"]);
    assert_eq!(owner.line(), "synced\t\t1");
    // The editor stops the owner, so that the write is one of a connected peer.
    let pid = owner.pid().as_raw_nonzero().to_string();
    let editor = format!("kill -STOP {pid}; echo 2 >");
    kvdb.ok(&["put", "a", "1"]);
    let edit =
        kvdb.command(&["--timeout", "3s", "edit", "a"]).env("VISUAL", &editor).env("EDITOR", &editor).output().unwrap();
    let named = format!("process {pid} serves the file and does not reply");
    assert!(edit.status.code() == Some(5) && String::from_utf8_lossy(&edit.stderr).contains(&named), "{edit:?}");
    assert!(kvdb.fails(5, &["--timeout", "3s", "put", "b", "1"]).contains(&named));
    owner.signal(Signal::CONT);
    kvdb.fails(3, &["get", "b"]);
}

/// Returns a command of this user and group, from a copy that the user can run.
fn of_user(kvdb: &Kvdb, (user, group): (u32, u32), arguments: &[&str]) -> Command {
    if !kvdb.path("kvdb").exists() {
        // Another process copies it, because a file cannot be run while a thread of this one has it open for writing.
        assert!(Command::new("cp").arg(binary()).arg(kvdb.path("kvdb")).status().unwrap().success());
        std::fs::set_permissions(kvdb.path(""), PermissionsExt::from_mode(0o1777)).unwrap();
    }
    let mut command = Command::new(kvdb.path("kvdb"));
    command.args(arguments).current_dir(kvdb.path("")).env_remove("KVDB_URL").stdout(Stdio::piped());
    if rustix::process::geteuid().is_root() {
        command.uid(user).gid(group);
    }
    command
}

#[test]
fn a_file_of_mode_0400_is_read_and_not_written() {
    let (kvdb, user) = (Kvdb::new(), (65_534, 65_534));
    kvdb.ok(&["put", "a", "1"]);
    // Only root can, and only root needs to.
    let _ = chown(kvdb.path("kvdb.redb"), Some(user.0), None);
    std::fs::set_permissions(kvdb.path("kvdb.redb"), PermissionsExt::from_mode(0o400)).unwrap();
    assert_eq!(of_user(&kvdb, user, &["get", "a"]).output().unwrap().stdout, b"1");
    let del = of_user(&kvdb, user, &["del", "a"]).output().unwrap();
    assert!(String::from_utf8_lossy(&del.stderr).contains("permission denied"), "{del:?}");
}

#[test]
#[ignore = "needs: root; run: gate"]
fn users_share_a_file_that_they_may_write_and_trust_no_other_listener() {
    let (kvdb, (alice, bob, stranger)) = (Kvdb::new(), ((60_001, 60_000), (60_002, 60_000), (60_003, 60_003)));
    assert!(rustix::process::geteuid().is_root(), "only root can be several users");
    let put = |user| of_user(&kvdb, user, &["put", "a", "2"]).output().unwrap();
    kvdb.ok(&["put", "a", "1"]);
    chown(kvdb.path("kvdb.redb"), Some(0), Some(60_000)).unwrap();
    std::fs::set_permissions(kvdb.path("kvdb.redb"), PermissionsExt::from_mode(0o664)).unwrap();
    let mut owner = of_user(&kvdb, alice, &["watch", "a", "--current"]).spawn().unwrap();
    std::io::Read::read_exact(owner.stdout.as_mut().unwrap(), &mut [0]).unwrap();
    let (member, other) = (put(bob), put(stranger));
    // From now on the user who listens has no right to the file.
    chown(kvdb.path("kvdb.redb"), Some(bob.0), Some(0)).unwrap();
    let distrusting = put(bob);
    owner.kill().and_then(|()| owner.wait()).unwrap();
    assert!(member.status.success() && !other.status.success(), "{member:?} {other:?}");
    assert!(String::from_utf8_lossy(&distrusting.stderr).contains("user 60001 listens there"), "{distrusting:?}");
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_key_is_read_on_a_disk_without_a_free_byte() {
    let kvdb = Kvdb::new();
    let script = r#"mount -t tmpfs -o size=16m none . && cd "$PWD" && "$0" put a 1 >/dev/null &&
        { cat /dev/zero >rest 2>/dev/null; TMPDIR=$PWD "$0" get a; }"#;
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(binary());
    let output = shell.current_dir(kvdb.path("")).env_remove("KVDB_URL").output().unwrap();
    assert_eq!(output.stdout, b"1", "{output:?}");
}

#[test]
#[ignore = "needs: unshare; run: gate"]
fn a_key_is_written_on_a_file_system_that_reports_a_size_of_zero() {
    let kvdb = Kvdb::new();
    let script = r#"mount -t ramfs none . && cd "$PWD" &&
        "$0" --store redb:app.redb put a 1 >/dev/null && "$0" --store redb:app.redb get a"#;
    let mut shell = Command::new("unshare");
    shell.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(binary());
    let output = shell.current_dir(kvdb.path("")).output().unwrap();
    assert_eq!(output.stdout, b"1", "{output:?}");
}

#[test]
fn lock_waits_for_a_file_that_another_process_has_open() {
    let kvdb = Kvdb::new();
    let mut first = kvdb.start(&[&UNSHARED[..], &HOLD].concat());
    assert_eq!(first.line(), "held");
    for wait in ["0s", "100ms"] {
        let err = kvdb.fails(5, &["lock", "job", "--wait", wait, "--", "true"]);
        assert!(err.contains("lock job: lock not acquired in time") && err.contains("kvdb.redb"), "{err}");
    }
    // After 2 s it says what it waits for.
    let err = kvdb.fails(5, &["lock", "job", "--wait", "2100ms", "--", "true"]);
    let note = format!("kvdb: waiting for the file of the store; {}", holder(first.pid()));
    assert!(err.starts_with(&note), "{err}");
    let mut second = kvdb.start(&["lock", "job", "--", "echo", "mine"]);
    first.signal(Signal::TERM);
    assert_eq!(first.end().signal, Some(Signal::TERM));
    assert_eq!(second.line(), "mine");
    assert_eq!(second.end().code, 0);
}

#[test]
fn an_interrupt_ends_the_wait_for_a_file() {
    let kvdb = Kvdb::new();
    let mut first = kvdb.start(&[&UNSHARED[..], &HOLD].concat());
    assert_eq!(first.line(), "held");
    let mut second = kvdb.command(&["lock", "job", "--", "true"]).spawn().unwrap();
    let pid = rustix::process::Pid::from_child(&second);
    // A signal can be lost just when the process installs its handler, so it is sent until the process ends. Before that, the
    // signal ends it without an exit code.
    let ended = until("the second one to end", || {
        let ended = second.try_wait().unwrap();
        if ended.is_none() {
            rustix::process::kill_process(pid, Signal::INT).unwrap();
        }
        ended
    });
    assert!(!ended.success());
    first.signal(Signal::TERM);
    first.end();
}

#[test]
fn a_file_can_be_opened_after_its_process_was_killed() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let mut watch = kvdb.start(&["watch", "--tree", "--current"]);
    assert_eq!(watch.line(), "put\ta\t2\t1");
    watch.signal(Signal::KILL);
    assert_eq!(watch.end().code, -1);
    until("the file can be opened", || (kvdb.run(&["get", "a"]).out == "1").then_some(()));
}
