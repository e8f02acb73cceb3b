//! Maintains the current, decoded contents of a directory (contract 13.8).
//!
//! One watch delivers the current state at startup and after every interruption, followed by the changes. A task
//! decodes them into records, indexed by key. The reader gets the newest state, which never contains a partial
//! transaction.
//!
//! Memory: each key costs two decoded values or one error message, plus a third value if the reader keeps a state. The
//! cost of a change depends on its size, not the directory's. However, all decoded values are copied if the reader keeps
//! two or more states, or if several keys decode to the same `K`.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt, stream};
use kvdb_core::for_recipes::Keys;
use kvdb_core::{Error, Handle, KvPair, Result, Revision};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

mod records;
mod task;
mod tree;

use records::Records;
use task::Publisher;

/// The decoded contents of a directory at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PrefixState<K, V> {
    /// The decoded records. If two keys decode to the same `K`, the most recently written one wins.
    ///
    /// Holding on to this tree until you receive the next state is cheap, because kvdb alternates between two copies.
    /// It has to copy the tree for each new state if you are also still holding the previous one, or if several keys
    /// decode to the same `K`.
    pub tree: Arc<BTreeMap<K, V>>,
    /// The keys whose values could not be decoded, each with its error message, sorted by key.
    pub invalid: Vec<(String, String)>,
    /// The state includes every change up to and including this revision.
    pub revision: Revision,
    /// Whether the watch has been interrupted since you last read a state, in which case you may have missed states.
    pub resynced: bool,
}

/// A stream of a directory's decoded contents. Returned by [`watch_prefix`].
#[derive(derive_more::Debug)]
#[must_use = "the watch ends when it is dropped"]
#[debug("PrefixWatch {{ finished: {}, .. }}", task.is_finished())]
pub struct PrefixWatch<K, V> {
    task: AbortOnDropHandle<()>,
    states: BoxStream<'static, Result<PrefixState<K, V>>>,
}

/// The data that the task and the reader share. The lock is held only to apply changes or to copy the records.
struct Published<K, V> {
    stage: Mutex<Stage<K, V>>,
    /// Counts the published updates, and wakes the reader on each one.
    updates: watch::Sender<u64>,
}

struct Stage<K, V> {
    records: Records<K, V>,
    resynced: bool,
    /// The error that ended the watch.
    ended: Option<Error>,
}

/// Watches the directory `prefix`, and yields its decoded contents after each change.
///
/// `decode` converts each key-value pair into a map entry. If it fails, the key is listed in [`PrefixState::invalid`]
/// and left out of the tree, even if its previous value was valid.
///
/// The watch always yields an initial state, even if the directory is empty. If you read slowly, you get only the
/// latest state, so memory use is bounded by the size of the directory.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put_value("limits/cpu", &4).await?;
/// let decode = |pair: &KvPair| Ok::<_, Error>((pair.key.clone(), pair.json::<u64>()?));
/// let mut limits = kvdb::recipes::watch_prefix(&kv, "limits", decode)?;
/// let state = limits.next().await.transpose()?.unwrap();
/// assert_eq!(state.tree["limits/cpu"], 4);
/// # Ok(()) }
/// ```
///
/// The watch ends when you drop it or call [`PrefixWatch::close`], or after an error that waiting cannot resolve, such
/// as `PermissionDenied` or `Closed`.
///
/// `decode` runs in the handle's runtime, so it must not block. If it panics, the watch ends with `Internal`.
///
/// # Errors
/// Returns `InvalidArgument` if the prefix is invalid, `TooLarge` if it is too long, and `Closed` if the handle has
/// been closed. Errors from the store are returned by [`PrefixWatch::next`].
pub fn watch_prefix<K, V, E, F>(kv: &Handle, prefix: &str, decode: F) -> Result<PrefixWatch<K, V>>
where
    K: Ord + Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: fmt::Display + 'static,
    F: Fn(&KvPair) -> Result<(K, V), E> + Send + 'static,
{
    start(kv, Keys::Tree(prefix.to_owned()), decode)
}

/// Like [`watch_prefix`], but watches all keys that start with the string `text` instead of a directory.
///
/// # Errors
/// Returns the same errors as [`watch_prefix`].
pub fn watch_text_prefix<K, V, E, F>(kv: &Handle, text: &str, decode: F) -> Result<PrefixWatch<K, V>>
where
    K: Ord + Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: fmt::Display + 'static,
    F: Fn(&KvPair) -> Result<(K, V), E> + Send + 'static,
{
    start(kv, Keys::TextPrefix(text.to_owned()), decode)
}

fn start<K, V, E, F>(kv: &Handle, keys: Keys, decode: F) -> Result<PrefixWatch<K, V>>
where
    K: Ord + Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: fmt::Display + 'static,
    F: Fn(&KvPair) -> Result<(K, V), E> + Send + 'static,
{
    kv.engine().check_target(keys.target())?;
    let published = Arc::new(Published {
        stage: Mutex::new(Stage { records: Records::default(), resynced: false, ended: None }),
        updates: watch::Sender::new(0),
    });
    let updates = published.updates.subscribe();
    let decode = Box::new(move |pair: &KvPair| decode(pair).map_err(|error| error.to_string()));
    let publisher = Publisher::new(kv, Arc::clone(&published), decode);
    let task = kv.engine().runtime().spawn(publisher.run(kv.clone(), keys));
    let states = stream::unfold(Some((published, updates)), |reader| async {
        let (published, mut updates) = reader?;
        // This cannot fail: the sender is in `published`.
        updates.changed().await.ok()?;
        let state = published.read(&mut updates);
        let rest = state.is_ok().then_some((published, updates));
        Some((state, rest))
    });
    Ok(PrefixWatch { states: states.fuse().boxed(), task: AbortOnDropHandle::new(task) })
}

impl<K: Send + Sync + 'static, V: Send + Sync + 'static> PrefixWatch<K, V> {
    /// Waits for a new state and returns the latest one, or `None` if the watch was closed or has returned an error.
    ///
    /// # Cancel safety
    /// You can drop the future without losing an update.
    pub async fn next(&mut self) -> Option<Result<PrefixState<K, V>>> {
        self.states.next().await
    }

    /// Ends the watch. `next` returns `None` from then on.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let decode = |pair: &KvPair| Ok::<_, Error>((pair.key.clone(), pair.value.clone()));
    /// let mut limits = kvdb::recipes::watch_prefix(&kv, "limits", decode)?;
    /// limits.close();
    /// assert!(limits.next().await.is_none());
    /// # Ok(()) }
    /// ```
    pub fn close(&mut self) {
        self.task.abort();
        self.states = stream::empty().boxed();
    }
}

impl<K, V> Stream for PrefixWatch<K, V> {
    type Item = Result<PrefixState<K, V>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.states.poll_next_unpin(context)
    }
}

impl<K: Ord + Clone, V: Clone> Published<K, V> {
    /// Returns the latest state, or the error that has ended the watch.
    fn read(&self, updates: &mut watch::Receiver<u64>) -> Result<PrefixState<K, V>> {
        let Stage { records, resynced, ended } = &mut *self.stage.lock();
        // Updates are counted under this lock, so this state includes those that arrived after the wake-up. Mark
        // them as seen, so that the same state is not delivered twice.
        updates.mark_unchanged();
        match ended.take() {
            Some(error) => Err(error),
            None => Ok(records.state(std::mem::take(resynced))),
        }
    }
}
