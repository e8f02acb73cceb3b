//! What recipes report to the `metrics` wrapper. It is not an API for apps.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use crate::types::{Attachment, Mutex};

/// Something that has happened to a recipe, or to the store.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Report {
    /// This process takes part in an election.
    Campaigns,
    /// It leads until the attachment is dropped.
    Leads,
    /// It joins a set of this many shards.
    Joins(u32),
    /// It owns one more shard until the attachment is dropped.
    OwnsShard,
    /// It begins to run the jobs of this kind of recipe.
    Works(&'static str),
    /// The work of a leader or of a shard has failed, in this kind of recipe.
    Failed(&'static str),
    /// It has lost something of this kind of recipe.
    Lost(&'static str),
    /// An attempt of a job has ended.
    Attempt {
        /// `queue` or `once`.
        recipe: &'static str,
        /// How it has ended.
        outcome: &'static str,
        /// `None` if the work ran elsewhere.
        duration: Option<Duration>,
    },
    /// A periodic job has this period.
    Period(Duration),
    /// The oldest period that is not done begins at this Unix time. `None`: the schedule has ended.
    Due(Option<Duration>),
    /// Some replica has finished the job at this time.
    Succeeded(SystemTime),
    /// A live value cannot be used, until the attachment is dropped.
    UnusableValue,
    /// Whether the store replies.
    Reachable(bool),
}

/// Gets the reports of one handle.
pub trait Monitor: Send + Sync {
    /// `name` is that of the recipe. It is empty for a plain lock and for the store.
    fn report(&self, name: &str, report: Report) -> Option<Attachment>;
}

/// The monitor of a handle, while its wrapper keeps it.
#[derive(Debug, Default)]
pub(crate) struct MonitorSlot {
    monitor: Mutex<Option<Weak<dyn Monitor>>>,
    is_unreachable: AtomicBool,
}

impl MonitorSlot {
    fn get(&self) -> Option<Arc<dyn Monitor>> {
        self.monitor.lock().as_ref()?.upgrade()
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.get().is_some()
    }

    pub(crate) fn fill(&self, monitor: &Arc<dyn Monitor>) {
        if self.get().is_none() {
            *self.monitor.lock() = Some(Arc::downgrade(monitor));
            monitor.report("", Report::Reachable(!self.is_unreachable.load(Ordering::Relaxed)));
        }
    }

    pub(crate) fn report(&self, name: &str, report: Report) -> Option<Attachment> {
        if let Report::Reachable(is_reachable) = report {
            self.is_unreachable.store(!is_reachable, Ordering::Relaxed);
        }
        self.get()?.report(name, report)
    }
}
