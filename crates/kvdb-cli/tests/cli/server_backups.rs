//! Runs the manual's steps for restoring a server's own backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use kvdb_servers::{Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Process, ports};
use kvdb_test_helpers::until_blocking;

use crate::command::{Kvdb, binary};

const BACKUP: &str = include_str!("../../../../docs/backup.md");
const ETCD: &str = include_str!("../../../../docs/stores/etcd.md");

/// Returns the first shell block after `heading` that contains `text`.
fn steps(page: &'static str, heading: &str, text: &str) -> &'static str {
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1;
    let mut blocks = section.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.find(|block| block.contains(text)).unwrap()
}

/// Returns the page's first inline code that starts with `start`.
fn inline(start: &str) -> &'static str {
    BACKUP.split('`').find(|code| code.starts_with(start)).unwrap()
}

/// Replaces the ports that a command of the manual names with free ones.
fn with_ports(command: &str, named: &[&str], free: &[u16]) -> String {
    let words = command.split(' ').map(|word| {
        let mut substitutes = named.iter().zip(free);
        let substituted = substitutes.find_map(|(port, free)| Some(format!("{}{free}", word.strip_suffix(port)?)));
        substituted.unwrap_or_else(|| word.to_owned())
    });
    Vec::from_iter(words).join(" ")
}

fn servers() -> PathBuf {
    let named = std::env::var_os("KVDB_SERVERS_DIR");
    named.map_or(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/servers").into(), PathBuf::from)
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
        let script = format!(
            "kvdb() {{ \"$0\" --timeout 60s \"$@\"; }}
            PATH=$1/etcd/usr/bin:$1/consul/usr/bin:$PATH
            {}
            {script}",
            self.variables
        );
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).arg(binary()).arg(servers());
        shell.current_dir(self.kvdb.path("")).stdin(Stdio::null()).output().unwrap()
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let output = self.run(&format!("set -e\n{script}"));
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Checks that `steps` fail, and that an error is the last thing they print.
    #[track_caller]
    fn assert_refused(&self, steps: &str) {
        let output = self.run(steps);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{steps}: {output:?}");
        assert!(errors.lines().last().is_some_and(|line| line.starts_with("Error: ")), "{steps}: {output:?}");
    }

    /// Checks that `steps` fail after each script of `mistakes`, and that the output of `state` stays the same.
    #[track_caller]
    fn assert_harmless(&self, mistakes: &[&str], steps: &str, state: &str) {
        let before = self.ok(state);
        assert_ne!(before, "");
        for mistake in mistakes {
            self.ok(mistake);
            self.assert_refused(steps);
            assert_eq!(self.ok(state), before, "after `{mistake}`");
        }
    }

    fn copy(&self, from: &Path, to: &str) {
        self.ok(&format!("cp -R '{}' {to}", from.display()));
    }
}

/// Follows the manual's way through a spare server. `transfer` backs up the live server, and loads the backup into the spare one.
fn restore_through_a_spare_server(live: &str, spare: &str, transfer: impl FnOnce()) {
    let snapshot = inline(r#"kvdb --store "$SPARE" snapshot"#);
    let shell = Shell::new(&format!("STORE='{live}domain=app' SPARE='{spare}domain=app' OTHER='{live}domain=other'"));
    shell.ok(r#"kvdb --store "$STORE" put saved 1; kvdb --store "$STORE" put leased 1 --ttl 1h"#);
    shell.ok(r#"kvdb --store "$OTHER" put other old"#);
    transfer();
    shell.ok(r#"kvdb --store "$STORE" put newer 1; kvdb --store "$OTHER" put other new"#);
    assert_eq!(shell.ok(inline(r#"kvdb --store "$SPARE" ls"#)).lines().last(), Some("saved"));
    shell.ok(snapshot);
    shell.ok(steps(BACKUP, "Restore a backup", "--yes"));
    assert_eq!(shell.ok(r#"kvdb --store "$STORE" ls --keys"#), "leased\nsaved\n");
    assert_eq!(shell.ok(r#"kvdb --store "$OTHER" get other"#), "new");
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_dump_that_drops_every_database_restores_only_the_apps_keys() {
    let live = Postgres::start(PostgresSetup::default()).unwrap();
    let spare = Postgres::start(PostgresSetup::default()).unwrap();
    let uri = |server: &Postgres| format!("postgres://{}@{}/shop?", Postgres::OWNER.0, server.endpoints()[0]);
    let add_orders = || ["shop", "unrelated"].map(|name| live.psql(0, name, "INSERT INTO orders VALUES (1)").unwrap());
    live.postgres_script(
        "for name in shop unrelated; do createdb $name; psql $name -c 'CREATE TABLE orders (id int)'; done",
    )
    .unwrap();
    restore_through_a_spare_server(&uri(&live), &uri(&spare), || {
        add_orders();
        let port = spare.member(0).unwrap().port();
        live.postgres_script(&format!("pg_dumpall --clean >backup.sql; psql --port={port} --file=backup.sql")).unwrap();
        add_orders();
    });
    for database in ["shop", "unrelated"] {
        assert_eq!(live.psql(0, database, "SELECT count(*) FROM orders").unwrap(), "2", "{database}");
    }
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_snapshot_of_etcd_restores_only_the_apps_keys() {
    let live = Etcd::start(EtcdSetup::default()).unwrap();
    let ports = ports::free(2).unwrap();
    let shell = Shell::new("");
    let spare_uri = format!("etcd://127.0.0.1:{}?", ports[0]);
    let mut spare = None;
    restore_through_a_spare_server(&format!("{}?", live.uri()), &spare_uri, || {
        shell.copy(&live.save_snapshot().unwrap(), "backup.db");
        shell.ok(inline("etcdutl snapshot restore"));
        let data = shell.kvdb.path("spare.etcd");
        let start = with_ports(inline("etcd --data-dir"), &["12379", "12380"], &ports);
        let arguments = start.split(' ').skip(1).map(|word| word.replace("spare.etcd", data.to_str().unwrap()));
        let etcd = servers().join("etcd/usr/bin/etcd");
        spare = Some(Process::spawn(&etcd, arguments, &shell.kvdb.path("spare.log")).unwrap());
        let read = format!("kvdb --store '{spare_uri}' ls");
        until_blocking("the spare server has a leader", || shell.run(&read).status.success());
    });
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_snapshot_of_consul_is_loaded_only_into_the_spare_agent() {
    let live = Consul::start(ConsulSetup::default()).unwrap();
    let ports = ports::free(3).unwrap();
    let with_free_ports = |command| with_ports(command, &["18500", "18300", "18301"], &ports);
    let shell = Shell::new(&format!("export CONSUL_HTTP_ADDR={}", live.member(0).unwrap().endpoint()));
    let spare_uri = format!("consul://127.0.0.1:{}?", ports[0]);
    let mut spare = None;
    restore_through_a_spare_server(&format!("{}?", live.uri()), &spare_uri, || {
        shell.ok("consul snapshot save backup.snap; consul kv put unrelated new");
        let load = with_free_ports(inline("consul snapshot restore"));
        let early = shell.run(&load);
        assert!(!early.status.success(), "the backup was loaded although no spare agent runs: {early:?}");

        let mut start = with_free_ports(inline("consul agent"));
        if shell.ok("consul agent -help 2>&1 || true").contains("-grpc-tls-port") {
            start = format!("{start} {}", inline("-grpc-tls-port"));
        }
        let consul = servers().join("consul/usr/bin/consul");
        spare = Some(Process::spawn(&consul, start.split(' ').skip(1), &shell.kvdb.path("spare.log")).unwrap());
        let read = format!("kvdb --store '{spare_uri}' ls");
        until_blocking("the spare agent has a leader", || shell.run(&read).status.success());
        shell.ok(&load);
    });
    assert_eq!(shell.ok("consul kv get unrelated"), "new\n");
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

    // The member starts on its new directory.
    let kvdb = format!("kvdb --store '{}'", etcd.uri());
    shell.ok(&format!("rm -r restored.etcd; {kvdb} put saved 1"));
    let snapshot = etcd.save_snapshot().unwrap();
    shell.copy(&snapshot, "backup.db");
    shell.ok(&format!("{kvdb} put newer 1"));
    shell.ok(restore);
    let member = etcd.member(0).unwrap();
    let data = snapshot.with_file_name(member.name());
    member.kill().unwrap();
    fs::remove_dir_all(&data).unwrap();
    shell.ok(&format!("cp -R restored.etcd '{}'", data.display()));
    member.restart().unwrap();
    assert_eq!(shell.ok(&format!("{kvdb} ls --keys")), "saved\n");
}
