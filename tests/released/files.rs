//! Tests reading the file stores, dumps and exported directories of released versions.

use std::fs;
use std::process::Command;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::Queue;
use libtest_mimic::Trial;
use serde_json::Value;

use crate::fixture::{self, Row, Store, bytes};
use crate::formats::JOURNAL;
use crate::{each, test};

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("a file without its end is refused and unchanged [redb]", cut_short),
        test("a file with a damaged journal is refused and unchanged [redb]", damaged_journal),
        test("a rollback that missed the journal's writes is refused and unchanged [redb]", || {
            assert_refused(&bytes("rollback/diverged.redb"), "missed its newest writes");
        }),
        test("a damaged value is found after a rollback [redb]", damaged_value),
        test("a released dead job has the time and the reason of its failure [redb]", dead_job),
    ];
    for release in [
        "0.1.0-75ab508",
        "0.1.1",
        "0.1.2",
        "0.1.3",
        "0.1.4",
        "0.1.5",
        "0.1.6",
        "0.1.7",
        "0.1.8",
        "0.1.9",
        "0.1.10",
        "0.2.0",
    ] {
        let name = format!("the jobs of a queue of {release} are counted, handed out and revived [redb]");
        tests.push(test(name, move || queue(release)));
    }
    tests.extend(each(".redb", "opens whole [redb]", |name| Store::in_file(&bytes(name)).assert_whole(name)));
    tests.extend(each("dump.json", "is imported whole [redb]", dump));
    tests.extend(each("export.tar", "is imported whole [redb]", directory));
    tests
}

fn dead_job() {
    let store = Store::in_file(&bytes("0.1.1/closed.redb"));
    let dead: Value = serde_json::from_slice(&store.run(&["--json", "queue", "dead", "mail"])).unwrap();
    assert_eq!(dead["failed_at"], "2026-12-26T11:45:44Z");
    assert_eq!(dead["reason"], "the command ended with exit status: 1");
}

fn queue(release: &str) {
    let store = Store::in_file(&bytes(&format!("{release}/closed.redb")));
    let stats: Value = serde_json::from_slice(&store.run(&["--json", "queue", "stats"])).unwrap();
    let released = fs::read(fixture::path(&format!("{release}/queues.json"))).unwrap();
    let released: Value = serde_json::from_slice(&released).unwrap();
    for (field, value) in released.as_object().unwrap() {
        if field == "oldest_age_ms" {
            assert!(stats[field].is_u64(), "{stats}");
        } else {
            assert_eq!(stats[field], *value, "{field}");
        }
    }
    kvdb_tests::runtime().block_on(async {
        let kv = kvdb_tests::connect(&store.uri).await.unwrap();
        let queue = Queue::new(&kv, "mail");
        let finish = async |value: &str| {
            let job = tokio::time::timeout(Duration::from_secs(30), queue.next()).await.expect(value).unwrap();
            assert_eq!((job.text(), job.attempt), (Some(value), 1));
            job.finish().await.unwrap();
        };
        finish("first").await;
        finish("second").await;
        queue.revive(&queue.dead().await.unwrap()[0].key).await.unwrap();
        finish("doomed").await;
        assert_eq!(kv.count("mail").await.unwrap(), 0);
        kv.close().await.unwrap();
    });
}

fn dump(name: &str) {
    let store = Store::in_file(&[]);
    fs::write(store.directory.path().join("export"), bytes(name)).unwrap();
    assert_imports(&store, name);
}

fn directory(name: &str) {
    let (store, archive) = (Store::in_file(&[]), fixture::path(&format!("{name}.gz")));
    fixture::stdout(Command::new("tar").arg("-xzf").arg(archive).current_dir(&store.directory).output().unwrap());
    assert_imports(&store, name);
}

fn assert_imports(store: &Store, name: &str) {
    store.run(&["import", "export", "--make-permanent"]);
    let pairs = |rows: Vec<Row>| rows.into_iter().map(|row| (row.0, row.1)).collect::<Vec<_>>();
    assert_eq!(pairs(store.rows()), pairs(fixture::expected(name)));
}

fn cut_short() {
    let replay = bytes("0.1.0-439cbd7/replay.redb");
    let rolled_back = bytes("rollback/opened.redb");
    for (file, missing) in [(&replay, 4096), (&replay, JOURNAL), (&replay, JOURNAL + 4096), (&rolled_back, 4096)] {
        assert_refused(&file[..file.len() - missing], "may lack its newest writes");
    }
}

fn damaged_journal() {
    let mut file = bytes("0.1.0-439cbd7/replay.redb");
    let in_first_record = file.len() - JOURNAL + 100;
    file[in_first_record] ^= 1;
    assert_refused(&file, "are corrupt");
}

fn damaged_value() {
    let mut file = bytes("rollback/opened.redb");
    for at in 0..file.len() {
        if file[at..].starts_with(b"fifty years") {
            file[at] ^= 1;
        }
    }
    assert_error(&Store::in_file(&file), "the file is corrupt");
}

fn assert_refused(content: &[u8], why: &str) {
    let store = Store::in_file(content);
    assert_error(&store, why);
    assert!(fs::read(store.file()).unwrap() == content, "the file was changed");
}

fn assert_error(store: &Store, why: &str) {
    let output = store.try_run(&["snapshot"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "the file was opened");
    assert!(error.contains(why) && error.contains("keep it") && !error.contains("empty"), "{error}");
}
