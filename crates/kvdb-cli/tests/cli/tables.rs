//! Tests that tables fit the terminal.

use kvdb_servers::{Etcd, EtcdSetup};

use crate::command::{Kvdb, Screen};

const POD: &str = "checkout-api-7d9f8b6c5d-x2k4q:1-0123456789abcdef";

fn assert_fits(kvdb: &Kvdb, arguments: &[&str], uncut: &str) {
    for columns in [60, 80, 100, 200] {
        let shown = Screen::start(kvdb.command(arguments), columns).end().out;
        // Notes are not wrapped, and a temporary path can have any length.
        let mut lines = shown.lines().filter(|line| !line.starts_with("kvdb: ") && !line.contains("redb:"));
        assert!(lines.all(|line| line.chars().count() <= columns.into()), "{columns}:\n{shown}");
        assert!(shown.contains(uncut), "{columns}:\n{shown}");
    }
}

#[test]
fn tables_fit_without_cutting_a_name() {
    let kvdb = Kvdb::new();
    let job = kvdb.ok(&["queue", "put", POD, "a job"]);
    let mut holder = kvdb.start(&["lock", "deploy", "--id", POD, "--", "sh", "-c", "echo; exec sleep 600"]);
    holder.line();
    assert_fits(&kvdb, &["locks"], POD);
    assert_fits(&kvdb, &["queue", "stats"], POD);
    assert_fits(&kvdb, &["queue", "ls", POD], job.split_whitespace().last().unwrap());
    assert_fits(&kvdb, &["backends"], "LINEARIZABLE_READS");
    assert_fits(&kvdb, &["--store", "mem:", "demo"], "promises held");
}

#[test]
#[ignore = "needs: etcd; run: gate"]
fn tables_of_members_fit() {
    let etcd = Etcd::start(EtcdSetup::default()).unwrap();
    for command in [&["status", "--within", "30s"][..], &["cluster", "members"]] {
        assert_fits(&Kvdb::new(), &[&["--store", &etcd.uri()], command].concat(), &etcd.endpoints()[0]);
    }
}

#[test]
fn markdown_and_terminals_without_a_width_get_the_piped_output() {
    let kvdb = Kvdb::new();
    for (arguments, columns) in [(&["backends"][..], 0), (&["backends", "--markdown"], 60)] {
        assert_eq!(Screen::start(kvdb.command(arguments), columns).end().out, kvdb.ok(arguments));
    }
}

#[test]
fn no_color_is_read() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", "redb:a.redb", "put", "k", "v"]);
    for (value, colored) in [("", true), ("1", false)] {
        let mut command = kvdb.command(&["--store", "redb:a.redb", "ls"]);
        command.env("NO_COLOR", value);
        assert_eq!(Kvdb::run_at(command, "", true).1.contains('\x1b'), colored);
    }
}
