//! The key `tries/<id>`, which counts the attempts of a job. Each claim writes it, so its revision tells whether the job was claimed.
//!
//! | value | job |
//! |---|---|
//! | `3` | has had three claims. Without a claim, the last one has expired |
//! | `+3` | was given back after three counted attempts. Every release reads that as a number |
//! | `3 jobs-failed/<name>` | is parked under that key, where [`Queue::cancel`](super::Queue::cancel) finds it |

use crate::{KvPair, Revision};

#[derive(Clone, Debug)]
pub(super) struct Tries {
    pub(super) count: u32,
    pub(super) revision: Revision,
    pub(super) is_given_back: bool,
    /// The key of the parked job, relative to the queue.
    pub(super) parked: Option<String>,
}

impl Tries {
    pub(super) fn read(pair: &KvPair) -> Self {
        let mut words = pair.text().unwrap_or_default().splitn(2, ' ');
        let count = words.next().unwrap_or_default();
        Self {
            count: count.parse().unwrap_or(0),
            revision: pair.modified_index,
            is_given_back: count.starts_with('+'),
            parked: words.next().map(str::to_owned),
        }
    }

    pub(super) fn of_given_back_job(count: u32) -> String {
        // A job with fewer attempts gets no backoff anyway.
        if count > 1 { format!("+{count}") } else { count.to_string() }
    }

    pub(super) fn of_parked_job(count: u32, directory: &str, name: &str) -> String {
        format!("{count} {directory}/{name}")
    }
}
