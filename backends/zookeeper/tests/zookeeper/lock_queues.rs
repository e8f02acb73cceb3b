//! Tests how many requests it takes to read a long lock queue, and how large the replies are.

use std::sync::{Arc, Mutex};

use kvdb_core::recipes::LockInspector;
use kvdb_core::{Handle, KvdbExt, Options};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::*;

const REPLY_LIMIT: usize = 16 << 20;

/// The size of each frame that was sent in one direction.
type Frames = Arc<Mutex<Vec<usize>>>;

/// Copies frames until either side disconnects. A frame begins with its length.
async fn relay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, frames: Frames) -> std::io::Result<()> {
    loop {
        let length = from.read_u32().await?;
        frames.lock().unwrap().push(length as usize);
        to.write_u32(length).await?;
        tokio::io::copy(&mut (&mut from).take(length.into()), &mut to).await?;
    }
}

/// Relays each connection to the shared server.
async fn serve(listener: TcpListener, requests: Frames, replies: Frames) {
    loop {
        let (from_client, to_client) = listener.accept().await.unwrap().0.into_split();
        let (from_server, to_server) = TcpStream::connect(&server().endpoints()[0]).await.unwrap().into_split();
        tokio::spawn(relay(from_client, to_server, requests.clone()));
        tokio::spawn(relay(from_server, to_client, replies.clone()));
    }
}

/// The sizes of the frames of one read.
struct Traffic {
    requests: Vec<usize>,
    replies: Vec<usize>,
}

async fn handle_at(endpoint: String, domain: &str) -> Handle {
    let store = Arc::new(open_at(&[endpoint], &patient()).await);
    kvdb_test_helpers::open_handle("zookeeper", store, domain, &Options::new()).unwrap()
}

/// Queues `waiters` calls that each carry `value`, and reads their queue once on another handle.
async fn read_queue(waiters: usize, value: &str) -> Traffic {
    let domain = prefix();
    let kv = handle_at(server().endpoints().remove(0), &domain).await;
    let _held = kv.lock("job").ttl(SOON).value(value.to_owned()).await.unwrap();
    let mut calls = JoinSet::new();
    for _ in 0..waiters {
        let call = kv.clone();
        let value = value.to_owned();
        calls.spawn(async move { call.lock("job").ttl(SOON).value(value).wait(10 * SOON).await });
    }
    let inspector = LockInspector::new(&kv);
    until("every call is queued", async || inspector.list().await.unwrap()[0].waiters.len() == waiters).await;

    let requests = Frames::default();
    let replies = Frames::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(serve(listener, requests.clone(), replies.clone()));
    let reader = handle_at(address, &domain).await;
    reader.get("connected").await.unwrap();
    let take = |frames: &Frames| std::mem::take(&mut *frames.lock().unwrap());
    take(&requests);
    take(&replies);
    assert!(reader.lock_holder("job").await.unwrap().is_some());
    Traffic { requests: take(&requests), replies: take(&replies) }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_queue_of_100_small_waiters_is_read_with_at_most_30_requests() {
    let Traffic { requests, .. } = read_queue(100, "small").await;
    assert!((1..=30).contains(&requests.len()), "{} requests", requests.len());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_queue_of_large_values_keeps_to_the_limit_on_replies() {
    let Traffic { replies, .. } = read_queue(24, &"v".repeat(700_000)).await;
    assert!(replies.iter().sum::<usize>() > REPLY_LIMIT, "the queue fits in one reply: {replies:?}");
    assert!(replies.iter().all(|&bytes| bytes <= REPLY_LIMIT), "{replies:?}");
}
