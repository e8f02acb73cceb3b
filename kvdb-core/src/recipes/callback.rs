//! A watch that calls a function for every change (contract 7.13).

use std::cell::Cell;
use std::fmt;
use std::sync::{Arc, Condvar, PoisonError};

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::aside::aside;
use crate::types::Mutex;
use crate::{Error, ErrorKind, Event, KvPair, Operation, Result, Watch};

/// Calls `callback` for every change of `watch`, one at a time. It stops when the callback returns an error, when the
/// watch ends, or after [`CallbackWatch::cancel`].
///
/// At most one call has an error, and it is the last call. It is `WatchStopped`, with the callback's own error as its
/// source, or the error that ended the watch (`Compacted`, `Closed`, ..). After `cancel` there is no last call. A callback
/// that panicked is not called again.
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
/// The callback may block: only this watch waits for it, as for any slow reader.
///
/// The callback can miss deletions if the watch starts `after` a revision whose history is gone, and resyncs. That is the
/// default on Consul and ZooKeeper. The callback then gets every existing key, kvdb logs a warning, and the watch continues.
/// To get `Compacted` instead, start the watch with `on_gap(OnGap::Fail)`.
///
/// # Errors
/// `InvalidArgument` outside of a tokio runtime.
pub fn call_back(
    watch: Watch,
    callback: impl FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
) -> Result<CallbackWatch> {
    let runtime = Handle::try_current().map_err(|source| {
        Error::invalid("a watch with a callback needs a tokio runtime; call it inside of one")
            .with_operation(Operation::Watch)
            .with_source(source)
    })?;
    let gate = Arc::new(Gate::default());
    let task = runtime.spawn(drive(watch, callback, Arc::clone(&gate))).abort_handle();
    Ok(CallbackWatch { gate, task })
}

/// A running watch with a callback. Dropping it does not stop the watch: use [`CallbackWatch::cancel`], return an error
/// from the callback, or close the store.
#[derive(Clone)]
#[must_use = "dropping it does not stop the watch; keep it to call `cancel`"]
pub struct CallbackWatch {
    gate: Arc<Gate>,
    task: AbortHandle,
}

impl CallbackWatch {
    /// Stops the watch. After this has returned, the callback does not run and is not called again. It may be called more
    /// than once.
    ///
    /// It waits for a callback that is running on another thread, so do not hold a lock that the callback needs. On a
    /// single-thread runtime, a callback that waits for a call of the store needs that thread, too: cancel on another one.
    /// Inside of a callback, of this or another watch, it does not wait: the running call is the last one.
    pub fn cancel(&self) {
        self.gate.state.lock().cancelled = true;
        self.task.abort();
        if INSIDE.get() {
            return;
        }
        let mut state = self.gate.state.lock();
        while state.calling {
            state = self.gate.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Returns whether the callback will not be called again.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.gate.state.lock().cancelled || self.task.is_finished()
    }
}

impl fmt::Debug for CallbackWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallbackWatch").field("finished", &self.is_finished()).finish_non_exhaustive()
    }
}

thread_local! {
    /// Whether this thread is inside of a callback. It is one flag for all watches, so that two callbacks that cancel each
    /// other do not wait for each other.
    static INSIDE: Cell<bool> = const { Cell::new(false) };
}

/// Decides between a call and a cancellation. Its lock is held only to change a flag, never during a call.
#[derive(Debug, Default)]
struct Gate {
    state: Mutex<State>,
    /// Notified when a call has ended.
    idle: Condvar,
}

#[derive(Debug, Default)]
struct State {
    cancelled: bool,
    calling: bool,
}

impl Gate {
    /// Begins a call. Returns `None` if the watch was cancelled.
    fn enter(&self) -> Option<Call<'_>> {
        let mut state = self.state.lock();
        if state.cancelled {
            return None;
        }
        state.calling = true;
        Some(Call { gate: self, outer: INSIDE.replace(true) })
    }
}

/// A running call. It ends when this is dropped, even if the callback panics.
struct Call<'a> {
    gate: &'a Gate,
    outer: bool,
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        INSIDE.set(self.outer);
        self.gate.state.lock().calling = false;
        self.gate.idle.notify_all();
    }
}

async fn drive<C>(mut watch: Watch, mut callback: C, gate: Arc<Gate>)
where
    C: FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
{
    let last = loop {
        // A watch with a long backlog is always ready. Without this, other tasks on the thread would not run.
        tokio::task::coop::consume_budget().await;
        let pair = match watch.next().await {
            Some(Ok(Event::Put(pair) | Event::Delete(pair) | Event::Expire(pair))) => pair,
            Some(Ok(Event::Resynced { revision, complete: true })) => {
                tracing::warn!(
                    %revision,
                    "the store lacks the history that a watch needs, so its callback got the existing keys but no deletions; \
                     list the keys to find those that are gone"
                );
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
    // The watch at the server ends before the last call, so that the callback can start a new one.
    drop(watch);
    // The result of the last call has no receiver.
    call(callback, &gate, Err(last)).await;
}

/// Calls the callback once. Returns it with its result, or `None` if the watch was cancelled.
async fn call<C>(mut callback: C, gate: &Arc<Gate>, change: Result<KvPair>) -> Option<(C, Result<()>)>
where
    C: FnMut(Result<KvPair>) -> Result<()> + Send + 'static,
{
    let gate = Arc::clone(gate);
    let call = move || {
        let call = gate.enter()?;
        let returned = callback(change);
        drop(call);
        Some((callback, returned))
    };
    aside(call).await.flatten()
}

fn stopped(message: &'static str) -> Error {
    Error::new(ErrorKind::WatchStopped, message).with_operation(Operation::Watch)
}
