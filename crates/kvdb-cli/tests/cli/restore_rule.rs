//! Tests that `kvdb restore` exits with 0 only if the selected keys equal the snapshot, and that its undo is true.

use std::fs;
use std::path::PathBuf;

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Redis, RedisSetup, ZooKeeper, ZooKeeperSetup};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::command::{Kvdb, until};
use crate::restore::{App, FILE};

impl App {
    fn all(&self, lines: &[&str]) {
        for line in lines {
            self.ok(line);
        }
    }

    fn is_leased(&self, key: &str) -> bool {
        self.run(&format!("--json get {key}")).json().get("lease").is_some()
    }

    /// Returns each key of a new snapshot, with its value.
    fn dumped(&self) -> Vec<String> {
        let dump = self.run("snapshot --allow-empty").json();
        dump.get("pairs")
            .unwrap()
            .as_array()
            .unwrap()
            .iter()
            .map(|pair| format!("{}={}", pair["key"], pair["value"]))
            .collect()
    }
}

#[test]
fn a_key_that_has_a_ttl_now_is_restored_or_left_alone_only_by_choice() {
    let app = App::new(FILE);
    app.all(&["put a good", "put b good", "put same 1 --ttl 1h", "snapshot backup.json"]);
    app.all(&["put a bad --ttl 1h", "put b bad", "put added bad --ttl 1h"]);
    for flags in ["--yes", "--dry-run"] {
        for text in ["`a`, `added`;", "--skip-leased", "--overwrite-leased"] {
            app.assert_refused(&format!("restore backup.json {flags}"), text);
        }
    }
    app.assert_refused("restore backup.json --yes --overwrite-leased --live", "cannot be used with");
    let bad = app.ok("ls");
    for flag in ["--skip-leased", "--live"] {
        let restored = app.run(&format!("--json restore backup.json --yes {flag}"));
        assert_eq!(app.ok("ls"), "a\tbad\nadded\tbad\nb\tgood\nsame\t1\n");
        assert_eq!(restored.json()["leased"], json!(["a", "added", "same"]));
        app.undo(&restored);
    }

    let restored = app.run("--json restore backup.json --yes --overwrite-leased");
    assert!(app.ok("ls") == "a\tgood\nb\tgood\nsame\t1\n" && !app.is_leased("a"));
    app.undo(&restored);
    assert!(app.ok("ls") == bad && app.is_leased("a") && app.is_leased("added"));
}

#[test]
fn the_undo_brings_back_a_permanent_key_that_the_restore_gave_a_ttl() {
    let app = App::new(FILE);
    app.all(&["put a old --ttl 1h", "snapshot backup.json", "put a precious"]);
    let skipped = app.run("--json restore backup.json --yes --skip-leased");
    assert!(app.ok("get a") == "precious" && skipped.json()["left_out"] == json!(["a"]));
    for flag in ["", " --live"] {
        let restored = app.run(&format!("--json restore backup.json --yes{flag}"));
        assert!(app.ok("get a") == "old" && app.is_leased("a"));
        app.undo(&restored);
        assert!(app.ok("get a") == "precious" && !app.is_leased("a"));
    }
}

#[test]
fn an_unfinished_replacement_costs_no_later_restore_its_undo() {
    // The name leaves no room for the suffix of a damaged store, so the replacement stops.
    let name = "n".repeat(240);
    let app = App::changed(&format!("redb:{name}?"));
    let file = app.kvdb.path(&name);
    let intact = fs::read(&file).unwrap();
    fs::write(&file, [&intact[..4096], &vec![0xAB; intact.len() - 4096]].concat()).unwrap();
    assert!(app.run("restore backup.json --replace-store --whole-store --yes").err.contains("too long"));
    fs::write(&file, intact).unwrap();
    app.undo(&app.run("--json restore backup.json --yes"));
    assert_eq!(app.ok("ls"), "a\tbad\nb\tbad\n");
}

#[test]
fn a_selection_that_matches_nothing_fails_with_a_suggestion() {
    let app = App::new(FILE);
    app.all(&["put config/db good", "put config/port good", "snapshot backup.json"]);
    app.all(&["put config/db bad", "put config/port bad", "put added/a bad"]);
    for (selection, suggestion) in [
        ("--prefix config/db", "--key config/db?"),
        ("--prefix /config", "--prefix config?"),
        ("--prefix confg", "--prefix config?"),
        ("--prefix app/config", "--prefix config?"),
        ("--prefix config --prefix /added", "--prefix added?"),
        ("--key config", "--prefix config?"),
        ("--key config/bd", "--key config/db?"),
        ("--key unrelated", "spelling"),
    ] {
        app.assert_refused(&format!("restore backup.json --yes {selection}"), suggestion);
    }
    let restored = app.run("--json restore backup.json --yes --key config/db --key added/a");
    assert_eq!(app.ok("ls"), "config/db\tgood\nconfig/port\tbad\n");
    app.undo(&restored);
    assert_eq!(app.ok("ls"), "added/a\tbad\nconfig/db\tbad\nconfig/port\tbad\n");
}

#[test]
fn an_empty_argument_changes_no_keys() {
    let app = App::changed(FILE);
    // Each of these lines ends with an empty argument.
    for line in [
        "restore backup.json --yes --prefix ",
        "restore backup.json --yes --key ",
        "import backup.json --force --under ",
    ] {
        app.assert_refused(line, "empty");
    }
    app.kvdb.ok(&["--store", "redb:other.redb", "put", "c", "1"]);
    app.kvdb.fails(2, &["mirror", "redb:other.redb", &app.uri, "--once", "--delete", "--prefix", ""]);
    assert_eq!(app.kvdb.run_with(&app.arguments("txn"), b"\ndel \"\" --prefix\n").code, 2);
    app.kvdb.fails(2, &["--store", &app.uri, "queue", "drop", "", "--all"]);
    let trimming = format!("{}&trim_slashes=true", app.uri);
    app.kvdb.fails(2, &["--store", &trimming, "restore", "backup.json", "--yes", "--prefix", "/"]);
    assert_eq!(app.ok("ls"), "a\tbad\nb\tbad\n");
}

#[test]
fn a_restore_names_its_store_and_does_not_create_the_default_file() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", "redb:app.redb", "put", "a", "1"]);
    kvdb.ok(&["--store", "redb:app.redb", "snapshot", "backup.json"]);
    assert!(kvdb.fails(2, &["restore", "backup.json", "--yes"]).contains("KVDB_URL"));
    assert!(!kvdb.path("kvdb.redb").exists());
    assert!(kvdb.ok(&["--store", "redb:app.redb", "restore", "backup.json"]).contains("/app.redb"));
}

#[test]
fn the_undo_leaves_later_writes_to_other_keys_alone() {
    let app = App::changed(FILE);
    let restored = app.run("--json restore backup.json --yes");
    app.ok("put later 1");
    app.undo(&restored);
    assert_eq!(app.ok("ls"), "a\tbad\nb\tbad\nlater\t1\n");
    let first = app.files("before-restore").into_iter().min().unwrap();
    assert_eq!(app.kvdb.run(&["diff", first.to_str().unwrap(), &app.uri]).code, 0);
}

#[test]
fn the_confirmation_counts_changes_by_directory() {
    let app = App::changed(FILE);
    app.all(&["put nested/1 theirs", "put nested/2 theirs"]);
    app.assert_refused("restore backup.json", "`nested/` (delete 2), the top level (overwrite 1, delete 1)");
}

#[test]
fn a_dry_run_fails_if_the_restore_would() {
    let app = App::changed(FILE);
    app.assert_refused("restore backup.json --dry-run --save-in missing", "--save-in");
    let mut holder = app.kvdb.start(
        &app.arguments("lock leader -- sh -c").into_iter().chain(["echo up; exec sleep 600"]).collect::<Vec<_>>(),
    );
    assert_eq!(holder.line(), "up");
    let dry_run = app.run("restore backup.json --dry-run");
    assert!(dry_run.code == 1 && dry_run.out.contains("overwrite\ta") && dry_run.err.contains("--live"), "{dry_run:?}");
    holder.signal(Signal::TERM);
    holder.end();
}

#[test]
fn a_snapshot_of_the_whole_store_is_not_moved_into_one_of_its_domains() {
    let app = App::changed(FILE);
    app.kvdb.ok(&["--store", "redb:kvdb.redb", "snapshot", "all.json"]);
    app.ok("put a worse");
    let refused = app.run("restore all.json --yes");
    assert!(refused.code != 0 && !refused.err.contains("--from-domain"), "{refused:?}");
    assert!(refused.err.contains("--whole-store --prefix app"), "{refused:?}");
    app.assert_refused("restore all.json --yes --key a", "--whole-store --key app/a");
    let mut other = app.kvdb.start(&["--domain", "other", "lock", "job", "--", "sh", "-c", "echo up; exec sleep 600"]);
    assert_eq!(other.line(), "up");
    assert_eq!(app.kvdb.run(&["restore", "all.json", "--yes"]).code, 1);
    assert_eq!(app.kvdb.run(&["restore", "all.json", "--yes", "--whole-store", "--prefix", "app"]).code, 0);
    other.signal(Signal::TERM);
    other.end();
    assert_eq!(app.ok("ls"), "a\tbad\nb\tbad\n");
}

fn start_redis() -> (Redis, App) {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let app =
        App::changed(&format!("redis://{}?recovery_delay=0s&history_bytes=1048576&", server.endpoints().concat()));
    (server, app)
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_undo_has_what_was_written_after_a_failed_or_interrupted_attempt() {
    let (server, app) = start_redis();
    app.ok("del b");
    server.redis(0, &["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    app.assert_refused("restore backup.json --yes", "saved the present keys");
    server.redis(0, &["CONFIG", "SET", "maxmemory", "0"]).unwrap();
    app.fill("added", 20, "precious");
    let before = app.ok("ls");
    app.undo(&app.run("--json restore backup.json --yes"));
    assert_eq!(app.ok("ls"), before);

    // The restore needs many transactions, so the signal almost always arrives before its end.
    app.fill("many", 30_000, "precious");
    let mut before = app.ok("ls");
    let copies = app.files("before-restore").len();
    let restore = app.kvdb.start(&app.arguments("restore backup.json --yes"));
    until("the restore has saved its copy", || (app.files("before-restore").len() > copies).then_some(()));
    restore.signal(Signal::INT);
    let interrupted = restore.end();
    assert!(
        interrupted.code == 0 || interrupted.err.contains("half restored; run the same command again"),
        "{interrupted:?}"
    );
    app.ok("put z precious");
    before = if interrupted.code == 0 { app.ok("ls") } else { before + "z\tprecious\n" };
    app.undo(&app.run("--json restore backup.json --yes --live"));
    assert!(app.ok("ls") == before);
    assert_eq!(app.files(".kvdb-restore"), [] as [PathBuf; 0]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_full_redis_is_restored_if_that_frees_its_memory() {
    let large = "x".repeat(50_000);
    for bloat in ["added", "grown"] {
        let (server, app) = start_redis();
        app.fill("grown", 300, "small");
        app.all(&["put removed good", "snapshot backup.json --force"]);
        let good = app.ok("ls");
        app.ok("del removed");
        app.fill(bloat, 300, &large);
        server.redis(0, &["CONFIG", "SET", "maxmemory", "10mb"]).unwrap();
        assert!(app.run("put a worse").err.contains("storage full"));
        app.ok("restore backup.json --yes");
        assert_eq!(app.ok("ls"), good);
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_full_redis_is_restored_although_its_history_keeps_the_freed_bytes() {
    let (server, app) = start_redis();
    app.fill("tiny", 100, "");
    app.all(&["snapshot many.json --prefix tiny", "del --tree tiny --yes", "del a"]);
    app.ok(&format!("put tiny/junk {}", "x".repeat(2_000)));
    app.ok("put junk more-bytes-than-the-restore-writes");
    server.redis(0, &["CONFIG", "SET", "maxmemory", "1"]).unwrap();
    // These keys have fewer bytes than the junk, but need more memory.
    assert!(app.run("restore many.json --yes").err.contains("storage full"));
    app.ok("restore backup.json --yes");
    assert_eq!(app.ok("ls"), "a\tgood\n");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn an_interrupted_restore_is_remembered_until_it_is_finished_or_undone() {
    let (server, app) = start_redis();
    fs::create_dir(app.kvdb.path("copies")).unwrap();
    app.all(&[
        "put other/a 1",
        "snapshot other.json --prefix other",
        &format!("put data/a {}", "good".repeat(200)),
        "snapshot data.json --prefix data",
    ]);
    let stop_halfway = || {
        app.all(&["put data/a x", "put data/b x"]);
        server.redis(0, &["CONFIG", "SET", "maxmemory", "1"]).unwrap();
        let stopped = app.run("restore data.json --yes --save-in copies");
        server.redis(0, &["CONFIG", "SET", "maxmemory", "0"]).unwrap();
        assert!(stopped.code != 0 && app.ok("ls data") == "data/a\tx\n", "{stopped:?}");
        stopped.err.lines().find_map(|line| line.split_once("or undo it with: ")).unwrap().1.to_owned()
    };
    let undo = stop_halfway();
    app.run_undo(&undo);
    app.ok("del data/b");
    app.undo(&app.run("--json restore data.json --yes --save-in copies"));
    assert_eq!(app.ok("ls data"), "data/a\tx\n");

    stop_halfway();
    app.ok("restore other.json --yes --save-in copies");
    app.undo(&app.run("--json restore data.json --yes --save-in copies"));
    assert_eq!(app.ok("ls data"), "data/a\tx\ndata/b\tx\n");
    assert_eq!(app.files("before-restore"), [] as [PathBuf; 0]);

    stop_halfway();
    app.all(&["restore data.json --yes --save-in copies --prefix data", "put data/a new"]);
    app.undo(&app.run("--json restore data.json --yes --save-in copies"));
    assert_eq!(app.ok("ls data"), "data/a\tnew\n");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn the_lock_of_another_program_is_neither_overwritten_nor_restored() {
    let server = Etcd::start(EtcdSetup::default()).unwrap();
    let app = App::changed(&format!("{}?", server.uri()));
    let mut holder = server.start_etcdctl(["lock", "--ttl", "600", "app/job"]).unwrap();
    until("etcdctl holds the lock", || app.ok("ls --keys").contains("job/").then_some(()));
    app.ok("snapshot locked.json");
    app.assert_refused("restore backup.json --yes", "`job/");
    app.ok("restore backup.json --yes --overwrite-leased");
    assert!(app.ok("ls --keys").starts_with("a\njob/"));
    holder.kill().unwrap();
    holder.wait().unwrap();
    app.ok("del --tree job --yes");
    app.ok("restore locked.json --yes --make-permanent");
    assert_eq!(app.ok("ls --keys"), "a\nb\n");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn consuls_flags_are_kept_and_its_locks_are_spared() {
    const SEMAPHORE: u64 = 0xe0f6_9a2b_aa41_4de0;
    let server = Consul::start(ConsulSetup::default()).unwrap();
    let app = App::new(&format!("{}?", server.uri()));
    let call = |method, path: &str, body: &str| {
        serde_json::from_slice::<Value>(&server.http(method, path, body.as_bytes()).unwrap().1).unwrap()
    };
    let theirs = [("lock/.lock", SEMAPHORE), ("none", 0), ("small", 42)];
    let flags = |key: &str| call("GET", &format!("/v1/kv/app/{key}"), "")[0]["Flags"].as_u64().unwrap();
    for (key, flags) in theirs {
        call("PUT", &format!("/v1/kv/app/{key}?flags={flags}"), "good");
    }
    app.all(&[
        "put ours good",
        "snapshot backup.json",
        "export consul.json --format consul",
        "export lines --format ls",
    ]);
    assert_eq!(fs::read_to_string(app.kvdb.path("backup.json")).unwrap().matches("flags").count(), theirs.len());
    for way in ["restore backup.json --yes", "import backup.json", "import consul.json", "import lines"] {
        app.all(&["del --all --yes", way]);
        assert_eq!(theirs.map(|(key, _)| flags(key)), theirs.map(|(_, flags)| flags), "{way}");
    }
    for way in ["restore backup.json --yes", "import backup.json --force"] {
        app.all(&["put lock/.lock good", way]);
        assert_eq!(flags("lock/.lock"), SEMAPHORE, "{way}");
    }

    let listing = call("GET", "/v1/kv/app?recurse", "").to_string();
    fs::write(app.kvdb.path("listing.json"), listing.replace(r#""Key":"app/"#, r#""Key":""#)).unwrap();
    assert!(app.ok("import listing.json").starts_with("imported 0 keys"));

    let session = |body| call("PUT", "/v1/session/create", body)["ID"].as_str().unwrap().to_owned();
    assert_eq!(call("PUT", &format!("/v1/kv/app/leader?acquire={}", session("{}")), "theirs"), true);
    let contender = format!("/v1/kv/app/lock/1?flags={SEMAPHORE}&acquire={}", session(r#"{"TTL": "600s"}"#));
    assert_eq!(call("PUT", &contender, ""), true);
    call("PUT", &format!("/v1/kv/app/lock/.lock?flags={SEMAPHORE}"), "held");
    app.ok("snapshot held.json --prefix lock");
    app.assert_refused("restore backup.json --yes --key lock/.lock", "--skip-leased");
    app.ok("put small bad --ttl 1h");
    let restored = app.run("--json restore backup.json --yes --overwrite-leased");
    assert_eq!(restored.json()["leased"], json!(["lock/1", "lock/.lock", "leader"]));
    assert_eq!(app.ok("get lock/.lock"), "held");
    app.all(&["del lock/1", "restore held.json --yes"]);
    assert_eq!(app.run("get lock/1").code, 3);
    assert!(app.ok("get small") == "good" && flags("small") == 42 && !app.is_leased("small"));
}

fn start_plain_zookeeper() -> (ZooKeeper, App) {
    let server = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    let app = App::new(&format!("zk://{}?layout=plain&", server.endpoints().concat()));
    (server, app)
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn znodes_with_data_and_children_and_empty_ones_are_restored() {
    let (_server, app) = start_plain_zookeeper();
    app.all(&["put parent/child good", "put emptied/child 1", "del emptied/child", "snapshot backup.json"]);
    assert_eq!(app.kvdb.run(&["diff", "backup.json", &app.uri]).code, 0);
    app.all(&["put parent bad", "put added bad", "del emptied"]);
    // These need several transactions.
    app.fill("added/below", 700, "bad");
    app.ok("restore backup.json --yes");
    assert_eq!([app.ok("get parent"), app.ok("get parent/child"), app.ok("get emptied")], ["", "good", ""]);
    assert_eq!(app.run("get added").code, 3);

    let mut owner = app.kvdb.start(
        &app.arguments("temp member -- sh -c").into_iter().chain(["echo up; exec sleep 600"]).collect::<Vec<_>>(),
    );
    assert_eq!(owner.line(), "up");
    app.assert_refused("restore backup.json --yes --overwrite-leased", "an undo could not");
    app.ok("snapshot ephemeral.json");
    owner.signal(Signal::TERM);
    owner.end();
    app.assert_refused("restore ephemeral.json --yes", "--make-permanent");
    app.ok("restore ephemeral.json --yes --skip-leased");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn random_trees_of_znodes_are_restored_and_undone() {
    let (_server, app) = start_plain_zookeeper();
    let mut random = StdRng::seed_from_u64(169);
    let mut change = || {
        for _ in 0..4 {
            let key = ["a", "a/b", "a/b/c", "a/d", "a-e", "f/g"][random.random_range(0..6)];
            // A znode with children cannot be deleted.
            app.run(&[format!("del {key}"), format!("put {key} "), format!("put {key} 1")][random.random_range(0..3)]);
        }
    };
    for round in 0..12 {
        change();
        app.ok("snapshot backup.json --force --allow-empty");
        let good = app.dumped();
        change();
        let bad = app.dumped();
        let restored = app.run("--json restore backup.json --yes");
        assert_eq!(app.dumped(), good, "round {round}: {restored:?}");
        if restored.json()["undo"].is_string() {
            app.undo(&restored);
        }
        assert_eq!(app.dumped(), bad, "round {round}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_mirror_spreads_leased_keys_over_sessions_and_names_a_key_that_cannot_be_ephemeral() {
    let (server, app) = start_plain_zookeeper();
    let source = App::new(FILE);
    let lease = source.ok("lease grant 1h");
    let puts: String = (0..1_500).map(|number| format!("put s/{number} v --lease {}\n", lease.trim())).collect();
    assert_eq!(source.kvdb.run_with(&source.arguments("txn"), format!("\n{puts}").as_bytes()).code, 0);
    // These paths exceed what one session may own.
    let target = format!("zk://{}/{}?layout=plain", server.endpoints().concat(), "d".repeat(400));
    let mirror = source.kvdb.start(&["mirror", &source.uri, &target]);
    let count = || app.kvdb.run(&["--store", &target, "ls", "--keys"]).out.lines().count();
    until("all keys are copied", || (count() == 1_500).then_some(()));
    source.all(&["put permanent 1", "put s/0/child 1"]);
    let ended = mirror.end();
    assert!(ended.code == 2 && ended.err.contains("s/0:") && ended.err.contains("--make-permanent"), "{ended:?}");

    source.all(&["del s/0/child", "put later 1"]);
    let mirror = source.kvdb.start(&["mirror", &source.uri, &target, "--wait", "60s"]);
    until("the mirror has continued", || (app.kvdb.run(&["--store", &target, "get", "later"]).code == 0).then_some(()));
    mirror.signal(Signal::TERM);
    assert_eq!(mirror.end().code, 0);
}
