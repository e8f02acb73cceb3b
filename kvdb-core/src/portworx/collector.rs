//! The updates collector of the Go library.

use super::dialect::Dialect;
use super::watch::collected;
use crate::{KvPair, Kvdb, Replay, Result, Revision};

/// A callback that receives each replayed update.
///
/// Its arguments are the collector's prefix, the [`ReplayCb`]'s opaque value, and the pair. Return an error to stop the
/// replay. The pair is always `Ok`: if the collector has failed, `replay_updates` returns that error instead.
pub type WatchCB<'a, O> = Box<dyn FnMut(&str, &O, Result<KvPair>) -> Result<()> + Send + 'a>;

/// A callback for [`UpdatesCollector::replay_updates`], along with the filters that select its updates.
#[derive(derive_more::Debug)]
pub struct ReplayCb<'a, O = ()> {
    /// The directory whose updates are replayed, including the key with the same name. `""` selects all collected
    /// updates. With `compat=portworx`, this is a string prefix, except on ZooKeeper.
    pub prefix: String,
    /// Only updates after this index are replayed. 0 selects all updates.
    pub wait_index: Revision,
    /// A value that is passed to the callback.
    pub opaque: O,
    /// Called for each update.
    #[debug(skip)]
    pub watch_cb: WatchCB<'a, O>,
}

/// Collects the updates below a prefix until it is stopped or dropped. This type wraps [`crate::UpdatesCollector`] in
/// the Go library's replay API.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// let collector = new_updates_collector(&kv, "volume", 0).await?;
/// kv.put("volume/1", "sda", 0).await?;
/// let print: WatchCB<'_, ()> = Box::new(|_, (), change| { println!("{}", change?.key); Ok(()) });
/// collector.replay_updates(&mut [ReplayCb { prefix: String::new(), wait_index: 0.into(), opaque: (), watch_cb: print }])?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct UpdatesCollector {
    collector: crate::UpdatesCollector,
    dialect: Dialect,
    prefix: String,
}

/// Starts collecting the updates below a prefix after `start_index`, or from now on if it is 0.
///
/// The collector covers all writes made after this function returns. The prefix matches the same keys as in
/// [`watch_tree`](super::Portworx::watch_tree).
///
/// # Errors
/// Returns the same errors as [`crate::UpdatesCollector::new`], such as `Compacted`.
pub async fn new_updates_collector<K: Kvdb + ?Sized>(
    kv: &K,
    prefix: &str,
    start_index: impl Into<Revision> + Send,
) -> Result<UpdatesCollector> {
    let start_index = start_index.into();
    let after = Some(start_index).filter(|index| *index > Revision::ZERO);
    let dialect = Dialect::of(kv);
    let name = dialect.prefix(prefix);
    let collector = crate::UpdatesCollector::of(kv, collected(kv, dialect.target(&name), start_index), after).await?;
    Ok(UpdatesCollector { collector, prefix: dialect.watched(prefix), dialect })
}

impl UpdatesCollector {
    /// Stops collecting. The collected updates can still be replayed.
    pub fn stop(&self) {
        self.collector.stop();
    }

    /// Replays the collected updates in order, passing each one to the callbacks whose `prefix` and `wait_index` match.
    ///
    /// Returns the index up to which updates have been collected, which is initially the start index. You can call this
    /// method repeatedly, even while the collector is running.
    ///
    /// # Errors
    /// Fails if a callback returns an error or if updates are missing. See [`crate::UpdatesCollector::replay`].
    pub fn replay_updates<O: Send + Sync>(&self, update_cb: &mut [ReplayCb<'_, O>]) -> Result<Revision> {
        let watched = self.prefix.as_str();
        let mut replays = Vec::new();
        for ReplayCb { prefix, wait_index, opaque, watch_cb } in update_cb {
            let tree = self.dialect.prefix(prefix).into_owned();
            let callback = move |pair: &KvPair| {
                if self.dialect.covers(&tree, &pair.key) { watch_cb(watched, opaque, Ok(pair.clone())) } else { Ok(()) }
            };
            replays.push(Replay { prefix: String::new(), after: *wait_index, callback: Box::new(callback) });
        }
        self.collector.replay(&mut replays)
    }
}
