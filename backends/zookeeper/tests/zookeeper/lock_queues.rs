//! Tests how many requests it takes to read a long lock queue, and how large the replies are.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::join_all;
use kvdb_core::{Handle, KvdbExt, Options};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const REPLY_LIMIT: usize = 16 << 20;

/// The size of each frame that was sent in one direction.
type Frames = Arc<Mutex<Vec<usize>>>;

/// Copies frames until either side disconnects. A frame begins with its length. From the first frame that is longer than
/// `stall_above`, frames are only recorded.
async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, frames: Frames, stall_above: u32) -> io::Result<()> {
    let mut is_stalled = false;
    loop {
        let length = from.read_u32().await?;
        frames.lock().unwrap().push(length as usize);
        is_stalled |= length > stall_above;
        let mut frame = (&mut from).take(length.into());
        if is_stalled {
            tokio::io::copy(&mut frame, &mut tokio::io::sink()).await?;
        } else {
            to.write_u32(length).await?;
            tokio::io::copy(&mut frame, &mut to).await?;
        }
    }
}

/// A proxy in front of the shared server, and the frames that it has received.
#[derive(Clone)]
struct Recorder {
    address: String,
    connections: Arc<AtomicUsize>,
    requests: Frames,
    replies: Frames,
}

impl Recorder {
    /// A connection stalls at its first request that is longer than `stall_above`.
    async fn start(stall_above: u32) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let recorder =
            Self { address, connections: Arc::default(), requests: Frames::default(), replies: Frames::default() };
        tokio::spawn(recorder.clone().serve(listener, stall_above));
        recorder
    }

    async fn serve(self, listener: TcpListener, stall_above: u32) {
        loop {
            let (from_client, to_client) = listener.accept().await.unwrap().0.into_split();
            let (from_server, to_server) = TcpStream::connect(&server().endpoints()[0]).await.unwrap().into_split();
            self.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(relay(from_client, to_server, self.requests.clone(), stall_above));
            tokio::spawn(relay(from_server, to_client, self.replies.clone(), u32::MAX));
        }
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

    let recorder = Recorder::start(u32::MAX).await;
    let reader = handle_at(recorder.address.clone(), &domain).await;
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
    const READ_BYTES: u32 = 5_000;
    let prefix = prefix();
    let waiters = (0..16).map(|n| Key::from(format!("{prefix}_kvdb/lock/job/{n}")));
    let others = (0..8).map(|n| Key::from(format!("{prefix}{n:0800}")));
    let keys: Vec<Key> = waiters.chain(others).collect();
    drop(commit(&open().await, vec![], keys.iter().map(|key| put(key, "1")).collect()).await);

    let recorder = Recorder::start(READ_BYTES).await;
    let store = open_at(std::slice::from_ref(&recorder.address), &patient()).await;
    assert!(get(&store, &keys[0]).await.is_some());
    let connections = recorder.connections.load(Ordering::Relaxed);
    let sent = || recorder.requests.lock().unwrap().iter().filter(|&&bytes| bytes > READ_BYTES as usize).count();
    tokio::select! {
        _ = join_all((0..READS).map(|_| store.get_together(&keys))) => panic!("the reads have ended, {} were sent", sent()),
        () = until("every read is in flight", async || sent() >= READS) => {}
    }
    assert_eq!(recorder.connections.load(Ordering::Relaxed), connections, "some reads waited for a new connection");
}
