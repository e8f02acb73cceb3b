//! The queue of the writer thread.

use std::sync::Arc;
use std::sync::mpsc;

use kvdb_core::backend::{Batch, Bytes, Error, NativeOp, NativeTxn, Op, Result, Revision};
use kvdb_mvcc::Stage;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::format::Stored;
use crate::history::HistoryLimits;

/// Where the result goes. If the caller has cancelled, the request is still carried out.
pub(crate) type Reply<T> = oneshot::Sender<Result<T>>;

/// Runs a call on the group's stage. Given an error instead of a stage, it responds with that error.
type Evaluate = Box<dyn FnOnce(Result<&mut Stage<'_, Stored>>) -> Response + Send>;

pub(crate) enum WriterRequest {
    /// A batch, a transaction or a change of a lease.
    Stage(Effect, Evaluate),
    /// Drop the history before this revision.
    Compact(Revision, Reply<()>),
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

/// What the writer thread must know about a call before it evaluates the call.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effect {
    /// The estimated number of bytes that the call adds to the file. Deletions and lease requests count as 0.
    pub(crate) adds: u64,
    /// Whether the call changes a key or a lease.
    pub(crate) is_write: bool,
}

impl Effect {
    pub(crate) const OF_LEASE: Self = Self { adds: 0, is_write: true };

    pub(crate) fn of_batch(batch: &Batch) -> Self {
        let puts = batch.ops.iter().filter(|op| matches!(op, Op::Put { .. }));
        Self { adds: puts.map(|put| (size(put) + ROW) as u64).sum(), is_write: !batch.ops.is_empty() }
    }

    pub(crate) fn of_txn(txn: &NativeTxn) -> Self {
        Self { adds: txn_size(txn) as u64, is_write: txn.has_write() }
    }
}

impl WriterRequest {
    pub(crate) fn effect(&self) -> Effect {
        if let Self::Stage(effect, _) = self { *effect } else { Effect::default() }
    }

    /// Fails the request without running it.
    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Stage(_, evaluate) => evaluate(Err(error)).send(None),
            Self::Compact(_, reply) => drop(reply.send(Err(error))),
            Self::RaiseLimits(_) | Self::DeferLimits(_) | Self::Wake | Self::Close => {}
        }
    }
}

/// The result of a request, to be sent once its group is on disk.
pub(crate) struct Response(Box<dyn FnOnce(Option<Error>)>);

impl Response {
    /// Holds the queue permit `room` until the result is sent, because the request uses memory until then.
    pub(crate) fn new<T: 'static>(reply: Reply<T>, result: Result<T>, room: Option<OwnedSemaphorePermit>) -> Self {
        Self(Box::new(move |error| {
            drop(room);
            // Fails if the caller has cancelled.
            drop(reply.send(error.map_or(result, Err)));
        }))
    }

    /// Sends the result, or `error` in its place if the group was refused or has failed.
    pub(crate) fn send(self, error: Option<Error>) {
        self.0(error);
    }
}

/// The queue's sending half. The queue is bounded by total bytes.
pub(crate) struct Queue {
    sender: mpsc::Sender<WriterRequest>,
    room: Arc<Semaphore>,
    size: u32,
}

/// Bytes per permit. Permits cover more than one byte because they are acquired as a `u32`.
const UNIT: usize = 1024;

impl Queue {
    pub(crate) fn new(bytes: usize) -> (Self, mpsc::Receiver<WriterRequest>) {
        let (sender, receiver) = mpsc::channel();
        let size = u32::try_from((bytes / UNIT).max(1)).unwrap_or(u32::MAX);
        (Self { sender, room: Arc::new(Semaphore::new(size as usize)), size }, receiver)
    }

    /// Waits until the queue has space for `bytes`. Returns `None` if the queue is closed.
    pub(crate) async fn room_for(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let wanted = u32::try_from(1 + bytes / UNIT).unwrap_or(u32::MAX).min(self.size);
        Arc::clone(&self.room).acquire_many_owned(wanted).await.ok()
    }

    /// Returns false if the thread has ended.
    pub(crate) fn send(&self, request: WriterRequest) -> bool {
        self.sender.send(request).is_ok()
    }

    /// Rejects new writes and those waiting for queue space.
    pub(crate) fn close(&self) {
        self.room.close();
    }
}

pub(crate) fn size(op: &Op) -> usize {
    match op {
        Op::Put { key, value, .. } => key.len() + value.len(),
        Op::Delete { key, .. } => key.len(),
        Op::DeleteRange { .. } => 0,
    }
}

pub(crate) fn txn_size(txn: &NativeTxn) -> usize {
    let ops = txn.then.iter().chain(&txn.otherwise).map(|op| match op {
        NativeOp::Write(put @ Op::Put { .. }) => size(put) + ROW,
        NativeOp::PutKeeping { key, value, .. } => key.len() + value.as_ref().map_or(0, Bytes::len) + ROW,
        NativeOp::Txn(nested) => txn_size(nested),
        _ => 0,
    });
    ops.sum()
}
