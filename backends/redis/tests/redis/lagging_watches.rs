//! Tests watches that have fallen behind. They read the log over the same connection that carries the keep-alives.
//!
//! The tests are single-threaded, so every watch sends its request before the first reply is read.

use futures_util::{FutureExt, StreamExt};
use kvdb_core::{Changes, Feed, KeyRange, Revision, WatchSpec};

use super::*;

const WATCHES: u64 = 20;

/// About the size of the log.
const LOG_BYTES: u64 = 2 << 20;

/// A store behind a proxy. Its log has a small write for each watch, then large ones, then a write of the key `last`.
struct Busy {
    store: RedisBackend,
    way: Proxy,
    /// The revisions of the small writes.
    early: Vec<Revision>,
    _server: Server,
}

impl Busy {
    async fn start() -> Self {
        let server = Server::start(&[]);
        let direct = connect(&server.endpoint, &plain()).await;
        let mut early = Vec::new();
        for _ in 0..WATCHES {
            early.push(direct.put("early", "1").await.unwrap().modified_index);
        }
        fill(&direct, "large", 8, &vec![7; 256 << 10], None).await;
        let way = server.proxy();
        let store = open(&address(&way), &plain()).await.unwrap();
        write(&store, "last", "1").await.unwrap();
        Self { store, way, early, _server: server }
    }

    /// Opens a watch of `last` after each of these revisions. None has read anything yet.
    async fn watches(&self, revisions: impl Iterator<Item = &Revision>) -> Vec<Feed> {
        let mut feeds = Vec::new();
        for revision in revisions {
            let spec = WatchSpec::new(KeyRange::single("last".into()), Some(*revision), false);
            feeds.push(self.store.watch(&spec).await.unwrap());
        }
        feeds
    }
}

async fn expect_last(feed: &mut Feed) {
    loop {
        let next = timeout(SOON, feed.changes.next()).await.expect("a change in time");
        if let Changes::Batch { changes, .. } = next.unwrap().unwrap() {
            assert_eq!(changes.iter().map(|change| change.key().as_bytes()).collect::<Vec<_>>(), [b"last"]);
            return;
        }
    }
}

#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn watches_that_are_behind_share_a_read_of_the_log() {
    let busy = Busy::start().await;
    let mut feeds = busy.watches(busy.early.iter()).await;
    join_all(feeds.iter_mut().map(expect_last)).await;
    assert!(busy.way.bytes_down() < 2 * LOG_BYTES, "{} bytes", busy.way.bytes_down());
}

/// Each watch is further behind than the one before, so they can share nothing.
#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_call_does_not_wait_for_each_watch_that_is_behind() {
    let busy = Busy::start().await;
    let mut feeds = busy.watches(busy.early.iter().rev()).await;
    for feed in &mut feeds {
        assert!(feed.changes.next().now_or_never().is_none());
    }
    read(&busy.store, "last").await.unwrap();
    assert!(busy.way.bytes_down() < 3 * LOG_BYTES, "{} bytes", busy.way.bytes_down());
    // The watches that have asked first are not polled, or are dropped.
    feeds.drain(..5);
    for feed in feeds.iter_mut().rev() {
        expect_last(feed).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn one_read_of_the_log_has_a_limited_size() {
    let busy = Busy::start().await;
    let spec = WatchSpec::new(KeyRange::prefix(b"app/"), Some(busy.early[0]), false);
    busy.store.watch(&spec).await.unwrap().changes.next().await.unwrap().unwrap();
    assert!(busy.way.bytes_down() < LOG_BYTES * 2 / 3, "{} bytes", busy.way.bytes_down());
}
