//! The queue of the writer thread.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use kvdb_core::backend::{
    Batch, Bytes, Error, LeaseId, NativeOp, NativeReply, NativeTxn, Op, Outcome, Result, Revision,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::error::Failure;
use crate::history::HistoryLimits;

/// Where the result goes. If the caller has cancelled, the request is still carried out.
pub(crate) type Reply<T> = oneshot::Sender<Result<T>>;

#[derive(Debug)]
pub(crate) enum Request {
    Commit {
        batch: Batch,
        reply: Reply<Outcome>,
        room: OwnedSemaphorePermit,
    },
    Txn {
        txn: NativeTxn,
        reply: Reply<NativeReply>,
        room: OwnedSemaphorePermit,
    },
    Grant {
        ttl: Duration,
        reply: Reply<(LeaseId, Duration)>,
    },
    KeepAlive {
        lease: LeaseId,
        reply: Reply<Duration>,
    },
    Revoke {
        lease: LeaseId,
        reply: Reply<()>,
    },
    Compact {
        before: Revision,
        reply: Reply<()>,
    },
    /// A peer with these history limits has connected.
    #[cfg_attr(not(unix), expect(dead_code, reason = "only a shared file has peers"))]
    RaiseLimits(HistoryLimits),
    /// A handle with these history limits is about to write.
    DeferLimits(HistoryLimits),
    /// Check the clock and the file again.
    Wake,
    /// Finish the requests before this one, then end.
    Close,
}

/// A row's overhead: its header and its share of the branch pages.
const ROW: usize = 128;

impl Request {
    /// Estimates how many bytes the request adds to the file. Deletions and lease requests count as 0.
    pub(crate) fn adds(&self) -> u64 {
        let put = |op: &Op| if matches!(op, Op::Put { .. }) { size(op) + ROW } else { 0 };
        let bytes = match self {
            Self::Commit { batch, .. } => batch.ops.iter().map(put).sum(),
            Self::Txn { txn, .. } => txn_size(txn),
            _ => 0,
        };
        bytes as u64
    }

    /// Returns whether the request changes a key or a lease.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Commit { batch, .. } => !batch.ops.is_empty(),
            Self::Txn { txn, .. } => has_write(txn),
            Self::Grant { .. } | Self::KeepAlive { .. } | Self::Revoke { .. } => true,
            Self::Compact { .. } | Self::RaiseLimits(_) | Self::DeferLimits(_) | Self::Wake | Self::Close => false,
        }
    }
}

type Sender = Box<dyn FnOnce(Option<Error>)>;

/// The result of a request, to be sent once its group is on disk.
pub(crate) struct Response {
    send: Sender,
    room: Option<OwnedSemaphorePermit>,
}

impl Response {
    /// Sends an error instead of the result, because nothing was written.
    pub(crate) fn refuse(self, error: Error) {
        (self.send)(Some(error));
    }

    pub(crate) fn new<T: 'static>(reply: Reply<T>, result: Result<T>) -> Self {
        let send = Box::new(move |error: Option<Error>| {
            // Fails if the caller has cancelled.
            drop(reply.send(error.map_or(result, Err)));
        });
        Self { send, room: None }
    }

    /// Holds the queue permit until the result is sent, because the request uses memory until then.
    pub(crate) fn holding(mut self, room: OwnedSemaphorePermit) -> Self {
        self.room = Some(room);
        self
    }

    /// Sends the result, or `failure` if the group failed.
    pub(crate) fn send(self, failure: Option<&Failure>) {
        drop(self.room);
        (self.send)(failure.map(Failure::ambiguous));
    }
}

/// The queue's sending half. The queue is bounded by total bytes.
#[derive(Debug)]
pub(crate) struct Queue {
    sender: mpsc::Sender<Request>,
    room: Arc<Semaphore>,
    size: u32,
}

/// Bytes per permit. Permits cover more than one byte because they are acquired as a `u32`.
const UNIT: usize = 1024;

/// Why a request got no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lost {
    /// The thread never received it.
    Unsent,
    /// The thread ended while it had the request.
    InFlight,
}

impl Queue {
    pub(crate) fn new(bytes: usize) -> (Self, mpsc::Receiver<Request>) {
        let (sender, receiver) = mpsc::channel();
        let size = u32::try_from((bytes / UNIT).max(1)).unwrap_or(u32::MAX);
        (Self { sender, room: Arc::new(Semaphore::new(size as usize)), size }, receiver)
    }

    /// Waits for queue space, enqueues the batch, and waits for its outcome. If the future is dropped before the batch is
    /// queued, nothing is written. If it is dropped later, the whole batch still runs.
    pub(crate) async fn commit(&self, batch: &Batch) -> Result<Result<Outcome>, Lost> {
        let room = self.room_for(batch.ops.iter().map(size).sum()).await?;
        self.ask(|reply| Request::Commit { batch: batch.clone(), reply, room }).await
    }

    pub(crate) async fn txn(&self, txn: &NativeTxn) -> Result<Result<NativeReply>, Lost> {
        let room = self.room_for(txn_size(txn)).await?;
        self.ask(|reply| Request::Txn { txn: txn.clone(), reply, room }).await
    }

    async fn room_for(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Lost> {
        let wanted = u32::try_from(1 + bytes / UNIT).unwrap_or(u32::MAX).min(self.size);
        Arc::clone(&self.room).acquire_many_owned(wanted).await.map_err(|_| Lost::Unsent)
    }

    pub(crate) async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<Result<T>, Lost> {
        let (reply, receiver) = oneshot::channel();
        self.sender.send(request(reply)).map_err(|_| Lost::Unsent)?;
        receiver.await.map_err(|_| Lost::InFlight)
    }

    pub(crate) fn send(&self, request: Request) {
        // Fails if the thread has ended.
        let _ = self.sender.send(request);
    }

    /// Rejects new writes and those waiting for queue space.
    pub(crate) fn close(&self) {
        self.room.close();
    }
}

fn size(op: &Op) -> usize {
    match op {
        Op::Put { key, value, .. } => key.len() + value.len(),
        Op::Delete { key, .. } => key.len(),
        Op::DeleteRange { .. } => 0,
    }
}

fn txn_size(txn: &NativeTxn) -> usize {
    let ops = txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        NativeOp::Write(put @ Op::Put { .. }) => size(put) + ROW,
        NativeOp::PutKeeping { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len) + ROW,
        NativeOp::Txn(nested) => txn_size(nested),
        _ => 0,
    });
    ops.sum()
}

pub(crate) fn has_write(txn: &NativeTxn) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|op| match op {
        NativeOp::Write(_) | NativeOp::PutKeeping { .. } => true,
        NativeOp::Txn(nested) => has_write(nested),
        NativeOp::Get { .. } | NativeOp::List { .. } => false,
    })
}

/// Fails a request without running it.
pub(crate) fn refuse(request: Request, why: impl Fn() -> Error) {
    match request {
        Request::Txn { reply, .. } => drop(reply.send(Err(why()))),
        Request::Commit { reply, .. } => drop(reply.send(Err(why()))),
        Request::Grant { reply, .. } => drop(reply.send(Err(why()))),
        Request::KeepAlive { reply, .. } => drop(reply.send(Err(why()))),
        Request::Revoke { reply, .. } | Request::Compact { reply, .. } => drop(reply.send(Err(why()))),
        Request::RaiseLimits(_) | Request::DeferLimits(_) | Request::Wake | Request::Close => {}
    }
}
