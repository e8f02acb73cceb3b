//! Tests `kvdb restore`, and the snapshots that it reads.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Command;

use kvdb_servers::{
    Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Redis, RedisSetup, ZooKeeper, ZooKeeperSetup,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::json;

use crate::command::{Kvdb, Ran, binary, until};

pub(crate) const FILE: &str = "redb:kvdb.redb?";

/// The domain `app` of a store, beside the domain `app2`.
pub(crate) struct App {
    pub(crate) kvdb: Kvdb,
    pub(crate) uri: String,
    neighbour: String,
    timeout: &'static str,
}

impl App {
    /// `store` is a URI that an option can be appended to.
    pub(crate) fn new(store: &str) -> Self {
        Self {
            kvdb: Kvdb::new(),
            uri: format!("{store}domain=app"),
            neighbour: format!("{store}domain=app2"),
            timeout: "60s",
        }
    }

    /// Has the key `a` in `backup.json`, and has changed it and added `b` since.
    pub(crate) fn changed(store: &str) -> Self {
        let app = Self::new(store);
        for line in ["put a good", "snapshot backup.json", "put a bad", "put b bad"] {
            app.ok(line);
        }
        app
    }

    pub(crate) fn arguments<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        ["--store", &self.uri, "--timeout", self.timeout].into_iter().chain(line.split(' ')).collect()
    }

    pub(crate) fn run(&self, line: &str) -> Ran {
        self.kvdb.run(&self.arguments(line))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let ran = self.run(line);
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
        ran.out
    }

    /// Checks that the command fails with this text, and changes no key.
    #[track_caller]
    pub(crate) fn assert_refused(&self, line: &str, text: &str) {
        let before = self.run("ls").out;
        let ran = self.run(line);
        assert!(ran.code != 0 && ran.err.contains(text), "{line}: {ran:?}");
        assert_eq!(self.run("ls").out, before, "{line}");
    }

    pub(crate) fn fill(&self, directory: &str, keys: usize, value: &str) {
        let line = |number| json!({ "key": format!("{directory}/{number:05}"), "value": value }).to_string();
        fs::write(self.kvdb.path("keys"), Vec::from_iter((0..keys).map(line)).join("\n")).unwrap();
        self.ok("import keys --format ls --force");
    }

    pub(crate) fn undo(&self, restored: &Ran) {
        self.run_undo(restored.json().get("undo").unwrap().as_str().unwrap());
    }

    pub(crate) fn run_undo(&self, command: &str) {
        let script = format!("kvdb() {{ \"$0\" \"$@\"; }}\n{command} --yes");
        let mut shell = Command::new("sh");
        let output = shell.args(["-c", &script]).arg(binary()).current_dir(self.kvdb.path("")).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
    }

    pub(crate) fn files(&self, part: &str) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.kvdb.path("")).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.file_name().unwrap().to_string_lossy().contains(part)).collect()
    }
}

#[test]
fn a_restore_asks_first_and_can_be_undone() {
    let app = App::changed(FILE);
    let dry_run = app.ok("restore backup.json --dry-run");
    assert!(dry_run.contains("overwrite\ta") && dry_run.contains("delete\tb"), "{dry_run}");
    app.assert_refused("restore backup.json", "--yes");
    let (declined, shown) = app.kvdb.run_at_terminal(&app.arguments("restore backup.json"), "n\n");
    assert!(declined.code != 0 && shown.contains("create 0 keys, overwrite 1 and delete 1"), "{shown}");
    assert_eq!(app.files("restore"), [] as [PathBuf; 0]);

    let restored = app.run("--json restore backup.json --yes");
    assert_eq!(app.ok("ls"), "a\tgood\n");
    let [copy] = &app.files("restore")[..] else { panic!("{:?}", app.files("")) };
    assert_eq!(copy.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    app.undo(&restored);
    assert_eq!(app.ok("ls"), "a\tbad\nb\tbad\n");
}

#[test]
fn a_truncated_or_foreign_file_changes_nothing() {
    let app = App::changed(FILE);
    let backup = fs::read_to_string(app.kvdb.path("backup.json")).unwrap();
    for text in ["", "[]", "a: 1", r#"{"name": "another file"}"#, &backup[..backup.len() - 4], &backup.repeat(2)] {
        fs::write(app.kvdb.path("bad.json"), text).unwrap();
        app.assert_refused("restore bad.json --yes", "bad.json");
    }
    app.assert_refused("restore missing.json --yes", "missing.json");
    app.assert_refused("restore backup.json --yes --save-in backup.json/x", "--save-in");

    app.kvdb.ok(&["--store", &app.neighbour, "put", "theirs", "1"]);
    app.kvdb.ok(&["--store", &app.neighbour, "snapshot", "theirs.json"]);
    app.assert_refused("restore theirs.json --yes", "--from-domain app2");
    app.assert_refused("restore theirs.json --yes --from-domain app3", "--from-domain app2");
    app.ok("restore theirs.json --yes --from-domain app2");
    assert_eq!(app.ok("ls"), "theirs\t1\n");
}

#[test]
fn a_snapshot_of_version_1_deletes_only_what_the_user_names() {
    let app = App::changed(FILE);
    let pair = r#"{"key":"d/a","value":"MQ==","created_revision":2,"modified_revision":2,"version":1}"#;
    let dump = format!(r#"{{"format":"kvdb-dump","version":1,"revision":2,"pairs":[{pair}]}}"#);
    fs::write(app.kvdb.path("old.json"), dump).unwrap();
    app.ok("put d/b 1");
    for (flags, keys) in [("", "a\nb\nd/a\nd/b\n"), (" --prefix d", "a\nb\nd/a\n"), (" --whole-domain", "d/a\n")] {
        app.ok(&format!("restore old.json --yes{flags}"));
        assert_eq!(app.ok("ls --keys"), keys);
    }
}

#[test]
fn an_empty_snapshot_never_replaces_a_backup_unless_asked() {
    let app = App::changed(FILE);
    let backup = fs::read(app.kvdb.path("backup.json")).unwrap();
    app.ok("del --all --yes");
    app.assert_refused("snapshot backup.json --force", "--allow-empty");
    app.ok("put leased 1 --ttl 1h");
    app.assert_refused("export backup.json --force --skip-leased", "--allow-empty");
    assert_eq!(fs::read(app.kvdb.path("backup.json")).unwrap(), backup);
    app.ok("snapshot backup.json --force --prefix nothing --allow-empty");
}

#[test]
fn a_past_revision_is_compared_and_restored() {
    let app = App::changed(FILE);
    let revision = app.run("--json get a").json()["created_revision"].clone();
    app.ok(&format!("snapshot --at {revision} past.json"));
    assert_eq!(app.kvdb.run(&["diff", "past.json", "backup.json"]).code, 0);
    for sides in [["past.json", &app.uri], [&app.uri, "past.json"]] {
        let ran = app.kvdb.run(&["diff", sides[0], sides[1]]);
        assert!(ran.code != 0 && ran.out.lines().count() >= 2, "{ran:?}");
    }
    app.ok("restore past.json --yes");
    assert_eq!(app.kvdb.run(&["diff", "past.json", &app.uri]).code, 0);
}

#[test]
fn a_lost_file_is_restored_but_not_by_a_dry_run() {
    let app = App::changed(FILE);
    fs::remove_file(app.kvdb.path("kvdb.redb")).unwrap();
    assert!(app.ok("restore backup.json --dry-run").contains("create\ta"));
    assert!(!app.kvdb.path("kvdb.redb").exists());
    app.ok("restore backup.json --yes");
    assert_eq!(app.ok("ls"), "a\tgood\n");
}

/// Replaces a store after `damage` has broken it.
fn replace(app: &App, damage: impl FnOnce()) {
    const REPLACE: &str = "restore backup.json --replace-store --whole-store";
    app.assert_refused(&format!("{REPLACE} --yes"), "no damage");
    damage();
    assert_ne!(app.run("restore backup.json --yes").code, 0);
    app.assert_refused("restore backup.json --replace-store --yes", "--whole-store");
    app.assert_refused(REPLACE, "every domain");
    app.ok(&format!("{REPLACE} --dry-run"));
    assert_ne!(app.run("ls").code, 0);
    assert!(!app.ok(&format!("{REPLACE} --yes")).contains("undo"));
    assert_eq!(app.ok("ls"), "a\tgood\n");
}

#[test]
fn a_corrupt_file_is_set_aside() {
    let app = App::changed(FILE);
    let mut bytes = fs::read(app.kvdb.path("kvdb.redb")).unwrap();
    bytes[4096..].fill(0xAB);
    fs::set_permissions(app.kvdb.path("kvdb.redb"), fs::Permissions::from_mode(0o660)).unwrap();
    replace(&app, || fs::write(app.kvdb.path("kvdb.redb"), &bytes).unwrap());
    assert_eq!(fs::metadata(app.kvdb.path("kvdb.redb")).unwrap().permissions().mode() & 0o777, 0o660);
    let [remains] = &app.files("damaged")[..] else { panic!("{:?}", app.files("")) };
    assert!(fs::read(remains).unwrap()[4096..] == bytes[4096..]);
}

#[tokio::test]
async fn a_store_that_was_repaired_in_the_meantime_is_not_set_aside() {
    let app = App::changed(FILE);
    let file = app.kvdb.path("kvdb.redb");
    let intact = fs::read(&file).unwrap();
    fs::write(&file, [&intact[..4096], &vec![0xAB; intact.len() - 4096]].concat()).unwrap();
    let damaged = kvdb::DamagedStore::find(&format!("redb:{}", file.display()), kvdb::Options::new()).await.unwrap();
    fs::write(&file, intact).unwrap();
    assert_eq!(damaged.unwrap().set_aside().await.unwrap_err(), kvdb::ErrorKind::Modified);
    assert_eq!(app.ok("get a"), "bad");
}

#[test]
fn a_file_of_another_program_is_not_set_aside() {
    let app = App::changed(FILE);
    // The header of a Bolt file.
    let bolt = [&[0; 16][..], &0xED0C_DAED_u32.to_le_bytes(), &[0; 8192]].concat();
    for content in [bolt, fs::read(app.kvdb.path("backup.json")).unwrap()] {
        fs::write(app.kvdb.path("kvdb.redb"), content).unwrap();
        app.assert_refused("restore backup.json --replace-store --whole-store --yes", "it is ");
    }
    assert_eq!(app.files("damaged"), [] as [PathBuf; 0]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_redis_that_lost_a_key_is_set_aside() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let app = App::changed(&format!("redis://{}?recovery_delay=0s&", server.endpoints()[0]));
    replace(&app, || drop(server.redis(0, &["DEL", "kvdb:{store}:names"]).unwrap()));
    assert_eq!(server.redis(0, &["KEYS", "*:damaged_*"]).unwrap().lines().count(), 6);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_postgres_that_lost_a_table_is_set_aside() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    server.postgres_script("createdb shop").unwrap();
    let app = App::changed(&format!("postgres://{}@{}/shop?", Postgres::OWNER.0, server.endpoints()[0]));
    // Calls on an incomplete store are retried until they time out.
    let app = App { timeout: "5s", ..app };
    replace(&app, || drop(server.psql(0, "shop", "DROP TABLE kvdb.head CASCADE").unwrap()));
    let remains = "SELECT count(*) FROM pg_tables WHERE schemaname LIKE 'kvdb_damaged_%' AND tablename = 'log'";
    assert_eq!(server.psql(0, "shop", remains).unwrap(), "1");
}

/// Undoes a bulk change with restores that are killed, and then one beside a running service.
fn restore_after_bulk_changes(store: &str, keys: usize) {
    let app = App::new(store);
    app.kvdb.ok(&["--store", &app.neighbour, "put", "added/00001", "theirs"]);
    app.fill("changed", keys, "good");
    app.fill("removed", keys, "good");
    app.ok("snapshot backup.json");
    let good = app.ok("ls");
    app.fill("changed", keys, "bad");
    app.ok("del --tree removed --yes");
    app.fill("added", keys, "bad");
    let bad = app.ok("ls");

    let restore = "--json restore backup.json --yes";
    let mut random = StdRng::seed_from_u64(157);
    for signal in [Signal::KILL, Signal::INT, Signal::KILL, Signal::KILL] {
        let copies = app.files("before-restore").len();
        let mut child = app.kvdb.command(&app.arguments(restore)).spawn().unwrap();
        let has_begun = || app.files("before-restore").len() > copies;
        until("the restore has begun", || (has_begun() || child.try_wait().unwrap().is_some()).then_some(()));
        std::thread::sleep(std::time::Duration::from_millis(random.random_range(0..20)));
        if child.try_wait().unwrap().is_none() {
            rustix::process::kill_process(rustix::process::Pid::from_child(&child), signal).unwrap();
        }
        child.wait().unwrap();
    }
    // A write of the last process can still arrive, and then counts as another process's.
    let restored = app.run(&format!("{restore} --live"));
    assert!(restored.code == 0 && app.ok("ls") == good, "{restored:?}");
    if restored.json().get("undo").unwrap().is_string() {
        app.undo(&restored);
    } else {
        // One of the earlier runs has got to its end.
        let first = app.files("before-restore").into_iter().min().unwrap();
        app.ok(&format!("restore {} --yes", first.display()));
    }
    assert!(app.ok("ls") == bad);

    // Undoing an interrupted restore ends it, so the next one starts with a new safety copy.
    let mut child = app.kvdb.command(&app.arguments("restore backup.json --yes")).spawn().unwrap();
    let saved = std::io::BufRead::lines(std::io::BufReader::new(child.stderr.take().unwrap()));
    let saved = saved.map(Result::unwrap).find(|line| line.contains("saved the present keys")).unwrap();
    child.kill().unwrap();
    child.wait().unwrap();
    app.ok(&format!("restore {} --yes --live", saved.rsplit(' ').next().unwrap()));
    assert_eq!(app.files(".kvdb-restore").iter().filter(|path| path.extension().is_none()).count(), 0);

    let wait = "echo up; while [ -e backup.json ] && [ ! -e end ]; do sleep 0.05; done";
    let mut service = app.kvdb.start(&["--store", &app.uri, "lock", "leader", "--", "sh", "-c", wait]);
    assert_eq!(service.line(), "up");
    app.assert_refused(restore, "`leader`");
    app.ok(&format!("{restore} --live"));
    fs::write(app.kvdb.path("end"), "").unwrap();
    assert_eq!(service.end().code, 0);
    assert!(app.ok("ls") == good);
    assert_eq!(app.kvdb.ok(&["--store", &app.neighbour, "ls"]), "added/00001\ttheirs\n");
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn bulk_changes_are_undone_in_a_file() {
    restore_after_bulk_changes(FILE, 3_000);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn bulk_changes_are_undone_on_etcd() {
    let server = Etcd::start(EtcdSetup::default()).unwrap();
    restore_after_bulk_changes(&format!("{}?", server.uri()), 1_000);
    let app = App { uri: server.uri(), ..App::new(FILE) };
    app.ok("snapshot all.json");
    app.ok("put newer 1");
    app.assert_refused("restore all.json --yes", "--whole-store");
    app.ok("restore all.json --yes --whole-store");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn bulk_changes_are_undone_on_consul() {
    let server = Consul::start(ConsulSetup::default()).unwrap();
    restore_after_bulk_changes(&format!("{}?", server.uri()), 500);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn bulk_changes_are_undone_on_zookeeper() {
    let server = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    restore_after_bulk_changes(&format!("zk://{}?", server.endpoints()[0]), 500);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn bulk_changes_are_undone_on_postgres() {
    let server = Postgres::start(PostgresSetup::default()).unwrap();
    restore_after_bulk_changes(&format!("{}&", server.uri()), 1_000);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn bulk_changes_are_undone_on_redis() {
    let server = Redis::start(RedisSetup::default()).unwrap();
    restore_after_bulk_changes(&format!("redis://{}?recovery_delay=0s&", server.endpoints()[0]), 1_000);
}
