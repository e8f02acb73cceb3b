//! Tests how `kvdb locks` lists a set of shards.

use kvdb::recipes::{Shard, Shards};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::command::{Kvdb, until};

const STORE: &str = "redb:kvdb.redb";

/// Returns the cells of each row.
fn rows(kvdb: &Kvdb, arguments: &[&str]) -> Vec<Vec<String>> {
    let out = kvdb.ok(&[&["--store", STORE, "locks"], arguments].concat());
    let cells = |line: &str| line.trim_matches('│').split('┆').map(|cell| cell.trim().to_owned()).collect();
    out.lines().filter(|line| line.starts_with('│')).skip(1).map(cells).collect()
}

#[test]
fn a_set_of_shards_is_one_entry_and_its_name_lists_the_single_shards() {
    let kvdb = Kvdb::new();
    let mut other =
        kvdb.start(&["--store", STORE, "lock", "nightly", "--ttl", "1h", "--", "sh", "-c", "echo up; exec sleep 600"]);
    assert_eq!(other.line(), "up");
    let runtime = Runtime::new().unwrap();
    let kv =
        runtime.block_on(kvdb::connect(&format!("redb:{}?shared=true", kvdb.path("kvdb.redb").display()))).unwrap();
    // The work ignores `leaving`, so a member that stops keeps its shards.
    let join = |id: &str| {
        let hour = std::time::Duration::from_secs(3600);
        let set = Shards::new(&kv, "in/gest", 12).id(id).address(format!("{id}:80")).ttl(hour).drain(hour);
        let (stop, stopped) = oneshot::channel::<()>();
        runtime
            .spawn(async move { set.run_until(stopped, |_: Shard| std::future::pending::<kvdb::Result<()>>()).await });
        stop
    };
    let shows = |expected: &[&str]| {
        until(&format!("the table shows {expected:?}"), || {
            let rows = rows(&kvdb, &[]);
            let shown = rows.iter().skip(1).map(|row| row[..4].join("|"));
            (rows[0][..3] == ["nightly", "lock", "holds"] && shown.eq(expected.iter().copied())).then_some(())
        });
    };
    let set = "in/gest|shard|12 of 12 owned|";
    let first = join("a");
    shows(&[set, "||holds 12 (0-11)|a (a:80)"]);
    // It joins again with another record, and keeps its shards.
    let first_row = || rows(&kvdb, &["in/gest"]).swap_remove(0);
    let before = first_row();
    kvdb.ok(&["--store", STORE, "locks", "break", "in/gest/members", "--token", &before[5], "--yes"]);
    until("it has joined again", || Some(first_row()).filter(|row| row[0] == before[0] && row[5] != before[5]));
    shows(&[set, "||holds 12 (0-11)|a (a:80)"]);
    let _second = join("b\u{1b}");
    shows(&[set, "||holds 12 (0-11)|a (a:80)", "||standby|b\\x1b (b\\u{1b}:80)"]);
    drop(first);
    shows(&[set, "||drains 12 (0-11)|a (a:80)", "||standby|b\\x1b (b\\u{1b}:80)"]);

    let single = rows(&kvdb, &["in/gest"]);
    let names = ["members".to_owned()].into_iter().chain((0..12).map(|number| number.to_string()));
    assert_eq!(
        Vec::from_iter(single.iter().map(|row| row[0].clone())),
        Vec::from_iter(names.map(|it| format!("in/gest/{it}")))
    );
    assert_eq!(kvdb.ok(&["--store", STORE, "--json", "locks"]).lines().count(), 14);
    assert_eq!(rows(&kvdb, &["nightly"]).len(), 1);

    kvdb.ok(&["--store", STORE, "locks", "break", "in/gest/3", "--token", &single[4][5], "--yes"]);
    shows(&[set, "||drains 11 (0-2, 4-11)|a (a:80)", "||holds 1 (3)|b\\x1b (b\\u{1b}:80)"]);
}
