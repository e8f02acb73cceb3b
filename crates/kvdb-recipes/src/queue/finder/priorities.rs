//! Runs a [counting search](super::counting) for each priority.
//!
//! Most queues have only normal jobs. Their search takes one request, which also looks for a first job of another priority. While
//! there are any, the three searches run concurrently.

use kvdb_core::Result;

use super::counting::CountingSearch;
use super::parked::FirstKeys;
use super::{FoundJobs, Search};
use crate::queue::layout::{Directory, Priority};

pub(super) struct PrioritySearch {
    /// In the order of [`Priority::ALL`].
    searches: [CountingSearch; 3],
    has_priorities: bool,
}

impl Default for PrioritySearch {
    fn default() -> Self {
        Self { searches: Priority::ALL.map(CountingSearch::new), has_priorities: false }
    }
}

impl PrioritySearch {
    pub(super) async fn search(&mut self, search: &Search<'_>) -> Result<FoundJobs> {
        let [high, normal, low] = &mut self.searches;
        if !self.has_priorities {
            let others = Directory::WITH_UNFINISHED_JOBS.map(|directory| {
                let span = search.queue.layout().span(directory, &Priority::High.start(), &Priority::Low.end());
                FirstKeys { span, limit: 1 }
            });
            let found = normal.search(search, &others).await?;
            if !found.has_priorities {
                return Ok(found);
            }
        }
        // Boxed, so that a search of normal jobs does not reserve memory for three.
        let all =
            async { tokio::try_join!(high.search(search, &[]), normal.search(search, &[]), low.search(search, &[])) };
        let (mut found, normal, low) = Box::pin(all).await?;
        self.has_priorities = has_jobs(&found) || has_jobs(&low);
        found.has_priorities = self.has_priorities;
        for lower in [normal, low] {
            if !found.has_more {
                found.candidates.extend(lower.candidates);
                found.has_more = lower.has_more;
            }
            found.has_future_id |= lower.has_future_id;
            found.hints.has_claims |= lower.hints.has_claims;
            found.has_lines |= lower.has_lines;
            found.hints.expect(lower.hints.next_due);
        }
        Ok(found)
    }
}

fn has_jobs(found: &FoundJobs) -> bool {
    !found.candidates.is_empty() || found.hints.has_claims || found.hints.next_due.is_some()
}
