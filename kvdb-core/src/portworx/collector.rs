//! The updates collector of the Go library.

use std::fmt;

use super::dialect::Dialect;
use super::watch::collected;
use crate::recipes::{self, Replay};
use crate::{KvPair, Kvdb, Result, Revision};

/// A callback of a replay. Its arguments are the collected prefix, the opaque value of its entry, and the pair. An error ends
/// the replay. The pair is never an error: the replay itself returns the error that ended the collector.
pub type WatchCB<'a, O> = Box<dyn FnMut(&str, &O, Result<KvPair>) -> Result<()> + Send + 'a>;

/// One receiver of a replay.
pub struct ReplayCb<'a, O = ()> {
    /// The directory whose updates it receives, and those of the key with this name. `""` means all collected ones.
    /// With `compat=portworx` it is the beginning of a text.
    pub prefix: String,
    /// Receives only updates after this index. 0 means all.
    pub wait_index: Revision,
    /// A value that is passed to the callback.
    pub opaque: O,
    /// Called for each update.
    pub watch_cb: WatchCB<'a, O>,
}

impl<O: fmt::Debug> fmt::Debug for ReplayCb<'_, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplayCb")
            .field("prefix", &self.prefix)
            .field("wait_index", &self.wait_index)
            .field("opaque", &self.opaque)
            .finish_non_exhaustive()
    }
}

/// Collects the updates below a prefix until it is stopped or dropped. It is [`recipes::UpdatesCollector`] with the replay
/// of the Go library.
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
    collector: recipes::UpdatesCollector,
    dialect: Dialect,
    prefix: String,
}

/// Starts to collect the updates below a prefix after `start_index`. 0 means from now on. Every update after this call has
/// returned is collected. The prefix covers the same keys as in [`watch_tree`](super::Portworx::watch_tree).
///
/// # Errors
/// The errors of a watch, such as `Compacted`.
pub async fn new_updates_collector<K: Kvdb + ?Sized>(
    kv: &K,
    prefix: &str,
    start_index: impl Into<Revision> + Send,
) -> Result<UpdatesCollector> {
    let start_index = start_index.into();
    let after = Some(start_index).filter(|index| *index > Revision::ZERO);
    let dialect = Dialect::of(kv);
    let name = dialect.prefix(prefix);
    let collector = recipes::UpdatesCollector::of(kv, collected(kv, dialect.target(&name), start_index), after).await?;
    Ok(UpdatesCollector { collector, prefix: dialect.watched(prefix), dialect })
}

impl UpdatesCollector {
    /// Stops collecting. The collected updates can still be replayed.
    pub fn stop(&self) {
        self.collector.stop();
    }

    /// Calls each callback, in order, with the collected updates that match its prefix and are newer than its index.
    /// Returns the index of the last collected update, or the start index if there is none. It may be called again,
    /// also while updates are collected.
    ///
    /// # Errors
    /// The error of a callback. If updates are missing, no callback is called: the error that ended the watch, or
    /// `TooLarge` if there were too many updates.
    pub fn replay_updates<O: Send + Sync>(&self, update_cb: &mut [ReplayCb<'_, O>]) -> Result<Revision> {
        let watched = self.prefix.as_str();
        let mut replays: Vec<Replay<'_>> = update_cb
            .iter_mut()
            .map(|entry| {
                let (opaque, watch_cb) = (&entry.opaque, &mut entry.watch_cb);
                let tree = self.dialect.prefix(&entry.prefix).into_owned();
                Replay {
                    prefix: String::new(),
                    after: entry.wait_index,
                    callback: Box::new(move |pair| {
                        if self.dialect.covers(&tree, &pair.key) {
                            watch_cb(watched, opaque, Ok(pair.clone()))
                        } else {
                            Ok(())
                        }
                    }),
                }
            })
            .collect();
        self.collector.replay(&mut replays)
    }
}
