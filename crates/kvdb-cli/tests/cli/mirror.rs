//! Tests `kvdb mirror` and `kvdb diff`.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::command::{Kvdb, until};

const ONE: &str = "redb:one.redb";
const OTHER: &str = "redb:other.redb";

/// Writes the keys `k00000`, `k00001` and so on into the first store.
fn fill(kvdb: &Kvdb, count: usize) {
    std::fs::create_dir(kvdb.path("in")).unwrap();
    for n in 0..count {
        std::fs::write(kvdb.path("in").join(format!("k{n:05}")), format!("value {n}")).unwrap();
    }
    kvdb.ok(&["--store", ONE, "import", "in"]);
}

fn documents(out: &str) -> Vec<Value> {
    out.lines().map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {out}"))).collect()
}

/// Runs a mirror to its end. Returns its last document.
fn mirror_once(kvdb: &Kvdb, more: &[&str]) -> Value {
    let ran = kvdb.run(&[&["mirror", ONE, OTHER, "--once", "--json"], more].concat());
    assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{ran:?}");
    documents(&ran.out).pop().unwrap()
}

fn count(kvdb: &Kvdb, store: &str) -> usize {
    kvdb.ok(&["--store", store, "ls", "--keys"]).lines().count()
}

#[test]
fn a_mirror_copies_all_changes_and_reads_only_what_is_new() {
    let kvdb = Kvdb::new();
    fill(&kvdb, 20);
    kvdb.ok(&["--store", OTHER, "put", "extra", "1"]);
    kvdb.ok(&["--store", OTHER, "put", "k00003", "another"]);
    let out = kvdb.ok(&["mirror", ONE, OTHER, "--once", "--delete"]);
    assert!(out.starts_with("copying: nothing was copied before\n"), "{out}");
    assert!(out.contains("read 20, wrote 20, deleted 1"), "{out}");
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER]), "");
    kvdb.ok(&["--store", ONE, "put", "k00004", "new"]);
    kvdb.ok(&["--store", ONE, "del", "k00005"]);
    let done = mirror_once(&kvdb, &[]);
    assert_eq!(
        (&done["stage"], &done["read"], &done["written"], &done["deleted"]),
        (&json!("done"), &json!(2), &json!(1), &json!(1)),
        "{done}"
    );
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER]), "");
    // Without changes it reads nothing, and still prints the revision.
    let again = mirror_once(&kvdb, &[]);
    assert_eq!((&again["read"], &again["revision"]), (&json!(0), &done["revision"]), "{again}");
    kvdb.ok(&["--store", OTHER, "put", "k00006", "by hand"]);
    let ran = kvdb.run(&["mirror", ONE, OTHER, "--once", "--compare", "--delete", "--json"]);
    let json = documents(&ran.out);
    assert_eq!(
        (&json[0]["stage"], &json[0]["reason"]),
        (&json!("copying"), &json!("comparing all keys, as requested"))
    );
    assert_eq!((&json[1]["read"], &json[1]["written"]), (&json!(19), &json!(1)), "{json:?}");
}

#[test]
fn prefix_limits_mirror_and_diff_to_a_directory() {
    let kvdb = Kvdb::new();
    for (store, value) in [(ONE, "1"), (OTHER, "2")] {
        kvdb.ok(&["--store", store, "put", "a/x", value]);
        kvdb.ok(&["--store", store, "put", "b/x", value]);
    }
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--prefix", "a", "--delete"]);
    assert_eq!(kvdb.ok(&["--store", OTHER, "ls"]), "a/x\t1\nb/x\t2\n");
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER, "--prefix", "a"]), "");
    let ran = kvdb.run(&["diff", ONE, OTHER]);
    assert_eq!((ran.code, ran.out.as_str(), ran.err.as_str()), (1, "~ b/x\t1\t2\n", ""));
}

#[test]
fn an_interrupted_mirror_can_be_continued() {
    let kvdb = Kvdb::new();
    fill(&kvdb, 20);
    let mut mirror = kvdb.start(&["mirror", ONE, OTHER, "--json"]);
    let json: Vec<Value> =
        [mirror.line(), mirror.line()].iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&json[0]["stage"], &json[1]["stage"]), (&json!("copying"), &json!("following")), "{json:?}");
    assert_eq!((&json[1]["read"], &json[1]["written"]), (&json!(20), &json!(20)), "{json:?}");
    mirror.signal(Signal::INT);
    let ran = mirror.end();
    assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{ran:?}");
    assert_eq!(documents(&ran.out).last().unwrap()["stage"], "interrupted");
    // Its lock has been released.
    assert_eq!(mirror_once(&kvdb, &["--wait", "0s"])["read"], 0);
}

#[test]
fn another_mirror_is_named_by_user_host_and_process() {
    let kvdb = Kvdb::new();
    fill(&kvdb, 1);
    let mut mirror = kvdb.start(&["mirror", ONE, OTHER, "--ttl", "1h"]);
    assert!(mirror.line().starts_with("copying"));
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let holder = format!("@{host} process {}", mirror.pid().as_raw_nonzero());
    // Its lock stays, but the files are free.
    mirror.signal(Signal::KILL);
    mirror.end();
    let err = kvdb.fails(5, &["mirror", ONE, OTHER, "--wait", "100ms"]);
    assert!(err.contains(&holder), "{holder}: {err}");
}

/// After a kill at a random time, the next run continues after the last copied key and reads nothing twice.
#[test]
#[ignore = "needs: redb; run: soak-floods"]
fn a_mirror_that_was_killed_is_continued_without_reading_anything_twice() {
    const KEYS: usize = 10_000;
    let kvdb = Kvdb::new();
    fill(&kvdb, KEYS);
    let (mut copied, mut resumed, mut counted) = (0, 0, 0);
    // The most milliseconds until a kill. This adapts to the speed of the machine.
    let mut longest = 200;
    let mut rng = StdRng::seed_from_u64(1);
    for kill in 1.. {
        assert!(kill < 100, "only {resumed} copies were continued, {counted} were checked");
        if resumed >= 3 && counted >= 3 {
            break;
        }
        if copied == KEYS {
            // The copy was complete before the kill, so it starts again.
            std::fs::remove_file(kvdb.path("other.redb")).unwrap();
            copied = 0;
            longest = (longest / 2).max(10);
        }
        let ttl = format!("{}ms", 200 + longest);
        let mut mirror = kvdb.start(&["mirror", ONE, OTHER, "--ttl", &ttl, "--json"]);
        let first = until("it copies", || {
            let json: Value = serde_json::from_str(&mirror.line()).unwrap();
            (json["stage"] != "waiting").then_some(json)
        });
        if copied > 0 {
            assert!(first["reason"].as_str().unwrap().contains("an interrupted copy"), "{first}");
            resumed += 1;
        }
        let end = Instant::now() + Duration::from_millis(rng.random_range(0..longest));
        until("it is killed", || (Instant::now() >= end).then_some(()));
        mirror.signal(Signal::KILL);
        mirror.end();
        let now = count(&kvdb, OTHER);
        eprintln!("kill {kill}: {now} of {KEYS} keys are there");
        assert!(now >= copied, "{now} keys after {copied}: some were lost");
        // The position is stored with the keys, so exactly the rest is read.
        if now > copied && now < KEYS {
            std::fs::copy(kvdb.path("other.redb"), kvdb.path("twin.redb")).unwrap();
            let ran = kvdb.run(&["mirror", ONE, "redb:twin.redb", "--once", "--json"]);
            assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{ran:?}");
            let done = documents(&ran.out).pop().unwrap();
            assert_eq!(done["read"], json!(KEYS - now), "{done}");
            assert_eq!(kvdb.ok(&["diff", ONE, "redb:twin.redb"]), "");
            std::fs::remove_file(kvdb.path("twin.redb")).unwrap();
            counted += 1;
        }
        if now == copied {
            longest = (longest * 3 / 2).min(10_000);
        }
        copied = now;
    }
    assert_eq!(mirror_once(&kvdb, &[])["read"], json!(KEYS - copied));
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER]), "");
}

#[test]
fn invalid_stores_are_refused() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", ONE, "put", "a", "1"]);
    assert!(kvdb.fails(2, &["mirror", ONE, ONE]).contains("the same keys of one store"));
    for (command, kind) in [("mirror", "InvalidConfig"), ("diff", "StoreNotFound")] {
        assert!(kvdb.fails(2, &[command]).contains("Usage"));
        assert!(kvdb.fails(2, &[command, ONE]).contains("required"));
        assert!(kvdb.fails(2, &[command, "nosuch:x", ONE]).contains("nosuch"));
        assert!(kvdb.fails(2, &[command, ONE, OTHER, "--prefix", "a/_kvdb/b"]).contains("invalid argument"));
        let ran = kvdb.run(&[command, ONE, "redb:no/such/place.redb", "--json"]);
        assert_eq!((ran.code, &ran.error()["kind"]), (2, &json!(kind)), "{ran:?}");
    }
    let err = kvdb.fails(2, &["mirror", "mem:same", "mem:same", "--once"]);
    assert!(err.contains("same keys of one store"), "{err}");
    let err = kvdb.fails(2, &["mirror", "mem:same?domain=app", "mem:same", "--once"]);
    assert!(err.contains("same keys of one store"), "{err}");
    kvdb.ok(&["mirror", "mem:same?domain=a", "mem:same?domain=b", "--once"]);
}

#[test]
fn the_error_about_a_value_that_is_too_large_names_its_key() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", ONE, "put", "small", "1"]);
    kvdb.ok(&["--store", ONE, "put", "long", &"x".repeat(2_000)]);
    let ran = kvdb.run(&["--json", "mirror", ONE, "redb:small.redb?max_value_bytes=1000", "--once"]);
    let error = ran.error();
    assert_eq!((ran.code, &error["kind"], &error["key"]), (1, &json!("TooLarge"), &json!("long")), "{ran:?}");
}

#[test]
fn differences_are_printed_in_the_order_of_the_keys_with_values() {
    let kvdb = Kvdb::new();
    for (key, value) in [("a", "1"), ("a/b", "line\nbreak"), ("same", "1"), ("z", "1")] {
        kvdb.ok(&["--store", ONE, "put", key, value]);
    }
    for (key, value) in [("a", "2"), ("a-b", "3"), ("same", "1"), ("z", "1")] {
        kvdb.ok(&["--store", OTHER, "put", key, value]);
    }
    let ran = kvdb.run(&["diff", ONE, OTHER]);
    assert_eq!((ran.code, ran.out.as_str()), (1, "~ a\t1\t2\n+ a-b\t3\n- a/b\tline\\nbreak\n"), "{ran:?}");
    let ran = kvdb.run(&["diff", ONE, OTHER, "--keys"]);
    assert_eq!((ran.code, ran.out.as_str()), (1, "~ a\n+ a-b\n- a/b\n"), "{ran:?}");
    let json = documents(&kvdb.run(&["diff", ONE, OTHER, "--json"]).out);
    assert_eq!(
        json,
        [
            json!({ "change": "changed", "key": "a", "a": "1", "b": "2" }),
            json!({ "change": "added", "key": "a-b", "b": "3" }),
            json!({ "change": "removed", "key": "a/b", "a": "line\nbreak" }),
        ]
    );
    assert_eq!(documents(&kvdb.run(&["diff", ONE, OTHER, "--json", "--keys"]).out).len(), 3);
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--delete"]);
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER]), "");
}

#[test]
fn an_empty_source_empties_the_target_only_with_delete() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", ONE, "put", "k", "1"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--once"]);
    kvdb.ok(&["--store", ONE, "del", "k"]);
    assert!(kvdb.fails(1, &["mirror", ONE, OTHER, "--once"]).contains("--delete"));
    assert_eq!(count(&kvdb, OTHER), 1);
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--delete"]);
    assert_eq!(count(&kvdb, OTHER), 0);
}

#[test]
fn a_source_that_was_restored_takes_no_keys_from_the_copy() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", ONE, "put", "a", "1"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--once"]);
    std::fs::copy(kvdb.path("one.redb"), kvdb.path("old")).unwrap();
    for key in ["b", "c"] {
        kvdb.ok(&["--store", ONE, "put", key, "1"]);
    }
    kvdb.ok(&["mirror", ONE, OTHER, "--once"]);
    std::fs::copy(kvdb.path("old"), kvdb.path("one.redb")).unwrap();
    // The source passes the position during these rounds.
    for _ in 0..4 {
        let error = kvdb.fails(1, &["mirror", ONE, OTHER, "--once"]);
        assert!(
            ["the source went back", "only copy", "with --delete"].iter().all(|text| error.contains(text)),
            "{error}"
        );
        kvdb.ok(&["--store", ONE, "put", "a", "1"]);
    }
    assert_eq!(count(&kvdb, OTHER), 3);
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--delete"]);
    assert_eq!(count(&kvdb, OTHER), 1);
}

#[test]
fn the_first_mirror_into_a_store_with_other_keys_needs_delete() {
    let kvdb = Kvdb::new();
    for key in ["a", "b", "same"] {
        kvdb.ok(&["--store", ONE, "put", key, "1"]);
    }
    for (key, value) in [("b", "2"), ("extra", "2"), ("same", "1")] {
        kvdb.ok(&["--store", OTHER, "put", key, value]);
    }
    let before = kvdb.ok(&["--store", OTHER, "snapshot"]);
    let err = kvdb.fails(1, &["mirror", ONE, OTHER, "--once"]);
    for words in ["delete 1 and overwrite 1", "`b`, `extra`", "--delete", "--dry-run"] {
        assert!(err.contains(words), "{words}: {err}");
    }
    // A dry run writes nothing, not even a lock or a position, so the revision stays the same.
    assert_eq!(
        kvdb.ok(&["mirror", ONE, OTHER, "--dry-run"]),
        "create\ta\noverwrite\tb\ndelete\textra\n\
         would create 1 key, overwrite 1 key, delete 1 key; this was a dry run\n"
    );
    let twice = kvdb.ok(&["--store", OTHER, "snapshot"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--dry-run", "--json"]);
    assert_eq!(kvdb.ok(&["--store", OTHER, "snapshot"]), twice);
    assert_eq!(documents(&before)[0]["pairs"], documents(&twice)[0]["pairs"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--delete"]);
    // Now the mirror has written all keys.
    kvdb.ok(&["--store", ONE, "put", "b", "3"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--once"]);
    kvdb.ok(&["mirror", ONE, OTHER, "--once", "--compare"]);
    assert_eq!(kvdb.ok(&["diff", ONE, OTHER]), "");
    // Keys that others wrote since are kept.
    kvdb.ok(&["--store", OTHER, "put", "extra", "2"]);
    assert!(kvdb.fails(1, &["mirror", ONE, OTHER, "--once", "--compare"]).contains("`extra`"));
    // A file that does not exist counts as empty and is not created.
    let out = kvdb.ok(&["mirror", ONE, "redb:new.redb", "--dry-run"]);
    assert!(out.ends_with("would create 3 keys; this was a dry run\n"), "{out}");
    assert!(!kvdb.path("new.redb").exists());
}

#[test]
fn a_trimming_target_is_previewed_by_its_own_names_and_warns_of_old_ones() {
    const TRIMMING: &str = "redb:other.redb?trim_slashes=true";
    let kvdb = Kvdb::new();
    kvdb.ok(&["--store", ONE, "put", "/config/1", "new"]);
    let preview = kvdb.run(&["mirror", ONE, TRIMMING, "--dry-run"]).out;
    assert!(preview.contains("config/1") && !preview.contains("/config"), "{preview}");
    kvdb.ok(&["--store", OTHER, "put", "config/1/", "old"]);
    let ran = kvdb.run(&["mirror", ONE, TRIMMING, "--once"]);
    assert!(ran.code == 0 && ran.err.matches("`config/1/`").count() == 1, "{ran:?}");
    assert_eq!(kvdb.ok(&["--store", OTHER, "get", "config/1"]).trim(), "new");
}

/// `first` and `same` are two spellings of one source. Each of `others` has other keys on the same server.
fn assert_sources_are_distinguished(first: &str, same: &str, others: &[String]) {
    let kvdb = Kvdb::new();
    let succeeds = |arguments: &[&str]| kvdb.fails(0, arguments);
    for (source, value) in [(first, "1"), (same, "2")] {
        succeeds(&["--store", source, "put", "staging", value]);
        succeeds(&["mirror", source, OTHER, "--once"]);
    }
    for other in others {
        // Its revision must not be behind the position, which a mirror refuses for another reason.
        for key in ["a", "b", "c", "d"] {
            succeeds(&["--store", other, "put", key, "1"]);
        }
        let ran = kvdb.run(&["mirror", other, OTHER, "--once"]);
        assert!(ran.code != 0 && ran.err.contains("`staging`") && ran.err.contains("--delete"), "{other}: {ran:?}");
    }
    succeeds(&["mirror", others.first().unwrap(), OTHER, "--once", "--delete"]);
    succeeds(&["diff", others.first().unwrap(), OTHER]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn another_database_or_schema_of_postgres_is_another_source() {
    let server = kvdb_servers::Postgres::start(kvdb_servers::PostgresSetup::default()).unwrap();
    server.psql(0, "postgres", "CREATE DATABASE prod").unwrap();
    server.psql(0, "postgres", "CREATE DATABASE kvdb").unwrap();
    let uri = format!("postgres://kvdb@127.0.0.1:{}", server.member(0).unwrap().port());
    let others = [format!("{uri}/prod"), format!("{uri}?schema=prod")];
    assert_sources_are_distinguished(&uri, &format!("{uri}/kvdb?schema=kvdb"), &others);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn another_database_or_prefix_of_redis_is_another_source() {
    let server = kvdb_servers::Redis::start(kvdb_servers::RedisSetup::default()).unwrap();
    let uri = format!("redis://127.0.0.1:{}", server.member(0).unwrap().port());
    assert_sources_are_distinguished(&uri, &format!("{uri}/0"), &[format!("{uri}/1"), format!("{uri}?prefix=prod")]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn another_datacenter_of_consul_is_another_source() {
    let [near, _far] = kvdb_servers::Consul::two_datacenters(kvdb_servers::ConsulSetup::default()).unwrap();
    let uri = format!("consul://127.0.0.1:{}/app", near.member(0).unwrap().port());
    assert_sources_are_distinguished(&uri, &uri, &[format!("{uri}?datacenter=dc2")]);
}

#[test]
#[ignore = "needs: servers; run: gate"]
fn another_layout_of_zookeeper_is_another_source() {
    let server = kvdb_servers::ZooKeeper::start(kvdb_servers::ZooKeeperSetup::default()).unwrap();
    let uri = format!("zk://127.0.0.1:{}/app", server.member(0).unwrap().port());
    assert_sources_are_distinguished(&uri, &format!("{uri}?layout=native"), &[format!("{uri}?layout=plain")]);
}
