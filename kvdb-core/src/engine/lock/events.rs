//! Logs and counts lock and leadership events. `Shards` reports its own locks.

use std::time::Duration;

use super::Locks;
use super::queue::{Directory, Queue};
use crate::monitor::Report;
use crate::types::{Attachment, LockPurpose};
use crate::{Revision, Scan};

/// A wait is logged after this long. On most stores, a lock with the default TTL fails over sooner.
const LONG_WAIT: Duration = Duration::from_secs(30);

/// The maximum number of keys read to identify the holder. Without a limit, the cost would be quadratic in waiters.
const MOST_KEYS_READ: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Transition {
    Acquired,
    Released,
    Lost,
}

impl Locks {
    pub(super) fn report(
        &self,
        transition: Transition,
        purpose: LockPurpose,
        name: &str,
        token: Revision,
    ) -> Option<Attachment> {
        if let Some(trace) = self.trace.get() {
            let word = match transition {
                Transition::Acquired => "acquired",
                Transition::Released => "released",
                Transition::Lost => "lost",
            };
            trace(word, name, token);
        }
        let token = token.get();
        match (purpose, transition) {
            (LockPurpose::Election, Transition::Acquired) => {
                tracing::info!(event = "leader_elected", election = name, token, "this process is the leader");
                self.core.monitor.report(name, Report::Leads)
            }
            (LockPurpose::Election, Transition::Released) => {
                tracing::info!(
                    event = "leader_resigned",
                    election = name,
                    token,
                    "this process resigned as the leader"
                );
                None
            }
            (LockPurpose::Election, Transition::Lost) => {
                tracing::warn!(event = "leadership_lost", election = name, token, "this process lost the leadership");
                self.core.monitor.report(name, Report::Lost("election"))
            }
            (LockPurpose::Lock | LockPurpose::Job, Transition::Lost) => {
                tracing::warn!(event = "lock_lost", lock = name, token, "this process lost a lock");
                self.core.monitor.report("", Report::Lost("lock"))
            }
            _ => None,
        }
    }

    /// Logs a long wait once, naming the holder. A periodic job stays silent while one of its replicas holds the lock.
    pub(super) async fn report_long_wait(&self, name: &str, directory: &Directory, purpose: LockPurpose) -> ! {
        let is_job = purpose == LockPurpose::Job;
        // A periodic job must identify the holder, no matter how many replicas are waiting.
        let scan = Scan { limit: (!is_job).then_some(MOST_KEYS_READ), ..Scan::default() };
        let mut waited = Duration::ZERO;
        let holder = loop {
            let pause = waited.max(LONG_WAIT);
            tokio::time::sleep(pause).await;
            waited += pause;
            let listed = self.core.entries(&directory.range(), &scan, self.core.deadline(None)).await;
            let entries = listed.ok().map(|(entries, _)| entries);
            let entries = entries.filter(|all| scan.limit.is_none_or(|limit| all.len() < limit));
            let queue = Queue::new(directory, entries.unwrap_or_default(), Revision::ZERO);
            let holder = queue.holder(directory);
            if !is_job || holder.is_some_and(|holder| !directory.has_purpose(holder, LockPurpose::Job)) {
                break directory.describe(holder).0;
            }
        };
        tracing::warn!(event = "lock_wait", lock = name, holder, "still waiting for a lock after {waited:?}");
        std::future::pending().await
    }
}
