use std::fmt;
use std::sync::{Arc, OnceLock};

use kvdb::prelude::*;
use kvdb::recipes::{CallbackWatch, call_back};
use kvdb::{ErrorKind, Operation};

use super::kvi::Inner;
use super::{KVC_KEYCHANGE_DELETE, KVC_KEYCHANGE_PUT, Kvi};
use crate::text;

/// The callback of [`Kvi::watch_with_cb`]. Its arguments are the key, its value (empty if it was deleted), the change
/// ([`KVC_KEYCHANGE_PUT`] or [`KVC_KEYCHANGE_DELETE`]) and the user's data. If it returns `false`, the watch ends. Any
/// closure with this signature works, too.
pub type WatchCBFunc<U> = Box<dyn FnMut(&str, &str, i32, &U) -> bool + Send>;

/// A watch with a callback, for [`Kvi::watch_cb_cancel`]. A clone is the same watch. Dropping it does not end the watch.
#[derive(Clone)]
pub struct WatchCBHandle {
    watch: CallbackWatch,
    failed: Arc<OnceLock<ErrorKind>>,
}

impl WatchCBHandle {
    /// Returns whether the callback will not be called again.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.watch.is_finished()
    }

    /// Returns the error that ended the watch, such as `Closed` or `Compacted`. `None` after a regular end.
    #[must_use]
    pub fn failure(&self) -> Option<ErrorKind> {
        self.failed.get().cloned()
    }
}

impl fmt::Debug for WatchCBHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchCBHandle")
            .field("finished", &self.is_finished())
            .field("failure", &self.failure())
            .finish()
    }
}

impl Kvi {
    /// Waits for the first change of a key. Returns its new value and [`KVC_KEYCHANGE_PUT`], or an empty text and
    /// [`KVC_KEYCHANGE_DELETE`]. The key does not need to exist yet. In contrast to the Go package, this can return an error.
    ///
    /// # Errors
    /// Fails if the watch fails, or with `Serialization` if the value is not valid UTF-8.
    ///
    /// # Cancel safety
    /// If the future is dropped, the watch ends.
    pub async fn watch(&self, key: &str) -> Result<(String, i32)> {
        let mut watch = self.inner.kv.watch_key(key).await?;
        loop {
            match watch.next().await.transpose()? {
                Some(Event::Put(pair)) => return Ok((text(&pair.key, &pair.value)?, KVC_KEYCHANGE_PUT)),
                Some(Event::Delete(_)) => return Ok((String::new(), KVC_KEYCHANGE_DELETE)),
                Some(_) => {}
                None => {
                    let ended = Error::new(ErrorKind::WatchStopped, "the watch ended without an error");
                    return Err(ended.with_operation(Operation::Watch).with_key(key));
                }
            }
        }
    }

    /// Calls `cb`, one call at a time, for each change to `key` of the kind `op`: [`KVC_KEYCHANGE_PUT`] or
    /// [`KVC_KEYCHANGE_DELETE`]. Every change made after this method returns is delivered.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # let kv = kvdb_compat::hmetcd::open("mem:watch", "").await?;
    /// use kvdb_compat::hmetcd::KVC_KEYCHANGE_PUT;
    ///
    /// let print = |key: &str, value: &str, _change, _data: &()| { println!("{key} = {value}"); true };
    /// let watch = kv.watch_with_cb("my_key", KVC_KEYCHANGE_PUT, print, ()).await?;
    /// kv.watch_cb_cancel(&watch);
    /// # Ok(()) }
    /// ```
    ///
    /// The watch ends when `cb` returns `false`, after [`Kvi::watch_cb_cancel`], and with the handle. It also ends when the key
    /// is deleted, unless the option `end_on_delete` is off; if `op` is a deletion, `cb` is called first. No callback is called
    /// after [`Kvi::watch_cb_cancel`] or [`Kvi::close`] has returned.
    ///
    /// `cb` runs on a worker thread of the runtime. It may call anything, but must not block for long.
    ///
    /// # Errors
    /// Returns `InvalidArgument` for any other `op`. Also fails if the watch cannot be started.
    ///
    /// # Cancel safety
    /// If the future is dropped, there is no watch.
    pub async fn watch_with_cb<U: Send + 'static>(
        &self,
        key: &str,
        op: i32,
        mut cb: impl FnMut(&str, &str, i32, &U) -> bool + Send + 'static,
        userdata: U,
    ) -> Result<WatchCBHandle> {
        if op != KVC_KEYCHANGE_PUT && op != KVC_KEYCHANGE_DELETE {
            let message =
                format!("{op} is not a change that can be watched; use KVC_KEYCHANGE_PUT or KVC_KEYCHANGE_DELETE");
            return Err(Error::invalid(message).with_operation(Operation::Watch).with_key(key));
        }
        let watch = self.inner.kv.watch_key(key).await?;
        let end_on_delete = self.inner.settings.end_on_delete;
        let failed = Arc::<OnceLock<ErrorKind>>::default();
        let failure = Arc::clone(&failed);
        // Passes a change to `cb`, and returns whether the watch continues.
        let mut deliver = move |pair: KvPair| -> Result<bool> {
            if matches!(pair.action, KvAction::Delete | KvAction::Expire) {
                return Ok((op != KVC_KEYCHANGE_DELETE || cb(&pair.key, "", op, &userdata)) && !end_on_delete);
            }
            // A watch for the deletion does not need the values, so they can be any bytes.
            Ok(op != KVC_KEYCHANGE_PUT || cb(&pair.key, &text(&pair.key, &pair.value)?, op, &userdata))
        };
        let mut is_over = false;
        let watch = call_back(watch, move |change| {
            match change.and_then(&mut deliver) {
                Ok(true) => return Ok(()),
                Ok(false) => is_over = true,
                // Only the first error is kept. The last call follows it and only reports the end of the watch.
                Err(error) if !is_over => drop(failure.set(error.kind().clone())),
                Err(_) => {}
            }
            // Only `call_back` gets this error. It ends the watch.
            Err(Error::new(ErrorKind::WatchStopped, ""))
        })?;
        self.inner.keep(&watch);
        Ok(WatchCBHandle { watch, failed })
    }

    /// Cancels a callback watch. Once this returns, the callback is not running and won't be called again. You can
    /// cancel a watch repeatedly, or after it has ended. If the callback cancels its own watch, that invocation is the
    /// last.
    pub fn watch_cb_cancel(&self, cbh: &WatchCBHandle) {
        cbh.watch.cancel();
    }
}

impl Inner {
    fn keep(&self, watch: &CallbackWatch) {
        let mut watches = self.watches.lock();
        watches.retain(|watch| !watch.is_finished());
        watches.push(watch.clone());
    }

    pub(super) fn cancel_watches(&self) {
        let watches = std::mem::take(&mut *self.watches.lock());
        // The mutex must not be locked here: a callback may start a watch.
        watches.iter().for_each(CallbackWatch::cancel);
    }
}
