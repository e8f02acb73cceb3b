//! Tests the safeguards against accidentally creating a store, or overwriting or deleting keys.

use serde_json::json;

use crate::command::Kvdb;

#[test]
fn a_command_that_reads_or_deletes_does_not_create_a_store() {
    let kvdb = Kvdb::new();
    for arguments in [
        ["get", "a"].as_slice(),
        &["ls"],
        &["tree"],
        &["--store", "redb:kvdb.redb?create=false", "watch", "--tree"],
        &["wait", "a"],
        &["elect", "leader"],
        &["group", "list", "workers"],
        &["group", "watch", "workers"],
        &["lease", "info", "00000000000000ff"],
        &["snapshot"],
        &["export", "dump"],
        &["del", "a"],
        &["del", "--all", "--yes"],
        &["compact"],
    ] {
        let err = kvdb.fails(2, arguments);
        for word in ["kvdb.redb", "--store", "kvdb put"] {
            assert!(err.contains(word), "kvdb {arguments:?} does not name {word}: {err}");
        }
    }
    let ran = kvdb.run(&["--json", "--store", "redb:typo.redb", "get", "a"]);
    assert_eq!((ran.code, &ran.error()["kind"]), (2, &json!("StoreNotFound")), "{ran:?}");
    for command in ["mirror", "diff"] {
        assert!(kvdb.fails(2, &[command, "redb:typo.redb", "redb:other.redb"]).contains("typo.redb"));
    }
    assert_eq!(std::fs::read_dir(kvdb.path(".")).unwrap().count(), 0, "a store was created");
    // The option creates it.
    assert_eq!(kvdb.ok(&["--store", "redb:new.redb?create=true", "ls"]), "");
}

#[test]
fn many_keys_are_deleted_only_after_a_confirmation() {
    let kvdb = Kvdb::new();
    for key in ["a/x", "a/y", "b"] {
        kvdb.ok(&["put", key, "1"]);
    }
    let tree = ["del", "--tree", "a"];
    let err = kvdb.fails(1, &tree);
    assert!(err.contains("delete 2 keys below `a/` on redb kvdb.redb") && err.contains("--yes"), "{err}");
    let err = kvdb.fails(1, &["--domain", "a", "del", "--all"]);
    assert!(err.contains("delete 2 keys in the domain `a` on redb kvdb.redb"), "{err}");
    for reply in ["n\n", "\n"] {
        let (ran, shown) = kvdb.run_at_terminal(&tree, reply);
        assert!(shown.contains("This will delete 2 keys below `a/` on redb kvdb.redb. Continue? [y/N]"), "{shown}");
        assert_eq!((ran.code, ran.out.as_str()), (1, ""), "{shown}");
    }
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "a/x\na/y\nb\n");
    let (ran, shown) = kvdb.run_at_terminal(&tree, "y\n");
    assert_eq!((ran.code, ran.out.as_str()), (0, "deleted 2 keys\n"), "{shown}");
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "b\n");
    // No question if there are no keys.
    assert_eq!(kvdb.ok(&tree), "deleted 0 keys\n");
    assert_eq!(kvdb.ok(&["del", "--all", "--yes"]), "deleted 1 key\n");
}

#[test]
fn a_dry_run_of_del_prints_the_keys_and_keeps_them() {
    let kvdb = Kvdb::new();
    for key in ["a", "a/x", "b"] {
        kvdb.ok(&["put", key, "1"]);
    }
    let end = "; this was a dry run\n";
    assert_eq!(kvdb.ok(&["del", "a", "--dry-run"]), format!("delete\ta\nwould delete 1 key{end}"));
    assert_eq!(kvdb.ok(&["del", "--tree", "a", "--dry-run"]), format!("delete\ta/x\nwould delete 1 key{end}"));
    assert_eq!(kvdb.ok(&["del", "--tree", "c", "--dry-run"]), format!("would change nothing{end}"));
    let json = kvdb.ok(&["del", "--all", "--dry-run", "--json"]);
    let lines: Vec<serde_json::Value> = json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[0], json!({ "would": "delete", "key": "a" }));
    assert_eq!(lines[3], json!({ "would_create": 0, "would_overwrite": 0, "would_delete": 3 }));
    kvdb.fails(3, &["del", "c", "--dry-run"]);
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "a\na/x\nb\n");
}

#[test]
fn an_import_overwrites_other_values_only_with_force() {
    let kvdb = Kvdb::new();
    let dump = br#"[{"Key":"a","Value":"MQ=="},{"Key":"b","Value":"MQ=="},{"Key":"c","Value":"MQ=="}]"#;
    std::fs::write(kvdb.path("dump"), dump).unwrap();
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["put", "b", "newer"]);
    let refused = kvdb.run(&["--json", "import", "dump"]);
    assert_eq!((refused.code, &refused.error()["kind"]), (1, &json!("KeysExist")), "{refused:?}");
    assert!(refused.err.contains("1 key") && refused.err.contains("`b`") && refused.err.contains("--force"));
    assert_eq!(
        kvdb.ok(&["import", "dump", "--dry-run"]),
        "overwrite\tb\ncreate\tc\nwould create 1 key, overwrite 1 key; this was a dry run\n"
    );
    assert_eq!(kvdb.ok(&["ls"]), "a\t1\nb\tnewer\n");
    assert_eq!(kvdb.ok(&["import", "dump", "--force"]), "imported 2 keys, 1 key had the value already\n");
    // Keys that have the value already are not overwritten.
    let before = kvdb.run(&["--json", "get", "a"]).json();
    assert_eq!(kvdb.ok(&["import", "dump"]), "imported 0 keys, 3 keys had the value already\n");
    assert_eq!(
        kvdb.run(&["--json", "get", "a"]).json()["modified_revision"],
        before["modified_revision"],
        "an unchanged key was written again"
    );
    assert_eq!(kvdb.ok(&["ls"]), "a\t1\nb\t1\nc\t1\n");
}
