//! Tests the macOS code paths on Linux. `macos.c` lists the behaviour that it emulates.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::command::{Kvdb, pid, until};

/// A directory, and commands that run in it as on macOS.
struct Mac {
    kvdb: Kvdb,
    library: PathBuf,
}

impl Mac {
    fn new() -> Self {
        let kvdb = Kvdb::new();
        fs::write(kvdb.path("macos.c"), include_str!("macos.c")).unwrap();
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", "macos.so", "macos.c", "-ldl"]).current_dir(kvdb.path(""));
        let compiled = compiler.output().unwrap();
        assert!(compiled.status.success(), "{compiled:?}");
        Self { library: kvdb.path("macos.so"), kvdb }
    }

    fn command(&self, store: &str, arguments: &[&str]) -> Command {
        let mut command = self.kvdb.command(&[&["--store", store], arguments].concat());
        command.env("LD_PRELOAD", &self.library);
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(STORE, arguments).output().unwrap()
    }

    /// Exports these keys to the directory `folding`. Each has the value "new".
    fn export(&self, keys: &[&str], options: &[&str]) -> Output {
        let _ = fs::remove_file(self.kvdb.path("keys.redb"));
        for key in keys {
            self.kvdb.ok(&["--store", "redb:keys.redb", "put", key, "new"]);
        }
        self.command("redb:keys.redb?shared=false", &[&["export", "folding/"], options].concat()).output().unwrap()
    }

    /// Creates a file with the content "old" in the directory `folding`.
    fn create(&self, name: &str) {
        let path = self.kvdb.path("folding").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "old").unwrap();
    }

    /// All paths in the directory `folding`, with the content of each file.
    fn exported(&self) -> BTreeMap<PathBuf, Option<String>> {
        let paths =
            walkdir::WalkDir::new(self.kvdb.path("folding")).into_iter().flatten().map(|entry| entry.into_path());
        paths.map(|path| (path.clone(), fs::read_to_string(path).ok())).collect()
    }
}

const STORE: &str = "redb:store.redb";

fn error_of(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn has_socket(directory: &Path) -> bool {
    directory.read_dir().unwrap().any(|entry| entry.unwrap().path().extension().is_some_and(|it| it == "sock"))
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn a_file_is_opened_and_shared_although_the_two_kinds_of_locks_conflict() {
    let mac = Mac::new();
    let put = mac.run(&["put", "greeting", "hello"]);
    assert!(put.status.success(), "{put:?}");
    assert!(!has_socket(&mac.kvdb.path("")));

    let mut owner = mac.command(STORE, &["watch", "unused", "--current"]).spawn().unwrap();
    until("the owner listens", || has_socket(&mac.kvdb.path("")).then_some(()));
    let peer = mac.run(&["get", "greeting"]);
    let unshared = mac.command("redb:store.redb?shared=false", &["get", "greeting"]).output().unwrap();
    owner.kill().unwrap();
    owner.wait().unwrap();
    assert!(peer.stdout.starts_with(b"hello"), "{peer:?}");
    assert!(error_of(&unshared).contains("already open"), "{unshared:?}");
    assert!(mac.run(&["get", "greeting"]).stdout.starts_with(b"hello"));
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn a_disk_without_locks_is_refused_unless_no_lock_is_required() {
    const UNLOCKED: &str = "redb:store.redb?require_lock=false";
    let mac = Mac::new();
    let run = |store: &str, arguments: &[&str], errno: Errno| {
        mac.command(store, arguments).env("LOCK_ERRNO", errno.raw_os_error().to_string()).output().unwrap()
    };
    let put = |store, errno| run(store, &["put", "a", "1"], errno);
    let unsupported = [Errno::NOSYS, Errno::OPNOTSUPP];
    for errno in unsupported.into_iter().chain([Errno::INVAL, Errno::NOLCK]) {
        for store in ["redb:store.redb?shared=false", STORE, "redb:store.redb?shared=true"] {
            let error = error_of(&put(store, errno));
            assert!(error.contains("locking the file"), "{errno}: {error}");
            assert_eq!(error.contains("`require_lock=false`"), unsupported.contains(&errno), "{errno}: {error}");
            assert_eq!(fs::read(mac.kvdb.path("store.redb")).unwrap(), b"");
            assert!(!has_socket(&mac.kvdb.path("")));
        }
    }
    // `ENOLCK` can be temporary, so another process may still hold a lock.
    let error = error_of(&put(UNLOCKED, Errno::NOLCK));
    assert!(error.contains("locking the file"), "{error}");
    let shared = put("redb:store.redb?require_lock=false&shared=true", Errno::NOSYS);
    assert!(String::from_utf8_lossy(&shared.stderr).contains("remove `shared=true`"), "{shared:?}");
    assert_eq!(fs::read(mac.kvdb.path("store.redb")).unwrap(), b"");

    for errno in unsupported {
        let unlocked = put(UNLOCKED, errno);
        assert!(unlocked.status.success(), "{unlocked:?}");
    }
    // Copies and backups are private, so they need no lock.
    let backup = run(UNLOCKED, &["backup", "backup.redb"], Errno::NOSYS);
    assert!(backup.status.success(), "{backup:?}");
    let copied = run("redb:backup.redb?copy=true", &["get", "a"], Errno::NOSYS);
    assert!(copied.stdout.starts_with(b"1"), "{copied:?}");
}

#[test]
#[ignore = "needs: redb; run: soak-load"]
fn the_table_of_events_holds_without_proc() {
    let mac = Mac::new();
    let mut tests = Command::new(std::env::current_exe().unwrap());
    // Only Linux finds a detached process.
    let output = tests.args(["events::", "--skip", "detached"]).env("LD_PRELOAD", &mac.library).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains("row_16_"), "{report}");
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn the_command_of_a_killed_kvdb_is_ended_although_ps_fails() {
    let mac = Mac::new();
    // The command reports itself when kvdb has passed a signal on, so the supervisor has its id by then.
    let script =
        "trap 'echo $$' USR1; trap 'touch ended; exit' TERM; echo up; while [ -e macos.c ]; do sleep 0.1; done";
    let mut command = mac.command("mem:", &["lock", "job", "--ttl", "1h", "--", "sh", "-c", script]);
    let mut holder = command.env("PS_FAILS", "1").spawn().unwrap();
    let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "up");
    kill_process(Pid::from_child(&holder), Signal::USR1).unwrap();
    test_kill_process(pid(lines.next().unwrap().parse().unwrap())).unwrap();
    holder.kill().unwrap();
    holder.wait().unwrap();
    until("the command has got TERM", || mac.kvdb.path("ended").exists().then_some(()));
}

/// A search of all processes is slow on a crowded and busy machine, also on Linux. This `ps` answers the supervisor, which
/// runs in `/`, only once: when it sends TERM.
#[test]
#[ignore = "needs: redb; run: gate"]
fn a_slow_search_for_processes_does_not_delay_the_kill() {
    let mac = Mac::new();
    let ps = r#"#!/bin/sh
        here=${0%/*}
        if [ "$(pwd)" = / ] && ! mkdir "$here/searched"; then while [ -e "$here/macos.c" ]; do sleep 0.1; done; fi
        cat "$here/table""#;
    // Another process writes it: a child of another thread could inherit our open file, which then could not be run.
    let mut writer = Command::new("sh");
    writer.args(["-c", r#"printf %s "$0" >ps && chmod 755 ps"#, ps]).current_dir(mac.kvdb.path(""));
    assert!(writer.status().unwrap().success());
    let script = r#"
        stay() { while [ -e macos.c ]; do sleep 0.1; done; }
        trap '' TERM; trap 'echo ordered' USR1
        stay &
        printf '%s S %s 0\n' $$ 0 $! $$ >table
        echo up; stay"#;
    let mut command =
        mac.command("mem:", &["lock", "job", "--ttl", "1h", "--grace", "500ms", "--", "sh", "-c", script]);
    let path = format!("{}:{}", mac.kvdb.path("").display(), std::env::var("PATH").unwrap());
    let mut holder = command.env("PATH", path).spawn().unwrap();
    let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "up");
    // When kvdb has passed a signal on, the supervisor has the id of the command.
    kill_process(Pid::from_child(&holder), Signal::USR1).unwrap();
    assert_eq!(lines.next().unwrap(), "ordered");
    holder.kill().unwrap();
    holder.wait().unwrap();
    let reader = std::thread::spawn(move || lines.count());
    until("both processes are killed, which closes their stdout", || reader.is_finished().then_some(()));
    assert!(mac.kvdb.path("searched").exists());
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn an_export_refuses_two_keys_that_the_disk_takes_for_one_and_changes_nothing() {
    let mac = Mac::new();
    mac.create("A");
    let before = mac.exported();
    for [one, other] in [
        ["Host", "host"],
        ["caf\u{e9}", "cafe\u{301}"],
        ["db/Host", "db/host"],
        ["Db/a", "db/b"],
        ["Db/x/a", "db/y/b"],
        ["Db", "db/a"],
        ["db", "db/.VALUE"],
    ] {
        for arguments in [[&["A", one, other][..], &["--force"]], [&[one, other], &[]]] {
            let error = error_of(&mac.export(arguments[0], arguments[1]));
            assert!(error.contains("this disk takes it for folding/"), "{one} {other}: {error}");
            assert_eq!(mac.exported(), before, "{one} {other}");
        }
    }
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn an_export_replaces_only_a_file_whose_name_has_the_same_spelling() {
    let mac = Mac::new();
    mac.create("Host");
    mac.create("Db/Port");
    let before = mac.exported();
    for key in ["host", "db/Port", "db/new/key", "Db/port", "host/a"] {
        error_of(&mac.export(&["A", key], &["--force"]));
        assert_eq!(mac.exported(), before, "{key}");
    }
    let same = mac.export(&["Host", "Db/Port", "Db/host"], &["--force"]);
    assert!(same.status.success(), "{same:?}");
    assert_eq!(mac.exported().into_values().flatten().collect::<Vec<_>>(), ["new"; 3]);
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn an_export_keeps_both_spellings_on_a_disk_that_tells_them_apart() {
    let mac = Mac::new();
    let keys = ["Host", "host", "Db/a", "db/a", "caf\u{e9}", "cafe\u{301}"];
    for key in keys {
        mac.kvdb.ok(&["--store", STORE, "put", key, key]);
    }
    for _ in 0..2 {
        mac.kvdb.ok(&["--store", STORE, "export", "exact/", "--force"]);
        assert_eq!(keys.map(|key| fs::read_to_string(mac.kvdb.path("exact").join(key)).unwrap()), keys);
    }
}
