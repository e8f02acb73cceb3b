//! Finds the hurried jobs that are *stranded*: their claims have expired, which leaves them in `jobs/` under ids that lie
//! in the future. Every new job sorts before them, so a search would reach them only once the backlog is empty.
//!
//! A producer whose clock is ahead writes such ids too, but those jobs have no `tries/ID`, and keep their positions.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use kvdb_core::Result;

use super::{FoundJobs, Search};
use crate::queue::layout::{Candidate, Directory};

/// Moves the stranded jobs that have the priority of `found` to its front, and returns whether there are any.
pub(super) async fn put_stranded_first(search: &Search<'_>, found: &mut FoundJobs) -> Result<bool> {
    let Some(priority) = found.candidates.front().map(Candidate::priority).filter(|_| found.has_future_id) else {
        return Ok(false);
    };
    let queue = search.queue;
    let layout = queue.layout();
    let present = priority.name_after(queue.now(), Duration::ZERO);
    let future_ids = async |directory| -> Result<BTreeSet<String>> {
        let keys = layout.span(directory, &present, &priority.end()).keys(&queue.kv).await?;
        Ok(keys.iter().filter_map(|key| layout.name_in(directory, key)).map(str::to_owned).collect())
    };
    let (tried, claimed) = tokio::try_join!(future_ids(Directory::Tries), future_ids(Directory::Claims))?;
    if tried.is_subset(&claimed) {
        return Ok(false);
    }
    let jobs = future_ids(Directory::Jobs).await?;
    let unclaimed = tried.difference(&claimed).filter(|id| jobs.contains(*id));
    let stranded: Vec<&String> = unclaimed.filter(|id| !search.picked.contains(*id)).take(search.wanted).collect();
    let ids: HashSet<&str> = stranded.iter().map(|id| id.as_str()).collect();
    let others = found.candidates.drain(..).filter(|job| !ids.contains(&*job.id));
    found.candidates = stranded.iter().map(|id| Candidate::new(id)).chain(others).collect();
    Ok(!stranded.is_empty())
}
