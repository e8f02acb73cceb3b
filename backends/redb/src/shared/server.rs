//! The owner's end: a thread that executes peers' calls.
//!
//! The thread has its own runtime, so an app that blocks its runtime does not stall other processes. Each peer has its own
//! task and reply queue, so a peer that stops reading delays only itself.

use std::collections::HashMap;
use std::fs::Metadata;
use std::io::{self, Read as _};
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::backend::{Backend as _, BoxStream, Bytes, Error, ErrorKind, Result, check_batch, check_txn};
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use super::socket::{self, Socket};
use super::wire::{self, Accepts, Call, Frames, PeerRequest, Reply, Response, VERSION, WINDOW, Welcome};
use crate::error::Failure;
use crate::history::HistoryLimits;
use crate::request::WriterRequest;
use crate::{RedbBackend, RedbConfig, backup};

/// How long a peer has to prove access (`ADMISSION`), and to read its last replies when the owner closes (`LINGER`).
const ADMISSION: Duration = Duration::from_secs(10);
const LINGER: Duration = Duration::from_secs(2);

/// Per-peer limits on concurrent calls and queued replies.
const CALLS: usize = 1_024;
const REPLIES: usize = 16;

/// How often an idle watch reports its revision. The watch resumes from that revision after a take-over, so it must still
/// be in the history.
const PROGRESS: Duration = Duration::from_millis(200);

/// How often the owner checks that its socket is still there.
const CHECK: Duration = Duration::from_millis(200);

/// Serves peers until the sender of `leave` is dropped, the store ends, or an owner without a socket is asked to hand over.
/// Then closes the file and sends the result to the returned receiver.
pub(super) fn start(
    backend: Arc<RedbBackend>,
    socket: Socket,
    leave: oneshot::Receiver<!>,
) -> io::Result<oneshot::Receiver<Result<()>>> {
    let file = socket.file.metadata()?;
    // An early return would drop the runtime in async code, which panics without this guard.
    let runtime = DropGuard::new(Builder::new_current_thread().enable_all().build()?, Runtime::shutdown_background);
    let (done, result) = oneshot::channel();
    let serve = move || drop(done.send(runtime.block_on(serve(backend, socket, file, leave))));
    std::thread::Builder::new().name("kvdb-redb-peers".to_owned()).spawn(serve)?;
    Ok(result)
}

async fn serve(
    backend: Arc<RedbBackend>,
    mut socket: Socket,
    file: Metadata,
    leave: oneshot::Receiver<!>,
) -> Result<()> {
    let mut listener = socket.first_listener.take().and_then(|listener| UnixListener::from_std(listener).ok());
    let (mut peers, mut check, makes_way) = (JoinSet::new(), tokio::time::interval(CHECK), Notify::new());
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let closing = async {
        tokio::select! {
            _ = leave => backend.close().await,
            () = makes_way.notified() => backend.close().await,
            // Leave the gate open, so that the owner's own calls keep returning the store's failure.
            () = backend.store.ended() => backend.join_writer().await,
        }
    };
    let mut closing = std::pin::pin!(closing);
    let result = loop {
        tokio::select! {
            biased;
            result = &mut closing => break result,
            // Once the store has ended, the socket path may belong to the next owner.
            _ = check.tick(), if backend.gate.check().is_ok() && backend.store.failure().is_none() => {
                if listener.is_none() || !socket.is_found() || socket.has_old_rights() {
                    listener = socket.bind().and_then(UnixListener::from_std).ok();
                }
                if listener.is_none() && socket.has_new_request() {
                    makes_way.notify_one();
                }
            }
            Some(_) = peers.join_next() => {}
            Some(accepted) = OptionFuture::from(listener.as_ref().map(UnixListener::accept)) => match accepted {
                Ok((stream, _)) => drop(peers.spawn(serve_peer(Arc::clone(&backend), stream, file.clone()))),
                // We are out of descriptors. Peers wait in the backlog.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            },
        }
    };
    drop((listener, socket));
    let _ = timeout(LINGER, async { while peers.join_next().await.is_some() {} }).await;
    result
}

async fn serve_peer(backend: Arc<RedbBackend>, stream: UnixStream, file: Metadata) -> io::Result<()> {
    let store = Arc::clone(&backend.store);
    tokio::select! {
        biased;
        () = store.ended() => return Ok(()),
        admitted = timeout(ADMISSION, socket::admit(&stream, &file)) => admitted??,
    }
    let (read, write) = stream.into_split();
    let (replies, mut queue) = mpsc::channel(REPLIES);
    let mut peer = Peer {
        backend,
        replies,
        calls: JoinSet::new(),
        streams: JoinSet::new(),
        windows: HashMap::new(),
        limits: None,
    };
    let calls = async move {
        let welcome = Welcome { version: VERSION, store: store.facts.store, epoch: store.facts.epoch };
        let _ = peer.replies.send(wire::encode(&(welcome, Accepts { history_limits: true }))).await;
        tokio::select! {
            biased;
            () = store.ended() => {}
            // The peer disconnected or sent an invalid request.
            _ = peer.read(wire::frames(read)) => {}
        }
        peer.streams.shutdown().await;
        let mut are_all_answered = true;
        while let Some(call) = peer.calls.join_next().await {
            are_all_answered &= call.is_ok();
        }
        if are_all_answered {
            let _ = peer.replies.send(wire::encode(&Response::Goodbye)).await;
        }
    };
    let written = async move { wire::write(write, |context| queue.poll_recv(context)).await };
    tokio::join!(calls, written).1
}

/// One peer's in-flight calls.
struct Peer {
    backend: Arc<RedbBackend>,
    replies: mpsc::Sender<Bytes>,
    calls: JoinSet<()>,
    /// Each task returns its call id.
    streams: JoinSet<u64>,
    windows: HashMap<u64, (Arc<Semaphore>, tokio::task::AbortHandle)>,
    /// The peer's history limits, until its first write.
    limits: Option<HistoryLimits>,
}

impl Peer {
    /// Starts calls in request order. If this is cancelled, every call is either in `calls` or has written nothing.
    async fn read(&mut self, mut frames: Frames) -> io::Result<()> {
        while let Some(frame) = frames.try_next().await? {
            while self.calls.try_join_next().transpose()?.is_some() {}
            while let Some(ended) = self.streams.try_join_next() {
                ended.iter().for_each(|id| drop(self.windows.remove(id)));
            }
            match wire::decode(&frame)? {
                PeerRequest::Call(id, call) if call.is_stream() => self.start_stream(id, call),
                // A get never waits, so it needs no task. Reserve queue space before loading the value.
                PeerRequest::Call(id, call @ Call::Get(..)) => {
                    let room = self.replies.reserve().await.map_err(io::Error::other)?;
                    room.send(encode(id, single(&self.backend, call).await));
                }
                PeerRequest::Call(id, call) => {
                    if let Some(limits) = self.limits.take_if(|_| call.is_write()) {
                        self.backend.store.queue.send(WriterRequest::DeferLimits(limits));
                    }
                    if self.calls.len() >= CALLS {
                        self.calls.join_next().await.transpose()?;
                    }
                    let (backend, replies) = (Arc::clone(&self.backend), self.replies.clone());
                    self.calls.spawn(async move { drop(replies.send(encode(id, single(&backend, call).await)).await) });
                }
                PeerRequest::HistoryLimits(limits) => {
                    self.backend.store.queue.send(WriterRequest::RaiseLimits(limits));
                    self.limits = Some(limits);
                }
                PeerRequest::More(id, bytes) => {
                    self.windows.get(&id).iter().for_each(|(window, _)| window.add_permits(bytes.min(WINDOW)))
                }
                PeerRequest::Cancel(id) => self.windows.remove(&id).iter().for_each(|(_, task)| task.abort()),
            }
        }
        Ok(())
    }

    fn start_stream(&mut self, id: u64, call: Call) {
        let window = Arc::new(Semaphore::new(WINDOW));
        let (backend, replies, left) = (Arc::clone(&self.backend), self.replies.clone(), Arc::clone(&window));
        let task = self.streams.spawn(async move {
            let mut items = several(backend, call).await.unwrap_or_else(|error| stream::iter([Err(error)]).boxed());
            loop {
                let item = items.next().await.unwrap_or(Ok(Reply::Done));
                let is_last = matches!(item, Ok(Reply::Done) | Err(_));
                let frame = encode(id, item);
                let cost = u32::try_from(wire::cost(&frame)).unwrap_or(u32::MAX);
                let has_room = left.acquire_many(cost).await.map(tokio::sync::SemaphorePermit::forget).is_ok();
                if !has_room || replies.send(frame).await.is_err() || is_last {
                    return id;
                }
            }
        });
        self.windows.insert(id, (window, task));
    }
}

fn encode(id: u64, result: Result<Reply>) -> Bytes {
    wire::encode(&Response::Reply(id, result.unwrap_or_else(Reply::from)))
}

fn wrong_call() -> Error {
    Error::new(ErrorKind::Internal, "the call has another number of replies: report this")
}

async fn single(backend: &RedbBackend, call: Call) -> Result<Reply> {
    // The peer has already enforced its own value size limit.
    let limits = || RedbConfig { max_value_bytes: usize::MAX, ..RedbConfig::default() }.limits();
    // A peer's writes go directly to the store, because the backend's methods would apply the owner's history limits.
    let store = || backend.gate.check().map(|()| &backend.store);
    Ok(match call {
        Call::Get(key, read) => Reply::Fetched(backend.get(&key, &read).await?),
        Call::Commit(batch) => {
            check_batch(&batch, &limits())?;
            Reply::Outcome(backend.store.commit(&batch).await?)
        }
        Call::Txn(txn) => {
            check_txn(&txn, &limits())?;
            Reply::Txn(backend.store.txn(&txn).await?)
        }
        Call::Grant(ttl) => {
            let (lease, ttl) = store()?.change_lease(move |stage| stage.grant(ttl)).await?;
            Reply::Lease(lease, ttl)
        }
        Call::KeepAlive(lease) => Reply::Ttl(store()?.change_lease(move |stage| stage.keep_alive(&lease)).await?),
        Call::Revoke(lease) => store()?.change_lease(move |stage| stage.revoke(&lease)).await.map(|()| Reply::Done)?,
        Call::LeaseInfo(lease) => Reply::LeaseInfo(backend.lease_info(&lease).await?),
        Call::Compact(before) => backend.compact(before).await.map(|()| Reply::Done)?,
        Call::List(..) | Call::Watch(_) | Call::Backup => return Err(wrong_call()),
    })
}

async fn several(backend: Arc<RedbBackend>, call: Call) -> Result<BoxStream<'static, Result<Reply>>> {
    match call {
        Call::List(range, scan) => Ok(backend.list(&range, &scan).map_ok(Reply::Page).boxed()),
        Call::Watch(spec) => {
            let feed = kvdb_mvcc::watch_with_progress(&backend.store, &backend.gate, &spec, Some(PROGRESS))?;
            let changes = feed.changes.map_ok(Reply::Changes).map_err(wire::as_outage);
            Ok(stream::iter([Ok(Reply::Watching(feed.revision))]).chain(changes).boxed())
        }
        // The peer writes the backup file, so that its own permissions apply.
        Call::Backup => {
            let written = tokio::task::spawn_blocking(move || backup::to_scratch(&backend.store)).await;
            let file = written.map_err(backup::broke_off)??;
            let chunks = std::iter::from_fn(move || {
                let mut chunk = Vec::new();
                match (&file).take(1 << 20).read_to_end(&mut chunk) {
                    Ok(0) => None,
                    Ok(_) => Some(Ok(Reply::Chunk(chunk.into()))),
                    Err(error) => Some(Err(Failure::from(error).error())),
                }
            });
            Ok(stream::iter(chunks).boxed())
        }
        _ => Err(wrong_call()),
    }
}
