//! Follows all locks below a name with one watch, for `Shards`.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::{StreamExt as _, stream};

use super::Locks;
use super::replica::Replica;
use crate::engine::Engine;
use crate::engine::core::closed_error;
use crate::engine::feed::{ResumingFeed, Step, revision_of};
use crate::types::LockState;
use crate::{Changes, KeyRange, LockLayout, Operation, Result, Revision};

/// The state of the changed locks at one revision. `holders` contains only the first holder.
#[derive(Debug)]
pub struct ChangedLocks {
    /// The revision that the states show.
    pub revision: Revision,
    /// The locks that have changed.
    pub locks: Vec<LockState>,
}

struct Tree {
    locks: Arc<Locks>,
    replica: Replica,
}

impl Engine {
    /// Returns the locks whose names begin with `name/`.
    #[doc(hidden)]
    pub async fn locks_below(&self, name: &str) -> Result<ChangedLocks> {
        let read = async {
            let (present, revision) = self.core.present(&self.range_below(name), self.core.deadline(None)).await?;
            let mut tree = Tree { locks: Arc::clone(&self.locks), replica: Replica::default() };
            Ok(tree.apply(Step { from: Revision::ZERO, changes: Changes::Resync { revision, present } }))
        };
        self.core.call(Operation::ListLocks, name, None, read).await
    }

    /// Streams the locks below `name/` and then their changes. The stream survives outages, and ends on any other error.
    #[doc(hidden)]
    pub fn follow_locks_below(&self, name: &str) -> BoxStream<'static, Result<ChangedLocks>> {
        let tree = Tree { locks: Arc::clone(&self.locks), replica: Replica::default() };
        let feed = ResumingFeed::rereading(&self.core, self.range_below(name));
        let next = |(mut tree, mut feed, name): (Tree, ResumingFeed, String)| async move {
            let core = Arc::clone(&tree.locks.core);
            let step = tokio::select! {
                biased;
                () = core.until_closed() => Err(closed_error()),
                step = core.within(feed.next()) => step,
            };
            let step = step.map_err(|error| core.explain(Operation::LockHolder, &name, error))?;
            Ok(Some((tree.apply(step), (tree, feed, name))))
        };
        stream::try_unfold((tree, feed, name.to_owned()), next).boxed()
    }

    fn range_below(&self, name: &str) -> KeyRange {
        KeyRange::prefix(format!("{}{name}/", self.core.domain.all_locks()).as_bytes())
    }
}

impl Tree {
    fn apply(&mut self, step: Step) -> ChangedLocks {
        let revision = revision_of(&step.changes);
        let touched = self.replica.apply(&self.locks.core, step);
        let names: BTreeSet<&str> = touched.iter().filter_map(|key| self.locks.core.domain.lock_name(key)).collect();
        ChangedLocks { revision, locks: names.into_iter().filter_map(|name| self.state(name)).collect() }
    }

    fn state(&self, name: &str) -> Option<LockState> {
        let directory = self.locks.directory(name, LockLayout::Kvdb).ok()?;
        let queue = self.replica.queue(&directory);
        let mut holders: Vec<_> = queue.waiters.iter().map(|waiter| directory.holder_or_unknown(waiter)).collect();
        let waiters = holders.split_off(usize::from(queue.holder(&directory).is_some()));
        let orphans = queue.reservations.iter().filter(|reservation| queue.is_orphan(reservation));
        let delayed = orphans.map(|reservation| directory.holder_or_unknown(reservation)).collect();
        Some(LockState { name: name.to_owned(), holders, waiters, delayed })
    }
}
