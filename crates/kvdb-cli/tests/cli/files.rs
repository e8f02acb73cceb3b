//! Tests `kvdb snapshot`, `export` and `import` with directory trees and JSON.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use kvdb::prelude::*;
use serde_json::json;

use crate::command::Kvdb;

/// A directory with over a thousand files and links that most machines have.
const ZONEINFO: &str = "/usr/share/zoneinfo";

/// A copy of it without links that lead out; if it is not installed, a similar directory.
fn real_tree(kvdb: &Kvdb) -> PathBuf {
    let root = kvdb.path("made");
    if Path::new(ZONEINFO).join("Europe/Berlin").exists() {
        eprintln!("the tree is {ZONEINFO}");
        // On macOS it is a link, which `cp -a` would copy as a link.
        let directory = std::fs::canonicalize(ZONEINFO).unwrap();
        assert!(Command::new("cp").arg("-a").args([&directory, &root]).status().unwrap().success());
        let _ = std::fs::remove_file(root.join("localtime"));
        return root;
    }
    eprintln!("{ZONEINFO} is not installed: the tree is made");
    for number in 0..1_200_u32 {
        let directory = root.join(format!("d{}/e {}", number % 7, number % 31));
        std::fs::create_dir_all(&directory).unwrap();
        let bytes: Vec<u8> = (0..number * 7).map(|byte| byte.to_le_bytes()[0]).collect();
        std::fs::write(directory.join(format!("Ü+{number}")), bytes).unwrap();
        symlink(format!("Ü+{number}"), directory.join(format!("link-{number}"))).unwrap();
    }
    symlink("d1", root.join("linked")).unwrap();
    root
}

fn same_trees(one: &Path, other: &Path) {
    let diff = Command::new("diff").arg("-r").args([one, other]).output().unwrap();
    assert!(diff.status.success() && diff.stdout.is_empty(), "{diff:?}");
}

fn values(pairs: Vec<KvPair>) -> BTreeMap<String, Bytes> {
    pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}

#[test]
fn a_directory_is_imported_and_exported_without_changes() {
    let kvdb = Kvdb::new();
    let tree = real_tree(&kvdb);
    let path = tree.to_str().unwrap();
    let store = ["--store", "redb:z.redb"];
    let imported = kvdb.run(&[&store, ["--json", "import"].as_slice(), &[path]].concat()).json();
    assert!(imported["imported"].as_u64().unwrap() > 1_000 && imported["skipped"] == 0, "{imported}");
    std::fs::create_dir(kvdb.path("out")).unwrap();
    let exported = kvdb.run(&[&store, ["--json", "export", "out"].as_slice()].concat()).json();
    assert_eq!((&exported["keys"], &exported["bytes"]), (&imported["imported"], &imported["bytes"]));
    // Up to a thousand keys are one transaction, so there are few revisions.
    assert!(exported["revision"].as_u64().unwrap() <= 1 + imported["imported"].as_u64().unwrap().div_ceil(500));
    same_trees(&tree, &kvdb.path("out"));

    kvdb.ok(&[&store, ["snapshot", "dump.json"].as_slice()].concat());
    let dump = std::fs::read(kvdb.path("dump.json")).unwrap();
    let from_file = values(kvdb::recipes::deserialize(&dump).unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let from_memory = runtime.block_on(async {
        let kv = kvdb::connect("mem:").await.unwrap();
        for entry in walkdir::WalkDir::new(&tree).follow_links(true) {
            let file = entry.unwrap().into_path();
            if file.is_file() {
                let key = file.strip_prefix(&tree).unwrap().to_str().unwrap();
                kv.put(key, std::fs::read(&file).unwrap()).await.unwrap();
            }
        }
        values(kv.deserialize(&kv.serialize().await.unwrap()).unwrap())
    });
    assert_eq!(from_file.len() as u64, imported["imported"].as_u64().unwrap());
    assert!(from_file == from_memory, "the two stores serialize to other pairs");
}

#[test]
fn the_value_of_a_key_with_children_is_a_file_in_its_directory() {
    let kvdb = Kvdb::new();
    let keys = ["a", "a/b", "a/b/c", "a-b", "a/.value", "é/.hidden", "empty"];
    for key in keys {
        kvdb.ok(&["put", key, if key == "empty" { "" } else { key }]);
    }
    assert_eq!(kvdb.ok(&["export", "new/tree/"]), "wrote 7 keys at revision 8 to new/tree/\n");
    for (file, value) in [
        ("a/.value", "a"),
        ("a/b/.value", "a/b"),
        ("a/b/c", "a/b/c"),
        ("a-b", "a-b"),
        ("é/.hidden", "é/.hidden"),
        ("empty", ""),
        ("a/.key=.value", "a/.value"),
    ] {
        assert_eq!(std::fs::read_to_string(kvdb.path("new/tree").join(file)).unwrap(), value, "{file}");
    }
    assert_eq!(kvdb.ok(&["--store", "redb:copy.redb", "import", "new/tree"]), "imported 7 keys\n");
    assert_eq!(kvdb.ok(&["--store", "redb:copy.redb", "ls"]), kvdb.ok(&["ls"]));
    let mode = std::fs::metadata(kvdb.path("new/tree/a-b")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn prefix_selects_the_exported_keys_and_under_the_directory_for_an_import() {
    let kvdb = Kvdb::new();
    for key in ["a", "a/b", "a/c/d", "ab", "e/f"] {
        kvdb.ok(&["put", key, "1"]);
    }
    kvdb.ok(&["export", "tree/", "--prefix", "a", "--prefix", "e", "--prefix", "a/c"]);
    kvdb.ok(&["export", "dump", "--prefix", "a/c"]);
    for source in ["tree", "dump"] {
        kvdb.ok(&["--store", "redb:copy.redb", "import", source, "--under", &format!("from/{source}/")]);
    }
    assert_eq!(
        kvdb.ok(&["--store", "redb:copy.redb", "ls", "--keys"]),
        "from/dump/a/c/d\nfrom/tree/a/b\nfrom/tree/a/c/d\nfrom/tree/e/f\n"
    );
}

#[test]
fn an_export_overwrites_only_with_force_and_writes_all_files_or_none() {
    let kvdb = Kvdb::new();
    for key in ["a/b", "c", "d"] {
        kvdb.ok(&["put", key, "new"]);
    }
    std::fs::create_dir(kvdb.path("tree")).unwrap();
    std::fs::write(kvdb.path("tree/c"), "old").unwrap();
    std::fs::write(kvdb.path("tree/other"), "mine").unwrap();
    let refused = kvdb.run(&["--json", "export", "tree"]);
    assert_eq!((refused.code, &refused.error()["kind"]), (1, &json!("FileExists")), "{refused:?}");
    assert!(refused.err.contains("tree/c"), "{refused:?}");
    let found = || {
        let mut names: Vec<_> =
            std::fs::read_dir(kvdb.path("tree")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    };
    assert_eq!(found(), ["c", "other"]);
    assert_eq!(std::fs::read(kvdb.path("tree/c")).unwrap(), b"old");
    kvdb.ok(&["export", "tree", "--force"]);
    assert_eq!(found(), ["a", "c", "d", "other"]);
    assert_eq!(std::fs::read(kvdb.path("tree/c")).unwrap(), b"new");

    // A directory in the place of a file, a file in the place of a directory, and a link to another directory.
    std::fs::create_dir_all(kvdb.path("dir/c")).unwrap();
    std::fs::create_dir(kvdb.path("file")).unwrap();
    std::fs::write(kvdb.path("file/a"), "").unwrap();
    std::fs::create_dir_all(kvdb.path("link")).unwrap();
    std::fs::create_dir_all(kvdb.path("elsewhere")).unwrap();
    symlink(kvdb.path("elsewhere"), kvdb.path("link/a")).unwrap();
    for (target, name) in [("dir", "dir/c"), ("file", "file/a"), ("link", "link/a")] {
        assert!(kvdb.fails(1, &["export", target, "--force"]).contains(name), "{target}");
        assert_eq!(std::fs::read_dir(kvdb.path(target)).unwrap().count(), 1, "{target}");
    }
    assert_eq!(std::fs::read_dir(kvdb.path("elsewhere")).unwrap().count(), 0);

    // The export would replace the link itself.
    std::fs::write(kvdb.path("linked"), "old").unwrap();
    symlink(kvdb.path("linked"), kvdb.path("to-linked")).unwrap();
    assert!(kvdb.fails(1, &["snapshot", "to-linked", "--force"]).contains("not a regular file"));
    assert!(kvdb.path("to-linked").is_symlink());

    std::fs::write(kvdb.path("dump"), "old").unwrap();
    for command in ["export", "snapshot"] {
        assert!(kvdb.fails(1, &[command, "dump"]).contains("dump exists"), "{command}");
        assert_eq!(std::fs::read(kvdb.path("dump")).unwrap(), b"old");
    }
    assert_eq!(kvdb.ok(&["snapshot", "dump", "--force"]), "wrote 3 keys at revision 4 to dump\n");
    assert_eq!(std::fs::read_to_string(kvdb.path("dump")).unwrap(), kvdb.ok(&["export", "-"]));
}

#[test]
fn a_key_that_is_too_long_for_a_path_is_an_error_and_nothing_is_written() {
    let kvdb = Kvdb::new();
    let long = "l".repeat(5_000);
    kvdb.ok(&["put", "a/b", "1"]);
    kvdb.ok(&["put", &format!("c/{long}"), "1"]);
    let refused = kvdb.fails(1, &["export", "tree/"]);
    assert!(refused.contains("c/lll") && refused.len() < 400, "{refused}");
    assert!(!kvdb.path("tree").exists());
    kvdb.ok(&["export", "dump"]);
}

#[test]
fn a_snapshot_can_be_piped_into_another_store() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    kvdb.ok(&["put", "b", "2", "--ttl", "1h"]);
    let dump = kvdb.run(&["snapshot"]);
    assert_eq!(dump.json()["revision"], 3);
    let copy = ["--store", "redb:copy.redb"];
    let ran = kvdb.run_with(&[&copy, ["import", "-"].as_slice()].concat(), &dump.bytes);
    assert_eq!((ran.code, ran.out.as_str()), (0, "imported 2 keys\n"), "{ran:?}");
    let pair = kvdb.run(&[&copy, ["--json", "get", "b"].as_slice()].concat()).json();
    assert_eq!((&pair["value"], pair.get("lease").is_some()), (&json!("2"), true));
    let array =
        br#"[{"Key":"x/y","Value":"AAE=","Action":2},{"Key":"/x//z","Value":null},{"Key":"x/z","Value":"MQ=="}]"#;
    assert_eq!(kvdb.run_with(&[&copy, ["import", "-"].as_slice()].concat(), array).code, 0);
    assert_eq!(kvdb.run(&[&copy, ["get", "x/y"].as_slice()].concat()).bytes, b"\0\x01");
    assert_eq!(kvdb.ok(&[&copy, ["get", "x/z"].as_slice()].concat()), "1");
}

#[test]
fn a_snapshot_has_revisions_and_older_ones_with_indexes_can_be_imported() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let snapshot = kvdb.ok(&["snapshot"]);
    let pair = &kvdb.run(&["snapshot"]).json()["pairs"][0];
    let got = kvdb.run(&["--json", "get", "a"]).json();
    assert_eq!(pair["modified_revision"], got["modified_revision"], "{snapshot}");
    assert_eq!(pair["created_revision"], got["created_revision"], "{snapshot}");
    let older = snapshot.replace("_revision\"", "_index\"");
    assert!(older.contains("modified_index"), "{older}");
    assert_eq!(kvdb.run_with(&["--store", "redb:b.redb", "import", "-"], older.as_bytes()).code, 0);
    assert_eq!(kvdb.ok(&["--store", "redb:b.redb", "get", "a"]), "1");
}

#[test]
fn a_damaged_snapshot_is_an_error_and_nothing_is_written() {
    let kvdb = Kvdb::new();
    for key in ["a", "b", "c"] {
        kvdb.ok(&["--store", "redb:full.redb", "put", key, "1"]);
    }
    let dump = kvdb.ok(&["--store", "redb:full.redb", "snapshot"]);
    let cut = dump.get(..dump.len() / 2).unwrap().to_owned();
    let newer = dump.replacen("\"version\":3", "\"version\":4", 1);
    assert_ne!(newer, dump);
    for (text, says) in
        [(cut, "truncated"), (newer, "newer"), (String::new(), "truncated"), ("{}".to_owned(), "not a dump")]
    {
        let ran = kvdb.run_with(&["--json", "import", "-"], text.as_bytes());
        assert_eq!((ran.code, &ran.error()["kind"]), (1, &json!("Serialization")), "{ran:?}");
        assert!(ran.err.contains(says), "{says}: {ran:?}");
    }
    assert!(kvdb.fails(1, &["import", "nosuch"]).contains("nosuch"));
    assert!(!kvdb.path("kvdb.redb").exists(), "a store was created");
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "needs: linux; run: gate")]
fn files_that_cannot_be_keys_are_listed_and_skipped_only_with_skip_bad() {
    let kvdb = Kvdb::new();
    let tree = kvdb.path("tree");
    std::fs::create_dir_all(tree.join("d/_kvdb/deep")).unwrap();
    std::fs::create_dir(tree.join("empty")).unwrap();
    for (name, content) in [
        (OsStr::new("good"), vec![1]),
        (OsStr::new("d/good"), vec![2]),
        (OsStr::new(".value"), vec![]),
        (OsStr::new("d/_kvdb/deep/x"), vec![]),
        (OsStr::from_bytes(b"byte\xff\n"), vec![3]),
        (OsStr::new(".key=.key=twice"), vec![]),
        (OsStr::new(".key=twice"), vec![]),
        (OsStr::new("large"), vec![0; 1_001]),
    ] {
        std::fs::write(tree.join(name), content).unwrap();
    }
    symlink("nowhere", tree.join("dangling")).unwrap();
    symlink("..", tree.join("d/circle")).unwrap();
    symlink("d/good", tree.join("link")).unwrap();
    assert!(Command::new("mkfifo").arg(tree.join("fifo")).status().unwrap().success());

    let store = ["--store", "redb:kvdb.redb?max_value_bytes=1000"];
    let import = [&store, ["import", "tree"].as_slice()].concat();
    let bad = ["/.value", "_kvdb", "the same key as", "large", "dangling", "circle", "fifo"];
    let err = kvdb.fails(1, &import);
    assert_eq!(err.lines().count(), bad.len() + 1, "{err}");
    assert!(bad.iter().all(|name| err.contains(name)) && err.contains("--skip-bad"), "{err}");
    assert_eq!(kvdb.ok(&["ls"]), "");

    let json = kvdb.run(&[&import, ["--json", "--skip-bad"].as_slice()].concat());
    assert_eq!(
        (json.code, json.json()),
        (0, json!({ "imported": 5, "unchanged": 0, "bytes": 4, "skipped": bad.len() }))
    );
    for line in json.err.lines() {
        assert_eq!(serde_json::from_str::<serde_json::Value>(line).unwrap()["kind"], "BadName");
    }
    assert_eq!(kvdb.ok(&["ls", "--keys"]), ".key=twice\nbyte\\xff\\x0a\nd/good\ngood\nlink\n");

    let dump = br#"[{"Key":"a"},{"Key":"_kvdb/b"},{"Key":"a"},{"Key":""}]"#;
    let ran = kvdb.run_with(&["import", "-"], dump);
    assert_eq!((ran.code, ran.err.lines().count()), (1, 4), "{ran:?}");
    assert_eq!(kvdb.run_with(&["import", "-", "--skip-bad"], dump).out, "imported 1 key, skipped 3\n");
    assert_eq!(kvdb.ok(&["ls", "--keys", "--limit", "2"]), ".key=twice\na\n");
}

#[test]
fn a_dry_run_prints_the_changes_and_creates_no_store() {
    let kvdb = Kvdb::new();
    std::fs::create_dir_all(kvdb.path("tree/a")).unwrap();
    std::fs::write(kvdb.path("tree/a/b"), "123").unwrap();
    std::fs::write(kvdb.path("tree/c"), "").unwrap();
    assert_eq!(
        kvdb.ok(&["import", "tree", "--dry-run", "--under", "x"]),
        "create\tx/a/b\ncreate\tx/c\nwould create 2 keys; this was a dry run\n"
    );
    std::fs::create_dir(kvdb.path("tree/_kvdb")).unwrap();
    kvdb.fails(1, &["import", "tree", "--dry-run"]);
    assert!(!kvdb.path("kvdb.redb").exists());
}

#[test]
fn links_out_of_the_directory_are_followed_only_with_follow_links() {
    let kvdb = Kvdb::new();
    let tree = kvdb.path("tree");
    std::fs::create_dir_all(kvdb.path("secrets")).unwrap();
    std::fs::create_dir_all(&tree).unwrap();
    std::fs::write(kvdb.path("secrets/key"), "secret").unwrap();
    std::fs::write(tree.join("a"), "1").unwrap();
    symlink("a", tree.join("b")).unwrap();
    symlink("../secrets", tree.join("directory")).unwrap();
    symlink(kvdb.path("secrets/key"), tree.join("file")).unwrap();
    let err = kvdb.fails(1, &["import", "tree"]);
    assert_eq!((err.lines().count(), err.matches("--follow-links").count()), (3, 2), "{err}");
    assert_eq!(kvdb.ok(&["ls"]), "");
    assert_eq!(kvdb.ok(&["import", "tree", "--follow-links"]), "imported 4 keys\n");
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "a\nb\ndirectory/key\nfile\n");
}

#[test]
fn a_link_to_a_parent_is_refused_with_advice_that_works() {
    let kvdb = Kvdb::new();
    let tree = kvdb.path("parent/tree");
    std::fs::create_dir_all(&tree).unwrap();
    std::fs::write(tree.join("a"), "1").unwrap();
    symlink("..", tree.join("up")).unwrap();
    symlink(".", tree.join("here")).unwrap();
    for flags in [&[][..], &["--follow-links"]] {
        let err = kvdb.fails(1, &[&["import", "parent/tree"], flags].concat());
        assert_eq!(err.matches("leave it out with --exclude").count(), 2, "{err}");
        assert!(!err.contains("--follow-links"), "{err}");
    }
    assert_eq!(kvdb.ok(&["import", "parent/tree", "--exclude", "up", "--exclude", "here"]), "imported 1 key\n");
}

#[test]
fn broken_links_are_reported_in_the_order_of_their_names() {
    let kvdb = Kvdb::new();
    std::fs::create_dir(kvdb.path("tree")).unwrap();
    let names = ["a", "b", "c", "d", "e", "f"];
    for name in names {
        symlink("nowhere", kvdb.path(&format!("tree/{name}"))).unwrap();
    }
    let err = kvdb.fails(1, &["import", "tree"]);
    assert!(names.map(|name| err.find(&format!("tree/{name}:")).unwrap()).is_sorted(), "{err}");
}

#[test]
fn a_file_that_another_process_has_open_can_be_backed_up_and_read() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "a", "1"]);
    let mut holder = kvdb.start(&["lock", "job", "--", "sh", "-c", "echo held; exec sleep 600"]);
    assert_eq!(holder.line(), "held");
    assert_eq!(kvdb.ok(&["backup", "copy.redb"]), "copied to copy.redb\n");
    assert_eq!(kvdb.ok(&["--store", "redb:copy.redb", "get", "a"]), "1");
    let err = kvdb.fails(2, &["backup", "copy.redb"]);
    assert!(err.contains("name a new one"), "{err}");
    let copy = ["--store", "redb:kvdb.redb?copy=true"];
    assert_eq!(kvdb.ok(&[&copy, ["ls", "--keys"].as_slice()].concat()), "a\n");
    let err = kvdb.fails(1, &[&copy, ["put", "a", "2"].as_slice()].concat());
    assert!(err.contains("read only"), "{err}");
    let err = kvdb.fails(1, &["--store", "mem:", "backup", "b.redb"]);
    assert!(err.contains("kvdb snapshot") && !kvdb.path("b.redb").exists(), "{err}");
}

#[test]
fn only_the_owner_can_read_a_log_even_if_the_file_existed() {
    let kvdb = Kvdb::new();
    let log = kvdb.path("calls.log");
    std::fs::write(&log, "").unwrap();
    std::fs::set_permissions(&log, std::fs::Permissions::from_mode(0o644)).unwrap();
    kvdb.ok(&["--log=calls.log", "put", "a", "1"]);
    assert_eq!(std::fs::metadata(&log).unwrap().permissions().mode() & 0o777, 0o600);
}

fn create_files(kvdb: &Kvdb, paths: &[&str]) {
    for path in paths.iter().map(|path| kvdb.path(path)) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "1").unwrap();
    }
}

/// The keys that an import would create, and its notes.
fn would_import(kvdb: &Kvdb, arguments: &[&str]) -> (String, String) {
    let ran = kvdb.run(&[&["--store", "mem:", "import", "--dry-run"], arguments].concat());
    assert_eq!(ran.code, 0, "{ran:?}");
    (ran.out.lines().filter_map(|line| line.strip_prefix("create\t")).collect::<Vec<_>>().join(" "), ran.err)
}

#[test]
fn the_files_of_git_are_left_out_with_a_note_unless_all_is_given() {
    let kvdb = Kvdb::new();
    create_files(&kvdb, &["conf/.git/config", "conf/a", "conf/module/.git", "conf/.gitignore", "conf/..b"]);
    let (keys, note) = would_import(&kvdb, &["conf"]);
    assert_eq!(keys, "..b .gitignore a");
    assert!(note.contains("left out conf/.git, conf/module/.git; --all"), "{note}");
    assert_eq!(kvdb.ok(&["--store", "redb:a.redb", "import", "conf", "--all"]), "imported 5 keys\n");
    assert!(kvdb.run(&["--store", "redb:a.redb", "export", "out/"]).err.contains("needs --all"));
}

#[test]
fn each_file_of_a_config_map_is_imported_once() {
    let kvdb = Kvdb::new();
    create_files(&kvdb, &["map/..2026_01_01.1/a", "map/..2026_01_01.1/d/b"]);
    for (target, link) in [("..2026_01_01.1", "map/..data"), ("..data/a", "map/a"), ("..data/d", "map/d")] {
        symlink(target, kvdb.path(link)).unwrap();
    }
    let (keys, note) = would_import(&kvdb, &["map"]);
    assert!(keys == "a d/b" && note.contains("map/..data"), "{keys}: {note}");
    assert_eq!(would_import(&kvdb, &["map", "--all"]).0.split(' ').count(), 6);
}

#[test]
fn exclude_matches_a_name_at_any_level_or_a_path_from_the_top() {
    let kvdb = Kvdb::new();
    create_files(&kvdb, &["t/a.bak", "t/d/b.bak", "t/d/tmp", "t/tmp/c"]);
    symlink("nowhere", kvdb.path("t/broken")).unwrap();
    for (pattern, keys) in [
        ("*.bak", "d/tmp tmp/c"),
        ("/*.bak", "d/b.bak d/tmp tmp/c"),
        ("tmp", "a.bak d/b.bak"),
        ("tmp/", "a.bak d/b.bak d/tmp"),
        ("./d/*", "a.bak tmp/c"),
        ("**/b.*", "a.bak d/tmp tmp/c"),
    ] {
        let found = would_import(&kvdb, &["t", "--exclude", pattern, "--exclude", "broken"]);
        assert_eq!(found, (keys.to_owned(), String::new()), "{pattern}");
    }
    kvdb.fails(2, &["--store", "mem:", "import", "t", "--exclude", "["]);
}

#[test]
#[cfg_attr(target_os = "macos", ignore = "needs: linux; run: gate")]
fn control_characters_of_keys_are_escaped_in_errors() {
    let kvdb = Kvdb::new();
    let run = |arguments: &[&str]| kvdb.run(&[&["--store", "redb:a.redb"], arguments].concat());
    let key = r"a\x1b[31m\x0a\xff";
    assert_eq!((run(&["put", key, "1"]).code, run(&["export", "d/"]).code), (0, 0));
    assert!(run(&["export", "d/"]).err.contains(&format!("d/{key} exists")));
    assert!(run(&["--json", "export", "d/"]).error()["message"].as_str().unwrap().contains(key));
    std::fs::write(kvdb.path("twice"), r#"[{"Key":"\u001b\n"},{"Key":"\u001b\n"}]"#).unwrap();
    assert!(run(&["import", "twice"]).err.contains(r"\x1b\x0a: it is the same key as \x1b\x0a"));
}

/// Writes `count` keys from `k/00000` on as the file `name`, in the format of `ls --json`.
fn numbered(kvdb: &Kvdb, name: &str, count: usize, step: usize, value: &str) {
    let line =
        |number| json!({ "key": format!("k/{number:05}"), "value": value, "action": "get", "modified_index": 1 });
    let lines: String = (0..count).map(|number| line(number * step).to_string() + "\n").collect();
    std::fs::write(kvdb.path(name), lines).unwrap();
}

/// Runs an import, and returns its result and how many single keys it has read.
fn import_counting_gets(kvdb: &Kvdb, arguments: &[&str]) -> (serde_json::Value, usize) {
    let result = kvdb.run(&[&["--json", "--log=calls.log", "import"], arguments].concat()).json();
    let log = std::fs::read_to_string(kvdb.path("calls.log")).unwrap();
    std::fs::remove_file(kvdb.path("calls.log")).unwrap();
    (result, log.matches(r#""verb":"get""#).count())
}

#[test]
fn an_import_reads_the_keys_of_the_store_in_pages() {
    let kvdb = Kvdb::new();
    let value = "v".repeat(10_000);
    numbered(&kvdb, "even", 300, 2, &value);
    numbered(&kvdb, "all", 600, 1, &value);
    kvdb.ok(&["import", "even"]);
    kvdb.ok(&["put", "k/00400", "other"]);
    // As text this key is after the next one, and in the store before it.
    kvdb.ok(&["put", "k/00100\\x80", "binary"]);
    kvdb.ok(&["put", "k/00100ü", "text"]);
    assert!(kvdb.fails(1, &["import", "all"]).contains("1 key in the store would be overwritten, such as `k/00400`"));
    let (result, gets) = import_counting_gets(&kvdb, &["all", "--force"]);
    assert_eq!((&result["imported"], &result["unchanged"], gets), (&json!(301), &json!(299), 0));
    kvdb.ok(&["export", "dump"]);
    let (result, gets) = import_counting_gets(&kvdb, &["dump"]);
    assert_eq!((&result["imported"], &result["unchanged"], gets), (&json!(0), &json!(602), 1));
    // A few keys among many others are not worth the pages.
    numbered(&kvdb, "few", 20, 30, &value);
    let (result, gets) = import_counting_gets(&kvdb, &["few"]);
    assert_eq!(result["unchanged"], 20);
    assert!((10..20).contains(&gets), "{gets}");
}

#[test]
#[ignore = "needs: redb; run: gate"]
fn a_large_dump_is_imported_whole_or_not_at_all() {
    let kvdb = Kvdb::new();
    numbered(&kvdb, "keys", 90, 1, &"v".repeat(100_000));
    kvdb.ok(&["import", "keys"]);
    for format in ["kvdb", "consul", "ls"] {
        let (dump, store) = (kvdb.ok(&["export", "-", "--format", format]), "redb:new.redb");
        let cut = kvdb.run_with(&["--store", store, "import", "-"], &dump.as_bytes()[..dump.len() - 5]);
        assert!(cut.code == 1 && cut.err.contains("EOF"), "{format}: {}", cut.err);
        let large = kvdb.run_with(&["--store", store, "import", "-", "--max-size", "5"], dump.as_bytes());
        assert!(large.err.contains("larger than the limit of 5 MB"), "{format}: {}", large.err);
        assert!(!kvdb.path("new.redb").exists());
        std::fs::write(kvdb.path("dump"), format!("\u{feff}{dump}")).unwrap();
        assert_eq!(kvdb.ok(&["import", "dump"]), "imported 0 keys, 90 keys had the value already\n");
    }
    let without_room = kvdb.command(&["import", "dump"]).env("TMPDIR", kvdb.path("missing")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&without_room.stdout), "imported 0 keys, 90 keys had the value already\n");
}

#[test]
fn a_tree_is_drawn_to_a_depth() {
    let kvdb = Kvdb::new();
    for key in ["a/", "a/b/c", "a/b/d/e", "a/f", "g", "h/i/j"] {
        kvdb.ok(&["put", key, "1"]);
    }
    assert_eq!(kvdb.ok(&["tree", "--depth", "1"]), ".\n├── a/ = 1\n├── g = 1\n└── h/\n");
    assert_eq!(kvdb.ok(&["tree", "a", "--depth", "1", "--full"]), "a/ = 1\n├── a/b/\n└── a/f = 1\n");
    let json = |depth| kvdb.run(&["tree", "--json", "--depth", depth]).json();
    assert_eq!(json("1"), json!({ "a/": { "": "1" }, "g": "1", "h/": {} }));
    assert_eq!(json("2"), json!({ "a/": { "": "1", "b/": {}, "f": "1" }, "g": "1", "h/": { "i/": {} } }));
    let all = json!({ "": "1", "b/": { "c": "1", "d/": { "e": "1" } }, "f": "1" });
    assert_eq!((&json("4")["a/"], kvdb.run(&["tree", "a", "--json"]).json()), (&all, all.clone()));
    kvdb.fails(2, &["tree", "--depth", "0"]);
}

#[test]
fn compact_returns_the_space_of_deleted_keys() {
    let kvdb = Kvdb::new();
    numbered(&kvdb, "keys", 80, 1, &"v".repeat(100_000));
    // It is written last, so it is at the end of the file.
    let stays = json!({ "key": "stays", "value": "v".repeat(100_000) }).to_string();
    let keys = std::fs::read_to_string(kvdb.path("keys")).unwrap() + &stays;
    assert_eq!(kvdb.run_with(&["import", "-"], keys.as_bytes()).code, 0);
    kvdb.ok(&["del", "--tree", "k", "--yes"]);
    kvdb.ok(&["compact"]);
    let length = kvdb.path("kvdb.redb").metadata().unwrap().len();
    assert!(length < 1 << 20, "{length}");
    assert_eq!(kvdb.ok(&["get", "stays"]), "v".repeat(100_000));
}

#[test]
#[cfg(target_os = "linux")]
fn an_export_does_not_read_a_directory_again_for_each_subdirectory() {
    use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
    let kvdb = Kvdb::new();
    let users: Vec<String> =
        (0..30).map(|id| format!(r#""u{id}":{{"prefs":{{"a":1}},"profile":{{"a":1}}}}"#)).collect();
    std::fs::write(kvdb.path("in.json"), format!("{{{}}}", users.join(","))).unwrap();
    kvdb.ok(&["import", "in.json"]);
    std::fs::create_dir(kvdb.path("out")).unwrap();
    let watcher = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC).unwrap();
    // The kernel merges equal events that follow each other, so closing is watched, too.
    inotify::add_watch(&watcher, kvdb.path("out"), WatchFlags::OPEN | WatchFlags::CLOSE_NOWRITE).unwrap();
    kvdb.ok(&["export", "out"]);
    let mut buffer = [std::mem::MaybeUninit::uninit(); 1024];
    let mut events = inotify::Reader::new(watcher, &mut buffer);
    let mut on_directory = 0;
    while let Ok(event) = events.next() {
        on_directory += usize::from(event.file_name().is_none());
    }
    assert!((1..10).contains(&(on_directory / 2)), "it was opened {} times", on_directory / 2);
}
