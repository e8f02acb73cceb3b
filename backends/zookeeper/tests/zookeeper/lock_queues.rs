//! Tests how many requests it takes to read a long lock queue, and how large the replies are.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Hook, Proxy, Verdict};

use super::relay::{is_text, message_length};
use super::*;

const REPLY_LIMIT: usize = 16 << 20;

/// The size of each frame that was sent in one direction.
type Frames = Arc<Mutex<Vec<usize>>>;

/// Records the frames of one connection. From the first request that is longer than `stall_above`, it forwards no requests.
struct Meter {
    requests: Frames,
    replies: Frames,
    stall_above: usize,
    is_stalled: AtomicBool,
}

impl Hook for Meter {
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn reply_length(&self, received: &[u8]) -> Option<usize> {
        message_length(received)
    }

    fn request(&self, request: Vec<u8>) -> Verdict {
        if record(&self.requests, &request).is_some_and(|size| size > self.stall_above) {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
        Verdict::Forward(if self.is_stalled.load(Ordering::Relaxed) { Vec::new() } else { request })
    }

    fn reply(&self, reply: Vec<u8>) -> Verdict {
        record(&self.replies, &reply);
        Verdict::Forward(reply)
    }
}

/// Records and returns the size of a frame, without the four bytes of its length.
fn record(frames: &Frames, message: &[u8]) -> Option<usize> {
    let size = (!is_text(message)).then(|| message.len() - 4);
    frames.lock().unwrap().extend(size);
    size
}

/// A proxy in front of the shared server, and the frames that it has received.
struct Recorder {
    proxy: Proxy,
    requests: Frames,
    replies: Frames,
}

impl Recorder {
    /// A connection stalls at its first request that is longer than `stall_above`.
    fn start(stall_above: usize) -> Self {
        let requests = Frames::default();
        let replies = Frames::default();
        let new_meter = {
            let requests = Arc::clone(&requests);
            let replies = Arc::clone(&replies);
            move || Meter {
                requests: Arc::clone(&requests),
                replies: Arc::clone(&replies),
                stall_above,
                is_stalled: false.into(),
            }
        };
        Self { proxy: Proxy::with_hook(server().member(0).unwrap().port(), new_meter).unwrap(), requests, replies }
    }

    /// Returns the frames since the previous call.
    fn take(&self) -> Traffic {
        let take = |frames: &Frames| std::mem::take(&mut *frames.lock().unwrap());
        Traffic { requests: take(&self.requests), replies: take(&self.replies) }
    }
}

/// The sizes of some frames.
struct Traffic {
    requests: Vec<usize>,
    replies: Vec<usize>,
}

async fn handle_at(endpoint: String, domain: &str) -> Handle {
    let store = Arc::new(open_at(&[endpoint], &patient()).await);
    kvdb_test_helpers::open_handle("zookeeper", store, domain, &Options::new()).unwrap()
}

/// Reads a queue of `waiters` records that each carry `value`. They are copies of the holder's record, because real waiters
/// would each read the queue, and flood the server.
async fn read_queue(waiters: usize, value: &str) -> Traffic {
    let domain = prefix();
    let kv = handle_at(server().endpoints().remove(0), &domain).await;
    let _held = kv.lock("job").ttl(SOON).value(value.to_owned()).await.unwrap();
    let store = open_at(&server().endpoints(), &patient()).await;
    let (entries, _) = listed(&store, &KeyRange::prefix(domain.as_bytes())).await;
    let holder = entries.iter().find(|entry| entry.lease.is_some()).unwrap();
    for n in 0..waiters {
        let key = Key::from(format!("{}{n}", holder.key));
        let copy = Op::Put { key, value: holder.value.clone(), lease: None, previous: false };
        drop(written(&store, vec![], copy).await);
    }

    let recorder = Recorder::start(usize::MAX);
    let reader = handle_at(recorder.proxy.endpoint(), &domain).await;
    reader.get("connected").await.unwrap();
    recorder.take();
    assert!(reader.lock_holder("job").await.unwrap().is_some());
    recorder.take()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_queue_of_100_small_waiters_is_read_with_at_most_30_requests() {
    let Traffic { requests, replies } = read_queue(100, &"v".repeat(500)).await;
    assert!(replies.iter().sum::<usize>() > 100 * 500, "the queue was not read: {replies:?}");
    assert!(requests.len() <= 30, "{} requests", requests.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_queue_of_large_values_keeps_to_the_limit_on_replies() {
    let Traffic { replies, .. } = read_queue(24, &"v".repeat(700_000)).await;
    assert!(replies.iter().sum::<usize>() > REPLY_LIMIT, "the queue fits in one reply: {replies:?}");
    assert!(replies.iter().all(|&bytes| bytes <= REPLY_LIMIT), "{replies:?}");
}

/// A session has room for 64 MiB in flight, so it could send only seven of these reads if each other znode counted as 1 MiB.
#[tokio::test]
#[ignore = "needs: zookeeper; run: gate"]
async fn small_znodes_that_are_read_with_a_queue_leave_room_for_concurrent_reads() {
    const READS: usize = 20;
    const READ_BYTES: usize = 5_000;
    let prefix = prefix();
    let waiters = (0..16).map(|n| Key::from(format!("{prefix}_kvdb/lock/job/{n}")));
    let others = (0..8).map(|n| Key::from(format!("{prefix}{n:0800}")));
    let keys: Vec<Key> = waiters.chain(others).collect();
    drop(commit(&open().await, vec![], keys.iter().map(|key| put(key, "1")).collect()).await);

    let recorder = Recorder::start(READ_BYTES);
    let store = open_at(&[recorder.proxy.endpoint()], &patient()).await;
    assert!(get(&store, &keys[0]).await.is_some());
    let connections = recorder.proxy.connections();
    let sent = || recorder.requests.lock().unwrap().iter().filter(|&&bytes| bytes > READ_BYTES).count();
    tokio::select! {
        _ = join_all((0..READS).map(|_| store.get_together(&keys))) => panic!("the reads have ended, {} were sent", sent()),
        () = until("every read is in flight", async || sent() >= READS) => {}
    }
    assert_eq!(recorder.proxy.connections(), connections, "some reads waited for a new connection");
}
