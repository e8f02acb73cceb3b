//! Tests that usage errors, such as typos and other tools' commands, suggest a correction and never print a password.

use crate::command::Kvdb;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[test]
fn a_command_of_another_tool_suggests_ours() {
    let kvdb = Kvdb::new();
    for (line, ours) in [
        ("set a 1", "'put'"),
        ("--store mem: SET a 1", "'put'"),
        ("GET a", "'get'"),
        ("rm a", "'del'"),
        ("cat a", "'get'"),
        ("keys", "'ls'"),
        ("unlock a", "'locks break'"),
        ("leader a", "'elect'"),
        ("deleteall a", "'del --tree'"),
        ("users rm a", "'remove'"),
        ("copy a b", "'cp'"),
        ("del -r a", "'--tree'"),
        ("cp --recursive a b", "'--tree'"),
        ("get --tree a", "kvdb ls"),
        ("get a --prefix", "kvdb ls"),
    ] {
        let err = kvdb.fails(2, &words(line));
        assert!(err.contains(ours), "{line}: {err}");
    }
}

#[test]
fn a_habit_from_etcdctl_suggests_only_our_equivalent() {
    let kvdb = Kvdb::new();
    for (line, ours) in [
        ("--endpoints 127.0.0.1:1 get a", "'--store'"),
        ("--endpoints=127.0.0.1:1 lease list", "'--store'"),
        ("lease list --endpoints=127.0.0.1:1", "'--store'"),
        ("--command-timeout=3s get a", "'--timeout'"),
        ("get a --write-out=json", "'--json'"),
        ("get a -w json", "'--json'"),
        ("lock a -w 5", "'--wait'"),
        ("get a --rev 3", "'--at'"),
        ("--user root get a", "username"),
        ("get a --cacert=ca.pem", "ca_file"),
        ("defrag", "'cluster defragment'"),
        ("make-mirror a", "'mirror'"),
        ("lease timetolive 1", "'info'"),
    ] {
        let err = kvdb.fails(2, &words(&format!("--store mem: {line}")));
        assert!(err.contains(ours) && !err.contains("--domain"), "{line}: {err}");
    }
}

#[test]
fn transposed_letters_suggest_one_name() {
    let kvdb = Kvdb::new();
    for (line, ours) in [
        ("gte a", "'get'"),
        ("ptu a 1", "'put'"),
        ("sl", "'ls'"),
        ("lokc a", "'lock'"),
        ("users dad a", "'add'"),
        ("put a 1 --tlt 5", "'--ttl'"),
    ] {
        let err = kvdb.fails(2, &words(&format!("--store mem: {line}")));
        assert!(err.contains(&format!("exists: {ours}\n")), "{line}: {err}");
    }
}

#[test]
fn a_hint_is_left_out_where_it_would_mislead() {
    let kvdb = Kvdb::new();
    for (line, hint) in [
        ("ls --key", "credentials"),
        ("users add ann --password x", "credentials"),
        ("get a -- --json", "similar"),
        ("--domain x?password=a tup", "tup"),
    ] {
        let err = kvdb.fails(2, &words(&format!("--store mem: {line}")));
        assert!(!err.contains(hint), "{line}: {err}");
    }
}

#[test]
fn a_store_without_a_scheme_gets_one() {
    let kvdb = Kvdb::new();
    for (store, cure) in [
        ("localhost:2379", "etcd://localhost:2379"),
        ("127.0.0.1:2181,127.0.0.1:2182", "zk://"),
        ("http://localhost:2379", "etcd://localhost:2379"),
        ("https://localhost:8501", "consul+https://localhost:8501"),
        ("localhost:1", "etcd://localhost:1"),
        ("localhost", "etcd://"),
        ("data/my.redb", "redb:"),
        ("\"mem:\"", "quotes"),
    ] {
        let err = kvdb.fails(2, &["--store", store, "ls"]);
        assert!(err.contains(cure), "{store}: {err}");
    }
}

#[test]
fn a_comment_or_a_quote_behind_a_file_gets_one_note() {
    let kvdb = Kvdb::new();
    for store in ["redb:a # live", "redb:a\t; live", "redb:a\""] {
        let ran = kvdb.run(&["--store", store, "put", "a", "1"]);
        assert_eq!((ran.code, ran.err.matches("comment").count()), (0, 1), "{ran:?}");
    }
    assert!(kvdb.run(&["--store", "redb:a # b", "--json", "get", "a"]).error()["hint"].is_string());
    for store in ["mem://h/app%20%23%20live", "redb:my store.redb", "mem:1 \n"] {
        kvdb.ok(&["--store", store, "put", "a", "1"]);
    }
}

/// Each URI is refused before a store is opened.
#[test]
fn no_usage_error_shows_a_password() {
    let kvdb = Kvdb::new();
    for line in [
        "--store postgres:/app:canary@127.0.0.1:1/db ls",
        "--store mem://app:canaryhost:1 ls",
        "--store app:canaryhost:2379 ls",
        "--store 127.0.0.1:1:canary ls",
        "--store app:12345/canary ls",
        "--store http://app:canaryhost:2379 ls",
        "--store mem://h?timeout=3s?password=canary ls",
        "--store mem://app:my canary word@h ls",
        "--store mem://h?password= canary ls",
        "mem://app:canary@h ls",
        "ls a mem://app:canary@h",
        "--endpoints=mem://app:canary@h ls",
        "--user=app:canary ls",
        "ls --stor=mem://app:canary@h",
        "ls --store:mem://app:canary@h",
        "ls --json=mem://app:canary@h",
        "ls --json --timeout mem:?password=canary",
        "diff mem:/app:canary@h mem:",
        "mirror mem: mem:/app:canary@h",
    ] {
        let err = kvdb.fails(2, &words(line));
        assert!(!err.contains("canary"), "{line}: {err}");
    }
    for arguments in [["ls"], ["status"], ["version"], ["--help"]] {
        let output = kvdb.command(&arguments).env("KVDB_URL", "mem:/app:canary@h").output().unwrap();
        assert!(!String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).contains("canary"));
    }
    assert!(kvdb.fails(2, &["ls", "--password"]).contains("'--password'"));
}

#[test]
fn a_directory_in_place_of_a_key_names_the_way() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "config/a", "1"]);
    for (line, code, way) in [
        ("del config", 3, "--tree"),
        ("del config/ --dry-run", 3, "--tree"),
        ("cp config b", 3, "--tree"),
        ("mv config b", 3, "--tree"),
        ("history config", 0, "`kvdb ls config`"),
    ] {
        let err = kvdb.fails(code, &words(line));
        assert!(err.contains(way) && !err.contains("check the key"), "{line}: {err}");
    }
    assert!(!kvdb.fails(3, &["del", "other"]).contains("--tree"));
}

#[test]
fn the_short_help_ends_after_the_options() {
    let kvdb = Kvdb::new();
    for command in ["", "get ", "lock ", "queue work "] {
        let short = kvdb.ok(&words(&format!("{command}-h")));
        let long = kvdb.ok(&words(&format!("{command}--help")));
        assert!(short.contains("--store") && !short.contains("Example"), "{short}");
        assert!(long.contains("Example") || command == "queue work ", "{long}");
    }
}

#[test]
fn ls_and_list_are_interchangeable() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "web/a", "1"]);
    for command in ["VERB web", "group VERB web", "lease VERB", "queue VERB mail", "users VERB"] {
        let [ls, list] = ["ls", "list"].map(|verb| kvdb.run(&Vec::from_iter(command.replace("VERB", verb).split(' '))));
        assert!(ls.code != 2 && ls.code == list.code && ls.out == list.out, "{ls:?} {list:?}");
    }
    assert_eq!(kvdb.run(&["locks", "ls"]).err, "kvdb: no lock is named `ls`; `kvdb locks` lists all\n");
}

#[test]
fn errors_give_advice_for_the_cli() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    assert!(kvdb.fails(4, &["put", "a", "2", "--create"]).contains("without --create"));
    assert!(kvdb.fails(3, &["put", "b", "2", "--update"]).contains("a plain `kvdb put`"));
    assert!(!kvdb.fails(3, &["mv", "b", "c"]).contains("copy"));
    assert!(kvdb.run_with(&["txn"], b"put a 1").err.ends_with("`kvdb txn --help`\n"));
    for name in ["saved", "saved.json"] {
        kvdb.ok(&["backup", name]);
        assert!(kvdb.fails(1, &["import", name]).contains("--store redb:FILE snapshot"));
    }
}

#[test]
#[ignore = "needs: zookeeper; run: gate"]
fn a_store_without_ttls_suggests_temp() {
    let server = kvdb_servers::ZooKeeper::start(kvdb_servers::ZooKeeperSetup::default()).unwrap();
    let err = Kvdb::new().fails(1, &["--store", &server.uri(), "put", "a", "1", "--ttl", "10s"]);
    assert!(err.contains("`kvdb temp`") && !err.contains("kv.put"), "{err}");
}
