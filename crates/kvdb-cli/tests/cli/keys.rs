//! Tests unusual keys written by other programs. Every printed key must work as an argument, and copying a store must
//! preserve it.

use kvdb::prelude::*;
use kvdb::{Kvdb as _, key_text};

use crate::command::Kvdb;

/// Some are also directories, some look like encoded file names, and some would be paths outside the directory.
const UNUSUAL: &[&[u8]] = &[
    b"/svc/web",
    b"svc/web",
    b"svc//web",
    b"svc/web/",
    b"a",
    b"a/b",
    b"a/",
    b"a/.value",
    b".value",
    b".key=a",
    b"..",
    b"../../outside",
    b"/",
    b"/etc/passwd",
    b"line\nbreak\ttab",
    b"nul\0",
    b"caf\xe9/menu",
    b"\xff",
    "\u{85}ü/日本".as_bytes(),
    br"\x41",
    br"back\slash",
    b"two words 'and' \"quotes\"",
    b"%00",
];

/// A store with all of them and one that is too long for a file name. The value of each key is the key.
fn filled() -> (Kvdb, Vec<Vec<u8>>) {
    let kvdb = Kvdb::new();
    let mut keys: Vec<Vec<u8>> = UNUSUAL.iter().map(|key| key.to_vec()).collect();
    keys.push([b"long/", [b'l'; 700].as_slice(), b"/x"].concat());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let file = kvdb.path("kvdb.redb");
        let kv = kvdb::connect(&format!("redb:{}", file.display())).await.unwrap();
        for key in &keys {
            kv.put(&key_text::from_bytes(key), key.clone()).await.unwrap();
        }
        kv.close().await.unwrap();
    });
    keys.sort();
    (kvdb, keys)
}

#[test]
fn every_printed_key_can_be_used_as_an_argument() {
    let (kvdb, keys) = filled();
    let names = kvdb.ok(&["ls", "--keys"]);
    let names: Vec<&str> = names.lines().collect();
    assert_eq!(names.len(), keys.len(), "{names:?}");
    let tree = kvdb.ok(&["tree", "--full"]);
    let json = kvdb.ok(&["ls", "--json"]);
    let listed = kvdb.ok(&["ls"]);
    for ((name, key), json) in names.iter().zip(&keys).zip(json.lines()) {
        assert_eq!(kvdb.run(&["get", name]).bytes, *key, "{name}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(json).unwrap()["key"], **name);
        assert!(tree.lines().any(|line| line.contains(&format!("── {name} = "))), "{name}: {tree}");
        assert!(listed.lines().any(|line| line.starts_with(&format!("{name}\t"))), "{name}: {listed}");
    }
    let start = kvdb.run(&["put", "start", "1", "--json"]).json()["modified_revision"].to_string();
    for name in &names {
        assert!(kvdb.ok(&["put", name, "new"]).starts_with(&format!("set {name} at")), "{name}");
        if !name.contains([' ', '\'']) {
            let txn = kvdb.run_with(&["txn"], format!("\nget {name}\n").as_bytes());
            assert_eq!(txn.out, format!("SUCCESS\n\n{name}\nnew\n"));
        }
        assert!(kvdb.ok(&["del", name]).starts_with(&format!("deleted {name} at")), "{name}");
        assert!(kvdb.fails(3, &["get", name]).contains(name.get(..100).unwrap_or(name)), "{name}");
    }
    let mut watch = kvdb.start(&["watch", "--tree", "--after", &start]);
    for name in &names {
        for event in ["put", "delete"] {
            assert!(watch.line().starts_with(&format!("{event}\t{name}\t")), "{event} {name}");
        }
    }
    drop(watch);
    assert_eq!(kvdb.ok(&["ls", "--keys"]), "start\n");
}

#[test]
fn copies_keep_every_key_and_write_no_file_outside_the_directory() {
    let (kvdb, _) = filled();
    let before = kvdb.ok(&["ls"]);
    std::fs::create_dir(kvdb.path("inside")).unwrap();
    kvdb.ok(&["export", "inside/deep/tree/"]);
    kvdb.ok(&["export", "dump"]);
    let mut found: Vec<_> =
        std::fs::read_dir(kvdb.path("inside")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    found.extend(std::fs::read_dir(kvdb.path("inside/deep")).unwrap().map(|entry| entry.unwrap().file_name()));
    assert_eq!(found, ["deep", "tree"], "files outside of the directory");
    for (source, store) in [("inside/deep/tree", "redb:tree.redb"), ("dump", "redb:dump.redb")] {
        kvdb.ok(&["--store", store, "import", source]);
        assert_eq!(kvdb.ok(&["--store", store, "ls"]), before, "{source}");
        kvdb.ok(&["diff", "redb:kvdb.redb", store]);
    }
    kvdb.ok(&["mirror", "redb:kvdb.redb", "redb:mirror.redb", "--once"]);
    assert_eq!(kvdb.ok(&["--store", "redb:mirror.redb", "ls"]), before);
    kvdb.ok(&["--store", "redb:mirror.redb", "import", "dump", "--under", "/copy//"]);
    let below = kvdb.ok(&["--store", "redb:mirror.redb?domain=/copy/", "ls", "--keys"]);
    assert!(below.lines().all(|name| name.starts_with('/')) && below.lines().count() == before.lines().count());
    // `diff` prints keys in the same way.
    kvdb.ok(&["--store", "redb:mirror.redb", "put", r"caf\xe9/menu", "1"]);
    let differences = kvdb.run(&["diff", "redb:kvdb.redb", "redb:mirror.redb", "--keys", "--prefix", r"caf\xe9"]);
    assert_eq!((differences.code, differences.out.as_str()), (1, "~ caf\\xe9/menu\n"));
}
