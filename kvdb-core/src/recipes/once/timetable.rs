//! When a periodic job is due, given what a replica has read from the store (contract 13.39). All times are Unix times.

use std::time::Duration;

use super::OnceRecord;
use super::calendar::Calendar;
use crate::{Result, Revision};

/// What a replica remembers of a record.
#[derive(Clone, Copy)]
pub(super) struct Done {
    pub(super) number: u64,
    /// The tick that the writer expected next.
    pub(super) next: Option<Duration>,
    pub(super) revision: Revision,
}

impl From<&OnceRecord> for Done {
    fn from(record: &OnceRecord) -> Self {
        Self { number: record.number, next: record.next, revision: record.revision }
    }
}

/// When a schedule without a record was first seen, and which tick was expected then.
#[derive(Clone, Copy)]
pub(super) struct Sighting {
    pub(super) at: Duration,
    pub(super) next: Duration,
}

pub(super) struct Timetable<'a> {
    pub(super) calendar: Calendar<'a>,
    /// When this replica started.
    pub(super) started: Duration,
    /// The highest record since the last reset. It outlasts a store that loses writes.
    pub(super) done: Option<Done>,
    /// Counts only while nothing is done.
    pub(super) sighting: Option<Sighting>,
}

impl Timetable<'_> {
    /// Takes in a record that was read. Only a reset moves the timetable back.
    pub(super) fn learn(&mut self, record: &OnceRecord) {
        let is_reset = |done: &Done| record.token == 0 && record.revision > done.revision;
        match &mut self.done {
            // A restore can lower the store's revisions, and the next reset must still count as newer.
            Some(done) if record.number < done.number && !is_reset(done) => done.revision = record.revision,
            _ => self.done = Some(record.into()),
        }
    }

    /// Returns when the oldest period that has yet to run begins. `None` if the schedule has ended.
    pub(super) fn due(&self) -> Result<Option<Duration>> {
        match (self.done, self.sighting) {
            (Some(done), _) => self.without_moved_ticks(self.calendar.after(done.number)?, done.next),
            (None, Some(seen)) => {
                self.without_moved_ticks(self.calendar.first(seen.at.min(self.started))?, Some(seen.next))
            }
            (None, None) => self.calendar.first(self.started),
        }
    }

    /// Skips the ticks that precede both the expected tick and this replica's start. Nobody has missed them: they exist only
    /// because a deploy has changed the schedule.
    fn without_moved_ticks(&self, due: Option<Duration>, expected: Option<Duration>) -> Result<Option<Duration>> {
        let (Calendar::Ticks(_), Some(tick), Some(expected)) = (&self.calendar, due, expected) else { return Ok(due) };
        let earliest = Duration::from_secs(expected.as_secs()).min(self.started);
        if tick >= earliest {
            return Ok(due);
        }
        self.calendar.first(earliest.saturating_sub(Duration::from_nanos(1)))
    }
}
