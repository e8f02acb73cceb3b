//! Tests that a single poll serves all of a handle's watches.

use futures_util::future::join_all;
use kvdb_servers::Proxy;

use super::*;

const WATCHES: u64 = 1_000;

/// A read of the log takes more than twice as many bytes.
const MOST_BYTES: u64 = 60 * WATCHES;

/// Waits until a feed has reported progress up to this revision.
async fn progress(feed: &mut Feed, wanted: Revision) {
    loop {
        match tokio::time::timeout(SOON, feed.changes.next()).await.unwrap().unwrap().unwrap() {
            Changes::Progress(revision) if revision >= wanted => return,
            Changes::Progress(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

async fn quiet_watches_advance_without_calls(port: u16) {
    let config = owner();
    let writer = open(server(), &config).await;
    write(&writer, "a", "1").await;
    let proxy = Proxy::start(port).unwrap();
    let store = PostgresBackend::open(&[format!("127.0.0.1:{}", proxy.port())], &config).await.unwrap();
    let keys = (0..WATCHES).map(|number| KeyRange::single(format!("k{number:04}").into()));
    let mut feeds = join_all(keys.map(|key| watch(&store, key, None))).await;
    let mut advance = async || {
        let unrelated = write(&writer, "k0500-unrelated", "1").await;
        join_all(feeds.iter_mut().map(|feed| progress(feed, unrelated))).await;
    };
    // Each watch reads once when its handle begins to listen.
    advance().await;
    let before = proxy.bytes_up();
    advance().await;
    let sent = proxy.bytes_up() - before;
    assert!(sent < MOST_BYTES, "{sent} bytes");

    write(&writer, "k0999", "1").await;
    assert_eq!(changes(feeds.last_mut().unwrap()).await, ["+k0999"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn quiet_watches_advance_without_calls_of_their_own() {
    quiet_watches_advance_without_calls(server().member(0).unwrap().port()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn behind_a_pooler_an_unrelated_write_wakes_no_watch() {
    let pooler = server().pgbouncer().unwrap();
    quiet_watches_advance_without_calls(pooler.endpoint().rsplit(':').next().unwrap().parse().unwrap()).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres, pgbouncer; run: gate"]
async fn a_change_behind_more_writes_than_a_poll_reads_is_delivered() {
    let config = owner();
    let pooler = server().pgbouncer().unwrap();
    let writer = open(server(), &config).await;
    let store = PostgresBackend::open(&[pooler.endpoint()], &config).await.unwrap();
    let start = write(&writer, "m", "1").await;
    let mut first = watch(&store, KeyRange::single("a".into()), Some(start)).await;
    let mut last = watch(&store, KeyRange::single("z".into()), Some(start)).await;
    for feed in [&mut first, &mut last] {
        progress(feed, start).await;
        assert!(futures_util::poll!(feed.changes.next()).is_pending());
    }
    let ops = (0..500).map(|number| put(&format!("m{number}"), "", None)).chain([put("z", "1", None)]).collect();
    writer.commit(&Batch { guards: Vec::new(), ops }).await.unwrap();
    assert_eq!(changes(&mut last).await, ["+z"]);
}
