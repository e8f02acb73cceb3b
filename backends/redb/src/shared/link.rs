//! The peer's end: one connection to the owner, which all calls of a handle share.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::TryStreamExt as _;
use kvdb_core::backend::{Bytes, Error, ErrorKind, Gate, Result, Retry};
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};

use super::socket;
use super::wire::{self, Call, Frames, PeerRequest, Reply, Response, VERSION, WINDOW, Welcome};
use crate::error::Failure;
use crate::history::HistoryLimits;

/// Each pending call's reply queue. Replies carry their flow-control cost, and the window bounds each queue.
type Waiting = HashMap<u64, UnboundedSender<(usize, Reply)>>;

#[derive(Debug)]
pub(super) struct Link {
    /// The owner's name for error messages.
    pub(super) owner: String,
    pub(super) welcome: Welcome,
    requests: UnboundedSender<Bytes>,
    /// `None` once the connection has ended.
    waiting: Mutex<Option<Waiting>>,
    end: OnceLock<End>,
    calls: AtomicU64,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Goodbye,
    Broken,
    /// This handle was closed.
    Closed,
}

/// Drives a link's I/O. Dropping it fails the pending calls.
pub(super) struct Connection {
    pub(super) link: Arc<Link>,
    frames: Frames,
    write: Option<OwnedWriteHalf>,
    requests: UnboundedReceiver<Bytes>,
}

pub(super) fn silent(owner: &str) -> Failure {
    let message =
        format!("{owner} serves the file and does not reply; if it is stopped, as by Ctrl-Z, continue or end it");
    Failure::new(ErrorKind::Timeout, message)
}

impl Connection {
    /// Proves write access to the file, waits until the owner has loaded the store, and queues the history limits.
    ///
    /// # Errors
    /// `Unsupported` if the owner has another version of the protocol.
    pub(super) async fn open(
        stream: UnixStream,
        owner: String,
        file: &File,
        limits: HistoryLimits,
    ) -> io::Result<Self> {
        socket::prove(&stream, file).await?;
        let (read, write) = stream.into_split();
        let mut frames = wire::frames(read);
        let welcome = frames.try_next().await?.ok_or(io::ErrorKind::ConnectionReset)?;
        let version: u32 = wire::decode(&welcome)?;
        if version != VERSION {
            let message = format!(
                "{owner} has version {version} of the protocol and this one {VERSION}: use one release of kvdb"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }
        let (welcome, accepts) = wire::decode_welcome(&welcome)?;
        let (sender, requests) = mpsc::unbounded_channel();
        let link = Link {
            owner,
            welcome,
            requests: sender,
            waiting: Mutex::new(Some(HashMap::new())),
            end: OnceLock::new(),
            calls: AtomicU64::new(0),
        };
        if accepts.history_limits && limits != HistoryLimits::default() {
            link.send(&PeerRequest::HistoryLimits(limits));
        }
        Ok(Self { link: Arc::new(link), frames, write: Some(write), requests })
    }

    /// Runs until the owner has gone.
    pub(super) async fn run(&mut self) {
        let Self { link, frames, write, requests } = self;
        let writing = async {
            if let Some(write) = write.take() {
                let _ = wire::write(write, |context| requests.poll_recv(context)).await;
            }
            // The owner's last replies may still be unread.
            std::future::pending().await
        };
        let reading = async {
            while let Some(frame) = frames.try_next().await? {
                let Response::Reply(id, reply) = wire::decode(&frame)? else { return Ok(End::Goodbye) };
                if let Some(call) = link.waiting.lock().as_ref().and_then(|waiting| waiting.get(&id)) {
                    let _ = call.send((wire::cost(&frame), reply));
                }
            }
            Ok(End::Broken)
        };
        let end: io::Result<End> = tokio::select! { end = reading => end, end = writing => end };
        let _ = link.end.set(end.unwrap_or(End::Broken));
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.link.end.set(End::Closed);
        self.link.waiting.lock().take();
    }
}

impl Link {
    fn send(&self, request: &PeerRequest) {
        // Ignore errors: if the connection has ended, the call finds out when its reply queue closes.
        let _ = self.requests.send(wire::encode(request));
    }

    /// Sends a call. An error means that it was not sent.
    pub(super) fn start(self: &Arc<Self>, call: Call) -> Result<Replies> {
        if Gate::queue_deadline().is_some_and(|deadline| deadline <= tokio::time::Instant::now()) {
            return Err(silent(&self.owner).error().with_retry(Retry::Safe));
        }
        let (id, (sender, queue)) = (self.calls.fetch_add(1, Ordering::Relaxed), mpsc::unbounded_channel());
        self.waiting.lock().as_mut().ok_or_else(wire::handed_over)?.insert(id, sender);
        let replies =
            Replies { link: Arc::clone(self), id, queue, if_lost: call.if_lost(), is_open: call.is_stream(), used: 0 };
        self.send(&PeerRequest::Call(id, call));
        Ok(replies)
    }
}

/// The replies to one call. Dropping it cancels a list, watch or backup; a write is still carried out.
pub(super) struct Replies {
    link: Arc<Link>,
    id: u64,
    queue: UnboundedReceiver<(usize, Reply)>,
    if_lost: Retry,
    /// Whether this is a stream that the owner is still sending.
    is_open: bool,
    /// Window bytes that were consumed but not yet credited back to the owner.
    used: usize,
}

impl Replies {
    /// Returns the next reply. Fails shortly before the current call's timeout, with an error that names the owner.
    pub(super) async fn in_time(&mut self) -> Result<Reply> {
        let Some(deadline) = Gate::queue_deadline() else { return self.next().await };
        let reply = tokio::time::timeout_at(deadline, self.next()).await;
        reply.unwrap_or_else(|_| Err(silent(&self.link.owner).error().with_retry(self.if_lost)))
    }

    /// Returns the next reply. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Reply> {
        let Some((cost, reply)) = self.queue.recv().await else { return Err(self.lost()) };
        self.is_open &= !matches!(reply, Reply::Done | Reply::Failed(_));
        self.used += cost;
        if self.is_open && self.used >= WINDOW / 2 {
            self.link.send(&PeerRequest::More(self.id, std::mem::take(&mut self.used)));
        }
        match reply {
            Reply::Failed(refusal) => Err(refusal.into()),
            reply => Ok(reply),
        }
    }

    fn lost(&self) -> Error {
        match self.link.end.get() {
            Some(End::Goodbye) => wire::handed_over(),
            Some(End::Closed) if self.if_lost == Retry::Safe => Gate::closed_error(),
            Some(End::Closed) => Gate::closed_error().with_retry(self.if_lost),
            _ => {
                let message = format!("{} served the file and ended before its reply", self.link.owner);
                Error::new(ErrorKind::Unavailable, message).with_retry(self.if_lost)
            }
        }
    }
}

impl Drop for Replies {
    fn drop(&mut self) {
        if let Some(waiting) = self.link.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
        if self.is_open {
            self.link.send(&PeerRequest::Cancel(self.id));
        }
    }
}
