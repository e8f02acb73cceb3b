//! Tests that a slip on the command line gives the result that was meant, or an error that changes nothing.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use kvdb_servers::{Etcd, EtcdSetup};

use crate::command::{Kvdb, binary, finish};

#[test]
fn a_lock_needs_a_store_that_others_can_find() {
    let kvdb = Kvdb::new();
    for command in ["lock", "elect"] {
        assert!(kvdb.fails(2, &[command, "job", "--", "touch", "ran"]).contains("--store"));
        kvdb.fails(2, &["--store", "redb:", command, "job", "--", "touch", "ran"]);
    }
    assert_eq!(fs::read_dir(kvdb.path("")).unwrap().count(), 0);
    kvdb.ok(&["--store", "redb:named.redb", "lock", "job", "--", "true"]);
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["lock", "job", "--", "true"]);
}

#[test]
fn an_empty_variable_selects_no_store_and_no_domain() {
    let kvdb = Kvdb::new();
    let with_empty_url = |arguments: &[&str]| finish(kvdb.command(arguments).env("KVDB_URL", "").spawn().unwrap());
    let ran = with_empty_url(&["put", "a", "1"]);
    assert!(ran.code == 2 && ran.err.contains("KVDB_URL is empty"), "{ran:?}");
    assert!(kvdb.fails(2, &["--domain", "", "put", "a", "1"]).contains("--domain is empty"));
    assert!(!kvdb.path("kvdb.redb").exists());
    for arguments in [&["--store", "redb:a.redb", "put", "a", "1"][..], &["diff", "mem:", "mem:"], &["version"]] {
        assert_eq!(with_empty_url(arguments).code, 0, "{arguments:?}");
    }
}

#[test]
fn a_child_gets_a_domain_that_needs_encoding() {
    let kvdb = Kvdb::new();
    let store = ["--store", "redb:a #1.redb%20", "--domain", "a, b; #$'"];
    let command = binary();
    let ran = kvdb.run(&[&store[..], &["lock", "job", "--", command.to_str().unwrap(), "put", "a", "1"]].concat());
    assert_eq!(ran.code, 0, "{ran:?}");
    assert_eq!(kvdb.run(&[&store[..], &["get", "a"]].concat()).out, "1");
}

#[test]
fn whole_store_is_refused_beside_a_key() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    assert!(kvdb.fails(2, &["del", "a", "--whole-store"]).contains("--whole-store"));
    assert_eq!(kvdb.ok(&["get", "a"]), "1");
}

#[test]
fn a_domain_compacts_the_history_of_the_others_only_on_request() {
    let kvdb = Kvdb::new();
    for value in ["old", "new"] {
        kvdb.ok(&["--domain", "theirs", "put", "a", value]);
    }
    assert!(kvdb.fails(2, &["--domain", "ours", "compact"]).contains("--whole-store"));
    assert!(kvdb.ok(&["--domain", "theirs", "history", "a"]).contains("old"));
    kvdb.ok(&["--domain", "ours", "compact", "--whole-store"]);
    assert!(!kvdb.run(&["--domain", "theirs", "history", "a"]).out.contains("old"));
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn a_server_without_a_domain_is_erased_only_on_request() {
    let kvdb = Kvdb::new();
    let server = Etcd::start(EtcdSetup::default()).unwrap();
    let unset = format!("{}/", server.uri());
    kvdb.ok(&["--store", &unset, "put", "theirs/a", "1"]);
    kvdb.ok(&["put", "b", "1"]);
    assert!(kvdb.fails(2, &["--store", &unset, "del", "--all", "--yes"]).contains("--whole-store"));
    assert!(kvdb.fails(2, &["mirror", "redb:kvdb.redb", &unset, "--once", "--delete"]).contains("--whole-store"));
    for line in [r#"del "\x00" "\xff""#, "del / --from-key", "del 0 z", r#"del "\x00" --from-key"#] {
        let ran = kvdb.run_with(&["--store", &unset, "txn"], format!("\n{line}").as_bytes());
        assert!(ran.err.contains("--whole-store"), "{line}: {ran:?}");
    }
    kvdb.ok(&["--store", &format!("{unset}ours"), "del", "--all", "--yes"]);
    assert_eq!(kvdb.ok(&["--store", &unset, "ls"]), "theirs/a\t1\n");
    kvdb.ok(&["mirror", "redb:kvdb.redb", &unset, "--once", "--delete", "--whole-store"]);
    assert_eq!(kvdb.ok(&["--store", &unset, "del", "--all", "--yes", "--whole-store"]), "deleted 1 key\n");
}

#[test]
fn an_export_has_the_format_of_its_extension() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "HOST", "h1"]);
    for (name, start) in [
        ("app.env", &b"HOST='h1'\n"[..]),
        ("app.YML", b"HOST: \"h1\"\n"),
        ("app.toml", b"HOST = \"h1\"\n"),
        ("app.properties", b"HOST=h1\n"),
        ("app.json", b"{\""),
        ("app.bak", b"{\""),
        ("app.env.gz", b"\x1f\x8b"),
    ] {
        kvdb.ok(&["export", name]);
        let content = fs::read(kvdb.path(name)).unwrap();
        assert!(content.starts_with(start), "{name}: {}", content.escape_ascii());
        kvdb.ok(&["--store", "redb:copy.redb", "--domain", name, "import", name]);
        assert_eq!(kvdb.ok(&["--store", "redb:copy.redb", "--domain", name, "ls"]), "HOST\th1\n");
    }
    kvdb.ok(&["export", "dump.env", "--format", "kvdb"]);
    for dump in ["app.json", "dump.env"] {
        kvdb.ok(&["diff", dump, "redb:kvdb.redb"]);
    }
}

#[test]
fn a_key_keeps_its_name_in_the_directory_that_it_is_moved_to() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a/x", "1"]);
    kvdb.ok(&["cp", "a/x", "b/"]);
    kvdb.ok(&["mv", "a/x", "c/"]);
    assert_eq!(kvdb.ok(&["ls"]), "b/x\t1\nc/x\t1\n");
    kvdb.fails(4, &["mv", "b/x", "c/"]);
    kvdb.ok(&["put", "d/", "2"]);
    kvdb.ok(&["mv", "d/", "e/"]);
    assert_eq!(kvdb.ok(&["get", "e/"]), "2");
}

#[test]
fn an_env_file_with_an_ambiguous_comment_is_refused() {
    let kvdb = Kvdb::new();
    for value in
        [r#"--title="Room #4""#, r#"--x="a'b" --y='c #d'"#, r#"it's "a #b""#, r"a\ #b", "`a #b`c", r##""a"#b"##]
    {
        fs::write(kvdb.path("app.env"), format!("A=1\nARGS={value}\n")).unwrap();
        assert!(kvdb.fails(1, &["import", "app.env"]).contains("line 2"), "{value}");
    }
    fs::write(kvdb.path("app.env"), "A=--x=\"a\" # the \"x\"\nB=it's # fine\nC='--title=\"Room #4\"' # ok\n").unwrap();
    kvdb.ok(&["import", "app.env"]);
    assert_eq!(kvdb.ok(&["get", "A"]), "--x=\"a\"");
    assert_eq!(kvdb.ok(&["get", "B"]), "it's");
    assert_eq!(kvdb.ok(&["get", "C"]), "--title=\"Room #4\"");
}

#[test]
fn a_watch_continues_after_a_gap_only_on_request() {
    let kvdb = Kvdb::new();
    for value in ["1", "2", "3"] {
        kvdb.ok(&["put", "a", value]);
    }
    kvdb.ok(&["compact"]);
    let error = kvdb.fails(1, &["watch", "a", "--after", "1"]);
    assert!(error.contains("--on-gap resync") && !error.contains("on_gap"), "{error}");
    let mut watch = kvdb.start(&["watch", "a", "--after", "1", "--on-gap", "resync"]);
    assert!(watch.line().ends_with("\t3"));
    assert!(watch.line().starts_with("resynced"));
    kvdb.ok(&["put", "a", "4"]);
    assert!(watch.line().ends_with("\t4"));
}

#[test]
fn a_transaction_with_an_endless_line_of_words_is_refused_at_its_start() {
    // The quote is reached only by a parser that has buffered every word.
    let ran = Kvdb::new().run_with(&["txn"], format!("\nput {}\"", "a ".repeat(100_000)).as_bytes());
    assert!(ran.code == 2 && ran.err.contains("line 2: expected at most"), "{ran:?}");
}

#[test]
fn directories_that_link_to_each_other_are_refused() {
    let kvdb = Kvdb::new();
    for from in 0..7 {
        fs::create_dir_all(kvdb.path(&format!("all/{from}"))).unwrap();
        for to in (0..7).filter(|to| *to != from) {
            symlink(format!("../{to}"), kvdb.path(&format!("all/{from}/to{to}"))).unwrap();
        }
    }
    fs::write(kvdb.path("all/0/key"), "1").unwrap();
    assert!(kvdb.fails(1, &["import", "all", "--skip-bad"]).contains("--exclude"));
    kvdb.ok(&["import", "all", "--exclude", "to*"]);

    fs::create_dir_all(kvdb.path("hosts/common")).unwrap();
    fs::create_dir(kvdb.path("hosts/common/v1")).unwrap();
    fs::write(kvdb.path("hosts/common/v1/key"), "1").unwrap();
    symlink("v1", kvdb.path("hosts/common/current")).unwrap();
    for host in 0..200 {
        symlink("common", kvdb.path(&format!("hosts/{host}"))).unwrap();
    }
    assert_eq!(kvdb.ok(&["import", "hosts", "--under", "hosts"]), "imported 402 keys\n");
}

#[test]
fn a_link_that_loops_counts_once_for_each_path_to_it() {
    let kvdb = Kvdb::new();
    fs::create_dir_all(kvdb.path("hosts/common")).unwrap();
    fs::write(kvdb.path("hosts/common/key"), "1").unwrap();
    symlink(".", kvdb.path("hosts/common/self")).unwrap();
    for host in 1..100 {
        symlink("common", kvdb.path(&format!("hosts/{host}"))).unwrap();
    }
    assert_eq!(kvdb.run(&["import", "hosts", "--skip-bad"]).out, "imported 100 keys, skipped 100\n");
}

#[test]
fn an_import_stops_where_a_path_has_too_many_links() {
    let kvdb = Kvdb::new();
    for level in 0..50 {
        fs::create_dir(kvdb.path(&format!("level{level}"))).unwrap();
        for name in if level < 42 { &["a"][..] } else { &["a", "b"] } {
            symlink(format!("../level{}", level + 1), kvdb.path(&format!("level{level}/{name}"))).unwrap();
        }
    }
    fs::write(kvdb.path("level0/key"), "1").unwrap();
    fs::write(kvdb.path("level50"), "1").unwrap();
    assert_eq!(kvdb.run(&["import", "level0", "--follow-links", "--skip-bad"]).out, "imported 1 key, skipped 1\n");
}

#[test]
fn a_deep_tree_is_imported_with_few_descriptors() {
    let kvdb = Kvdb::new();
    let deepest = kvdb.path(&"d/".repeat(130));
    fs::create_dir_all(&deepest).unwrap();
    fs::write(deepest.join("key"), "1").unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"ulimit -n 100 && exec "$0" --store redb:deep.redb import d"#]).arg(binary());
    let ran = shell.current_dir(kvdb.path("")).output().unwrap();
    assert_eq!(ran.stdout, b"imported 1 key\n", "{ran:?}");
}

#[test]
fn an_import_shortens_a_huge_key_that_it_refuses() {
    let kvdb = Kvdb::new();
    fs::write(kvdb.path("app.env"), format!("{}=1\n", "K".repeat(1 << 20))).unwrap();
    for arguments in [&["import", "app.env"][..], &["import", "app.env", "--json"]] {
        let error = kvdb.fails(1, arguments);
        assert!(error.len() < 1000 && error.contains("1048576 bytes"), "{}", error.len());
    }
}
