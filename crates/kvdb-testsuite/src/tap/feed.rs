use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream;
use kvdb_core::{Backend, Change, Changes, Error, ErrorKind, Feed, Result, WatchSpec};
use kvdb_sim::inject::skip_states;
use tokio::sync::watch;

use super::record::Held;
use super::{Faults, Record};

/// Wraps a feed so that `faults` can pause it or end it with `Unavailable`, and counts it in `record` while it is open.
/// The caller must subscribe `broken` before opening the feed.
pub(super) fn breakable(feed: Feed, broken: watch::Receiver<u64>, faults: &Faults, record: &Record) -> Feed {
    let state = Some((feed.changes, broken, faults.on_hold(), record.feed_opened()));
    let changes = stream::unfold(state, |state| async move {
        let (mut changes, mut broken, mut held, open) = state?;
        let next = async {
            // The sender lives as long as its feeds are read.
            let _ = held.wait_for(|held| !*held).await;
            changes.next().await
        };
        tokio::select! {
            biased;
            _ = broken.changed() => {
                Some((Err(Error::new(ErrorKind::Unavailable, "the connection is cut")), None))
            }
            item = next => item.map(|item| (item, Some((changes, broken, held, open)))),
        }
    });
    Feed { revision: feed.revision, changes: changes.boxed() }
}

/// Opens the feed of a store without history. A watch from a past revision is only accepted if nothing has changed
/// since.
pub(super) async fn forgetful(store: &Arc<dyn Backend>, spec: &WatchSpec) -> Result<Feed> {
    let feed = store.watch(&WatchSpec::new(spec.range.clone(), None, spec.previous)).await?;
    let Some(after) = spec.after else {
        return Ok(feed);
    };
    let oldest = feed.revision;
    if oldest > after {
        return Err(Error::new(ErrorKind::Compacted { oldest }, "this store keeps no history"));
    }
    let progress = stream::once(std::future::ready(Ok(Changes::Progress(oldest))));
    Ok(Feed { revision: oldest, changes: progress.chain(feed.changes).boxed() })
}

/// The most steps of the inner feed that are joined to one.
const JOINED: usize = 4;

/// Simulates the feed of a store without ordered updates. Steps that are ready are merged into one batch that holds
/// each key's latest state, with deletions last and sorted by key.
pub(super) fn joined(feed: Feed) -> Feed {
    let batches = feed.changes.ready_chunks(JOINED).flat_map(|steps| stream::iter(skip_states(steps)));
    Feed { revision: feed.revision, changes: batches.boxed() }
}

/// Returns a feed that counts how many of its values are still in use.
pub(super) fn counted(feed: Feed, held: &Held) -> Feed {
    let held = held.clone();
    let changes = feed.changes.map(move |step| {
        let mut step = step?;
        if let Changes::Batch { changes, .. } = &mut step {
            for change in changes {
                if let Change::Put { entry, .. } = change {
                    entry.value = held.count(&entry.value);
                }
            }
        }
        Ok(step)
    });
    Feed { revision: feed.revision, changes: changes.boxed() }
}
