//! The order of calls on one key. Groups are sent side by side, so a call could otherwise overtake an earlier one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures_util::future::{BoxFuture, Either, Shared, WeakShared};
use kvdb_core::Key;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};
use tokio::task::unconstrained;

use crate::{Call, locked};

/// A call that its caller runs itself, which saves the way through a task.
pub(super) type Inline = Shared<BoxFuture<'static, ()>>;

/// The keys with open calls. No call is polled or dropped while the mutex is held.
#[derive(Debug, Default)]
pub(super) struct Order(Mutex<HashMap<Key, OpenCalls>>);

#[derive(Debug, Default)]
struct OpenCalls {
    count: usize,
    /// Tokio grants it in the order of the requests.
    lock: Arc<RwLock<()>>,
    inline: Option<WeakShared<BoxFuture<'static, ()>>>,
}

/// Counts a call until it is dropped.
struct Position {
    order: Arc<Order>,
    key: Key,
}

/// The right of a call to run. Reads share it.
pub(super) struct Turn {
    _guard: Either<OwnedRwLockReadGuard<()>, OwnedRwLockWriteGuard<()>>,
    _position: Position,
}

impl Order {
    /// Waits for the earlier calls on `key`. The first poll fixes the order.
    pub(super) fn turn(self: &Arc<Self>, key: &Key, call: Call) -> BoxFuture<'static, Turn> {
        let (lock, inline) = {
            let mut keys = locked(&self.0);
            let open = keys.entry(key.clone()).or_default();
            open.count += 1;
            (Arc::clone(&open.lock), open.inline.take())
        };
        // Its caller may have stopped polling it, and may be the one that waits here.
        if let Some(inline) = inline.and_then(|inline| inline.upgrade()) {
            tokio::spawn(inline);
        }
        let position = Position { order: Arc::clone(self), key: key.clone() };
        // A task without budget would not get in line at its first poll.
        Box::pin(unconstrained(async move {
            let guard = match call {
                Call::Read => Either::Left(lock.read_owned().await),
                Call::Write => Either::Right(lock.write_owned().await),
            };
            Turn { _guard: guard, _position: position }
        }))
    }

    /// Makes sure that a task runs `inline` as soon as there is a second call on its key.
    pub(super) fn keep_running(&self, key: &Key, inline: &Inline) {
        if let Some(open) = locked(&self.0).get_mut(key).filter(|open| open.count == 1) {
            open.inline = inline.downgrade();
            return;
        }
        tokio::spawn(inline.clone());
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        let mut keys = locked(&self.order.0);
        let Some(open) = keys.get_mut(&self.key) else { return };
        open.count -= 1;
        if open.count == 0 {
            keys.remove(&self.key);
        }
    }
}
