//! Tests concurrent puts that share a statement.

use futures_util::future::join_all;
use kvdb_core::{Handle, KvdbExt, Options, Retry};
use kvdb_servers::Proxy;

use super::earlier_levels::app;
use super::shared_server::{create_at_level, handle, sql};
use super::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Creates the keys at the same time, and returns how many of the server's transactions have written them.
async fn transactions_of_creates(kv: &Handle, config: &PostgresConfig) -> String {
    kv.put("first", "").await.unwrap();
    join_all(KEYS.map(async |key| kv.create(key, key).await.unwrap())).await;
    let counts =
        "SELECT count(DISTINCT revision), count(DISTINCT xmin::text) FROM @.log WHERE value = key AND key <> ''";
    sql(server(), config, counts)
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn concurrent_creates_share_a_statement_but_no_revision() {
    let config = owner();
    let kv = handle(server(), &config, Options::new()).await;
    assert_eq!(transactions_of_creates(&kv, &config).await, "5|1");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_store_that_is_not_migrated_runs_each_put_by_itself() {
    let config = owner();
    create_at_level(server(), &config, 5);
    assert_eq!(transactions_of_creates(&app(&config).await, &config).await, "5|5");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_put_that_the_server_refuses_fails_alone() {
    let config = owner();
    let kv = handle(server(), &config, Options::new()).await;
    kv.put("first", "").await.unwrap();
    sql(server(), &config, "ALTER TABLE @.head ADD CHECK (key <> 'b')");
    let written = join_all(KEYS.map(async |key| kv.put(key, "").await.ok()?.version)).await;
    assert_eq!(written, [Some(1), None, Some(1), Some(1), Some(1)]);
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_set_does_not_ignore_a_guard_on_another_key() {
    let store = open(server(), &owner()).await;
    write(&store, "cancel", "").await;
    let create = |key: &'static str, unless: &str| {
        commit(&store, vec![Guard::Absent(key.into()), Guard::Absent(unless.into())], put(key, "", None))
    };
    for (creates, expected) in [
        ([create("e", "x"), create("a", "cancel"), create("b", "y")], [true, false, true]),
        ([create("f", "x"), create("c", "d"), create("d", "c")], [true, true, false]),
    ] {
        let outcomes = join_all(creates).await.into_iter().map(|outcome| outcome.unwrap() != Outcome::Conflict);
        assert_eq!(outcomes.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_puts_of_a_set_without_a_reply_are_ambiguous_and_are_not_repeated() {
    let config = with!(owner(), connections = 1);
    let way = Proxy::start(server().member(0).unwrap().port()).unwrap();
    let store = PostgresBackend::open(&[format!("127.0.0.1:{}", way.port())], &config).await.unwrap();
    let put_all = || join_all(KEYS.map(|key| commit(&store, Vec::new(), put(key, "", None))));
    // A statement is prepared at its second use, which needs a reply.
    for _ in 0..3 {
        assert!(put_all().await.iter().all(Result::is_ok));
    }
    let versions = || sql(server(), &config, "SELECT DISTINCT version FROM @.entries");
    way.drop_replies(SOON);
    let lose_reply = async {
        until("the set is applied", async || versions() == "4").await;
        way.heal().unwrap();
    };
    let (written, ()) = tokio::join!(put_all(), lose_reply);
    assert!(written.into_iter().all(|result| result.unwrap_err().retry() == Retry::Ambiguous));
    assert_eq!(versions(), "4");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn a_write_that_times_out_while_the_handle_connects_is_never_sent() {
    let config = owner();
    let way = Proxy::start(server().member(0).unwrap().port()).unwrap();
    let store = PostgresBackend::open(&[format!("127.0.0.1:{}", way.port())], &config).await.unwrap();
    let kv = kvdb_test_helpers::open_handle("postgres", std::sync::Arc::new(store), "", &Options::new()).unwrap();
    kv.put("first", "").await.unwrap();
    way.cut().unwrap();
    until("the handle has lost its connections", async || {
        kv.get("a").timeout(Duration::from_millis(100)).await.is_err()
    })
    .await;
    way.heal().unwrap();
    way.stall();
    assert_eq!(kv.put("a", "").timeout(Duration::from_secs(2)).await.unwrap_err().retry(), Retry::Safe);
    way.heal().unwrap();
    kv.put("b", "").await.unwrap();
    assert_eq!(kv.keys("").await.unwrap(), ["b", "first"]);
}
