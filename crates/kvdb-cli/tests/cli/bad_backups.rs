//! Runs the manual's destructive procedures with a missing backup, an empty one, and one that has no keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Redis, RedisSetup, ZooKeeper, ZooKeeperSetup};

use crate::command::{Kvdb, binary};

const MOVING: &str = include_str!("../../../../docs/moving_and_restoring.md");
const ETCD: &str = include_str!("../../../../docs/stores/etcd.md");
const REDIS: &str = include_str!("../../../../docs/stores/redis.md");
const APP: &str = "redb:app.redb";

/// Scripts that each leave a useless `backup.json`.
const BAD_SNAPSHOTS: [&str; 5] = [
    "rm -f backup.json",
    ": >backup.json",
    "kvdb --store mem: snapshot >backup.json",
    r#"echo '{"name": "another file"}' >backup.json"#,
    "kvdb --store redb:leased.redb put a 1 --ttl 1h; kvdb --store redb:leased.redb snapshot >backup.json",
];
const GOOD_SNAPSHOT: &str =
    "kvdb --store redb:saved.redb put saved 1; kvdb --store redb:saved.redb snapshot >backup.json";

/// Returns the first shell block after `heading` that contains `text`.
fn steps(page: &'static str, heading: &str, text: &str) -> &'static str {
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1;
    let mut blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(text)).unwrap()
}

/// A directory, and the variables that the manual's commands use.
struct Shell {
    kvdb: Kvdb,
    variables: String,
}

impl Shell {
    fn new(variables: &str) -> Self {
        Self { kvdb: Kvdb::new(), variables: variables.to_owned() }
    }

    /// Runs a script without `-e`, because a reader's shell also continues after an error.
    fn run(&self, script: &str) -> Output {
        let servers = std::env::var_os("KVDB_SERVERS_DIR");
        let servers =
            servers.map_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers").into(), PathBuf::from);
        let script = format!(
            "kvdb() {{ \"$0\" --timeout 60s \"$@\"; }}
            PATH=$1/etcd/usr/bin:$1/consul/usr/bin:$1/redis/usr/bin:$PATH
            {}
            {script}",
            self.variables
        );
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).arg(binary()).arg(servers);
        shell.current_dir(self.kvdb.path("")).stdin(Stdio::null()).output().unwrap()
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let output = self.run(&format!("set -e\n{script}"));
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Checks that `steps` fail after each script of `mistakes`, and that the output of `state` stays the same.
    #[track_caller]
    fn assert_harmless(&self, mistakes: &[&str], steps: &str, state: &str) {
        let before = self.ok(state);
        assert_ne!(before, "");
        for mistake in mistakes {
            self.ok(mistake);
            let output = self.run(steps);
            assert_eq!(self.ok(state), before, "after `{mistake}`: {output:?}");
            assert!(!output.status.success(), "after `{mistake}`: {output:?}");
        }
    }

    fn copy(&self, from: &Path, to: &str) {
        self.ok(&format!("cp -R '{}' {to}", from.display()));
    }
}

#[test]
fn the_check_of_a_new_backup_requires_keys() {
    let shell = Shell::new("");
    let check = steps(MOVING, "Take a backup", "import");
    for mistake in BAD_SNAPSHOTS {
        shell.ok(mistake);
        assert!(!shell.run(check).status.success(), "after `{mistake}`");
    }
    shell.ok(GOOD_SNAPSHOT);
    shell.ok(check);
}

#[test]
fn a_domain_is_emptied_only_for_a_snapshot_with_keys() {
    let shell = Shell::new(&format!("STORE={APP}"));
    let restore = steps(MOVING, "Restore a backup", "del --all");
    let keys = "kvdb --store $STORE ls --keys";
    shell.ok("kvdb --store $STORE put current 1");
    shell.assert_harmless(&BAD_SNAPSHOTS, restore, keys);
    shell.ok(GOOD_SNAPSHOT);
    shell.ok(restore);
    assert_eq!(shell.ok(keys), "saved\n");
}

#[test]
fn a_snapshot_passes_the_checks_although_a_value_exceeds_the_default_limit() {
    let shell = Shell::new(&format!("STORE='{APP}?max_value_bytes=17000000'"));
    shell.ok(r#"head -c 17000000 /dev/zero | kvdb --store "$STORE" put large -"#);
    shell.ok(r#"kvdb --store "$STORE" snapshot backup.json"#);
    shell.ok(steps(MOVING, "Take a backup", "import"));
    shell.ok(steps(MOVING, "Restore a backup", "del --all"));
    assert_eq!(shell.ok(r#"kvdb --store "$STORE" ls --keys"#), "large\n");
}

#[test]
fn moving_back_needs_a_snapshot_and_a_new_store_with_keys() {
    let shell = Shell::new(&format!("OLD={APP} NEW='redb:new.redb?domain=myapp'"));
    shell.ok("kvdb --store $OLD put current 1; kvdb --store $OLD snapshot before-moving-back.json");
    let mistakes = [
        "rm -f new.redb",
        ": >new.redb",
        "rm new.redb; kvdb --store 'redb:new.redb?domain=other' put a 1",
        r#"kvdb --store "$NEW" put a 1; rm before-moving-back.json"#,
    ];
    shell.assert_harmless(&mistakes, steps(MOVING, "Move back", "--delete"), "kvdb --store $OLD ls");
}

#[test]
fn a_file_is_replaced_only_by_a_backup_with_keys() {
    let shell = Shell::new(&format!("STORE={APP}"));
    let restore = steps(MOVING, "A file", "backup.redb");
    let keys = "kvdb --store $STORE ls --keys";
    shell.ok("kvdb --store $STORE put saved 1; kvdb --store $STORE backup good.redb; kvdb --store $STORE put newer 1");
    let mistakes = [
        "rm -f backup.redb",
        ": >backup.redb",
        "kvdb --store redb:backup.redb put a 1; kvdb --store redb:backup.redb del a",
        "echo another file >backup.redb",
    ];
    shell.assert_harmless(&mistakes, restore, keys);
    shell.ok("mv good.redb backup.redb");
    shell.ok(restore);
    assert_eq!(shell.ok(keys), "saved\n");
    assert_eq!(shell.ok("kvdb --store redb:before-restoring/app.redb ls --keys"), "newer\nsaved\n");

    shell.ok("rm -r app.redb before-restoring");
    shell.ok(restore);
    assert_eq!(shell.ok(keys), "saved\n", "a lost file is restored too");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_restore_of_etcd_never_replaces_a_data_directory() {
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    let shell = Shell::new("");
    let restore = steps(ETCD, "Restoring a snapshot", "etcdutl");
    shell.copy(&etcd.save_snapshot().unwrap(), "no-keys.db");
    shell.ok("cp no-keys.db backup.db");
    shell.ok(restore);
    let mistakes = ["rm backup.db", ": >backup.db", "cp no-keys.db backup.db"];
    shell.assert_harmless(&mistakes, restore, "cksum restored.etcd/member/*/*");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn consul_is_restored_only_from_a_snapshot_with_keys() {
    let cluster = Consul::start(ConsulSetup::default()).unwrap();
    let spare = Consul::start(ConsulSetup::default()).unwrap();
    let shell = Shell::new(&format!(
        "export STORE='{}' SPARE='{}' CONSUL_HTTP_ADDR={} SPARE_ADDR={}",
        cluster.uri(),
        spare.uri(),
        cluster.member(0).unwrap().endpoint(),
        spare.member(0).unwrap().endpoint()
    ));
    let restore = steps(MOVING, "Consul", "backup.snap");
    let keys = r#"kvdb --store "$STORE" ls --keys"#;
    fs::write(shell.kvdb.path("no-keys.snap"), cluster.snapshot().unwrap()).unwrap();
    shell.ok(r#"kvdb --store "$STORE" put saved 1"#);
    fs::write(shell.kvdb.path("good.snap"), cluster.snapshot().unwrap()).unwrap();
    shell.ok(r#"kvdb --store "$STORE" put newer 1"#);
    shell.assert_harmless(&["rm -f backup.snap", ": >backup.snap", "cp no-keys.snap backup.snap"], restore, keys);
    shell.ok("cp good.snap backup.snap");
    shell.ok(restore);
    assert_eq!(shell.ok(keys), "saved\n");
    shell.ok("test -s before-restoring/consul.snap");
}

/// The server plays the spare one, which has no keys after it has started on a bad backup.
#[test]
#[ignore = "needs: servers; run: gate"]
fn zookeepers_data_is_replaced_only_by_a_backup_with_keys() {
    let spare = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
    let spare_data = spare.member(0).unwrap().zookeeper_data();
    let shell = Shell::new(&format!("SPARE='{}' DATA=data", spare.uri()));
    let restore = steps(MOVING, "ZooKeeper", "version-2");
    let files = "ls -R data";
    shell.ok("mkdir -p backup data/version-2; echo current >data/version-2/log.ff");
    shell.copy(&spare_data, "no-keys");
    let mistakes = ["rm -rf backup/version-2", "mkdir backup/version-2", "cp no-keys/* backup/version-2"];
    shell.assert_harmless(&mistakes, restore, files);

    shell.ok(r#"kvdb --store "$SPARE" put saved 1"#);
    shell.assert_harmless(&mistakes[..2], restore, files);
    shell.copy(&spare_data, "backup");
    shell.ok(restore);
    shell.ok("diff -r backup/version-2 data/version-2; test -s data/before-restoring/version-2/log.ff");

    shell.ok("rm -r data/version-2 data/before-restoring");
    shell.ok(restore);
    shell.ok("diff -r backup/version-2 data/version-2");
}

/// The server first plays the spare one, and then the primary that starts on the restored directory.
#[test]
#[ignore = "needs: servers; run: gate"]
fn a_dump_of_redis_is_replaced_only_by_a_backup_with_keys() {
    let server = Redis::start(RedisSetup::default().without_recovery_delay()).unwrap();
    let member = server.member(0).unwrap();
    let shell = Shell::new(&format!("SPARE='{}' DATA=data", server.uri()));
    let restore = steps(MOVING, "Redis", "backup.rdb");
    let dump = server.redis_dir(0).join("dump.rdb");
    let files = "cksum data/*";
    shell.ok("mkdir data; echo current >data/dump.rdb");
    server.redis(0, &["SAVE"]).unwrap();
    shell.copy(&dump, "no-keys.rdb");
    let mistakes = ["rm -f backup.rdb", ": >backup.rdb", "cp no-keys.rdb backup.rdb"];
    shell.assert_harmless(&mistakes, restore, files);

    shell.ok(r#"kvdb --store "$SPARE" put saved 1"#);
    shell.assert_harmless(&mistakes[..2], restore, files);
    server.redis(0, &["SAVE"]).unwrap();
    shell.copy(&dump, "backup.rdb");
    shell.ok(restore);
    assert_eq!(shell.ok("cat before-restoring/data/dump.rdb"), "current\n");
    member.kill().unwrap();
    fs::copy(shell.kvdb.path("data/dump.rdb"), &dump).unwrap();
    member.restart().unwrap();
    assert_eq!(shell.ok(r#"kvdb --store "$SPARE" ls --keys"#), "saved\n");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_corrupt_store_on_redis_is_deleted_only_for_a_snapshot_with_keys() {
    let server = Redis::start(RedisSetup::default().without_recovery_delay()).unwrap();
    let port = server.member(0).unwrap().port();
    let shell = Shell::new(&format!("STORE='{}' REDIS_URL=redis://127.0.0.1:{port}", server.uri()));
    let recover = steps(REDIS, "Recover from corruption", "UNLINK");
    shell.ok(r#"kvdb --store "$STORE" put current 1"#);
    assert_eq!(server.redis(0, &["DEL", "kvdb:{store}:names"]).unwrap(), "1");
    shell.assert_harmless(&BAD_SNAPSHOTS, recover, "redis-cli -u $REDIS_URL KEYS '*' | sort");
    shell.ok(GOOD_SNAPSHOT);
    shell.ok(recover);
    assert_eq!(shell.ok(r#"kvdb --store "$STORE" ls --keys"#), "saved\n");
}
