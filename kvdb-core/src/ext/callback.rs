//! A watch that calls a function for every change (contract 7.13).

use std::cell::Cell;
use std::fmt;
use std::mem::DropGuard;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::blocking_callback::run_blocking_callback;
use crate::{Error, ErrorKind, Event, KvPair, Operation, Result, Revision, Watch};

/// Calls `callback` for each change that `watch` delivers, one at a time, in the background.
///
/// If the callback returns an error, it is called one last time with `WatchStopped`, whose source is the callback's own
/// error. If the watch fails, the callback is called one last time with the watch's error, such as `Compacted` or
/// `Closed`. Only this final call receives an error. There is no final call if the callback panics, or if you stop the
/// watch with [`CallbackWatch::cancel`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let watch = kvdb::recipes::call_back(kv.watch_tree("config").await?, |change| {
///     println!("{} was changed", change?.key);
///     Ok(())
/// })?;
/// if watch.is_finished() {
///     println!("the callback has returned an error, or the watch has ended");
/// }
/// watch.cancel();
/// # Ok(()) }
/// ```
///
/// The callback may block. Like any slow reader, it delays only its own watch.
///
/// Consul and ZooKeeper keep no history. If a watch there starts `after` an index and anything has changed since, the
/// callback receives every existing key, and then the deletions since the listing that the index came from. If this
/// handle made no such listing, the deletions are unknown, and the watch ends with `Compacted`. So does a watch on
/// any store that starts after a compacted revision with `OnGap::Resync`.
///
/// # Errors
/// Returns `InvalidArgument` if called outside a tokio runtime.
pub fn call_back(
    watch: Watch,
    callback: impl FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
) -> Result<CallbackWatch> {
    let runtime = Handle::try_current().map_err(|source| {
        Error::invalid("a watch with a callback needs a tokio runtime; call it inside of one")
            .with_operation(Operation::Watch)
            .with_source(source)
    })?;
    let gate = Arc::new(CallGate::default());
    let task = runtime.spawn(drive(watch, callback, Arc::clone(&gate))).abort_handle();
    Ok(CallbackWatch { gate, task })
}

/// A running watch with a callback. Dropping it does not stop the watch: use [`CallbackWatch::cancel`], return an error
/// from the callback, or close the store.
#[derive(Clone)]
#[must_use = "dropping it does not stop the watch; keep it to call `cancel`"]
pub struct CallbackWatch {
    gate: Arc<CallGate>,
    task: AbortHandle,
}

impl CallbackWatch {
    /// Stops the watch. Once this method returns, the callback is not running and will not be called again. It is safe
    /// to cancel more than once.
    ///
    /// This method blocks while the callback is running on another thread, so do not hold a lock that the callback
    /// needs. On a current-thread runtime, a callback that is waiting for the store also needs the runtime's thread, so
    /// cancel from a different thread.
    ///
    /// If you call this method from inside any watch's callback, it does not block. A call to the callback that is
    /// already in progress runs to completion, and is the last one.
    pub fn cancel(&self) {
        self.gate.status.lock().cancelled = true;
        self.task.abort();
        if INSIDE.get() {
            return;
        }
        self.gate.idle.wait_while(&mut self.gate.status.lock(), |status| status.calling);
    }

    /// Returns `true` if the watch has ended or been cancelled, so the callback will not be called again.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.gate.status.lock().cancelled || self.task.is_finished()
    }
}

impl fmt::Debug for CallbackWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallbackWatch").field("finished", &self.is_finished()).finish_non_exhaustive()
    }
}

thread_local! {
    /// Whether this thread is running a callback. All watches share the flag, so that two callbacks that cancel each
    /// other's watches do not deadlock.
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Synchronizes callback calls with cancellation. The lock is held only to change a flag, never while the callback runs.
#[derive(Debug, Default)]
struct CallGate {
    status: Mutex<CallStatus>,
    /// Notified when a call has ended.
    idle: Condvar,
}

#[derive(Debug, Default)]
struct CallStatus {
    cancelled: bool,
    calling: bool,
}

impl CallGate {
    /// Runs one call of the callback. Returns `None`, without running it, if the watch was cancelled.
    fn run<T>(&self, call: impl FnOnce() -> T) -> Option<T> {
        let mut status = self.status.lock();
        if status.cancelled {
            return None;
        }
        status.calling = true;
        drop(status);
        // The guard ends the call even if the callback panics.
        let _ending = DropGuard::new(INSIDE.replace(true), |was_inside| {
            INSIDE.set(was_inside);
            self.status.lock().calling = false;
            self.idle.notify_all();
        });
        Some(call())
    }
}

async fn drive<C>(mut watch: Watch, mut callback: C, gate: Arc<CallGate>)
where
    C: FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
{
    let mut deletions = Vec::new().into_iter();
    let last = loop {
        // A watch with a long backlog is always ready. Without this, other tasks on the thread would not run.
        tokio::task::coop::consume_budget().await;
        let event = match deletions.next() {
            Some(pair) => Some(Ok(Event::Delete(pair))),
            None => watch.next().await,
        };
        let pair = match event {
            Some(Ok(Event::Put(pair) | Event::Delete(pair) | Event::Expire(pair))) => pair,
            Some(Ok(Event::Resynced { revision, complete: true })) => {
                let Some(missed) = watch.missed_deletions.take() else { break unknown_deletions(revision) };
                deletions = missed.into_iter();
                continue;
            }
            Some(Ok(Event::Progress(_) | Event::Synced(_) | Event::Resynced { .. })) => continue,
            Some(Err(error)) => break error,
            None => break stopped("the watch ended without an error"),
        };
        let Some((back, returned)) = call(callback, &gate, Ok(pair)).await else { return };
        callback = back;
        if let Err(error) = returned {
            break stopped("the callback returned an error").with_source(error);
        }
    };
    // Close the watch on the server before the final call, so that the callback can start a new watch.
    drop(watch);
    // The result of the final call is ignored.
    call(callback, &gate, Err(last)).await;
}

/// Calls the callback once, and hands it back along with its result. Returns `None` if the watch was cancelled.
async fn call<C>(mut callback: C, gate: &Arc<CallGate>, change: Result<KvPair>) -> Option<(C, Result<()>)>
where
    C: FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
{
    let gate = Arc::clone(gate);
    let call = move || gate.run(|| callback(change)).map(|returned| (callback, returned));
    run_blocking_callback(call).await.flatten()
}

fn unknown_deletions(oldest: Revision) -> Error {
    let message = "the store cannot tell which keys were deleted since the start index; list the keys with this handle, \
                   and watch from that listing's index";
    Error::new(ErrorKind::Compacted { oldest }, message).with_operation(Operation::Watch)
}

fn stopped(message: &'static str) -> Error {
    Error::new(ErrorKind::WatchStopped, message).with_operation(Operation::Watch)
}
