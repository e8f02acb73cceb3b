//! Computes when a periodic job is due from what a replica has read from the store (contract 13.39). All times are Unix times.

use std::time::Duration;

use kvdb_core::{Result, Revision};

use super::OnceRecord;
use super::calendar::Calendar;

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
    /// The highest record seen since the last reset. The replica remembers it even if the store loses writes.
    pub(super) done: Option<Done>,
    /// Used only while `done` is `None`.
    pub(super) sighting: Option<Sighting>,
    /// The missed periods that begin before this time have been logged.
    pub(super) logged_until: Duration,
}

impl Timetable<'_> {
    /// Updates the timetable from a record. Only a reset moves the timetable back.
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
        let expected = self.done.map_or(self.sighting.map(|seen| seen.next), |done| done.next);
        self.without_moved_ticks(self.first_open_tick()?, expected)
    }

    /// Returns this replica's next tick if it is earlier than the tick that the record expects. Unless the record is
    /// corrected, a replica that starts after the earlier tick would skip it.
    pub(super) fn earlier_tick(&self) -> Result<Option<Duration>> {
        let Some(Done { next: Some(expected), .. }) = self.done else { return Ok(None) };
        Ok(self.due()?.filter(|due| due.as_secs() < expected.as_secs()))
    }

    /// If a schedule change causes the period in which this replica started to be skipped, returns that period's number.
    pub(super) fn skipped(&self) -> Result<Option<u64>> {
        match self.first_open_tick()? {
            Some(tick) if tick <= self.started && self.due()?.is_none_or(|due| due > self.started) => {
                Ok(Some(self.calendar.current(tick, self.started)?.number))
            }
            _ => Ok(None),
        }
    }

    /// Returns the first tick after the last run, or after the schedule was first seen.
    fn first_open_tick(&self) -> Result<Option<Duration>> {
        match (self.done, self.sighting) {
            (Some(done), _) => self.calendar.after(done.number),
            (None, Some(seen)) => self.calendar.first(seen.at.min(self.started)),
            (None, None) => self.calendar.first(self.started),
        }
    }

    /// Skips ticks that precede both the expected tick and this replica's start. They were not missed: they exist only
    /// because a deploy has changed the schedule.
    fn without_moved_ticks(&self, due: Option<Duration>, expected: Option<Duration>) -> Result<Option<Duration>> {
        let (Some(tick), Some(expected)) = (due, expected) else { return Ok(due) };
        let earliest = Duration::from_secs(expected.as_secs()).min(self.started).max(self.end_of_repeats(expected));
        if tick >= earliest {
            return Ok(due);
        }
        self.calendar.not_before(earliest)
    }

    /// If only the offset of a fixed period has changed, a tick in the first half of the period that is done would
    /// repeat that run. Returns the end of that half, or zero in any other case.
    fn end_of_repeats(&self, expected: Duration) -> Duration {
        match (&self.calendar, self.done) {
            (&Calendar::Every { period, .. }, Some(done))
                if done.number.checked_add(period) == Some(expected.as_secs()) =>
            {
                Duration::from_secs(done.number + period / 2)
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, LazyLock};
    use std::time::UNIX_EPOCH;

    use super::super::calendar::Schedule;
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    /// Returns the timetable of a job that ticks daily at 02:00, and last ran at 18:00. All times are hours.
    fn nightly(expected: u32, started: u32) -> Timetable<'static> {
        static NIGHTLY: LazyLock<Schedule> = LazyLock::new(|| {
            Schedule(Arc::new(|after| (0..9).map(|day| UNIX_EPOCH + (24 * day + 2) * HOUR).find(|tick| *tick > after)))
        });
        let done = Done { number: 18 * 3600, next: Some(expected * HOUR), revision: Revision::new(1) };
        Timetable {
            calendar: Calendar::ticks(&NIGHTLY, "report"),
            started: started * HOUR,
            done: Some(done),
            sighting: None,
            logged_until: Duration::ZERO,
        }
    }

    #[test]
    fn a_tick_that_has_moved_into_the_past_is_skipped() {
        let timetable = nightly(42, 30);
        assert_eq!(timetable.skipped().unwrap(), Some(26 * 3600));
        assert_eq!(timetable.due().unwrap(), Some(50 * HOUR));
        assert_eq!(timetable.earlier_tick().unwrap(), None);
    }

    #[test]
    fn a_lowered_tick_survives_a_restart() {
        assert_eq!(nightly(720, 30).earlier_tick().unwrap(), Some(50 * HOUR));
        let restarted = nightly(50, 54);
        assert_eq!(restarted.due().unwrap(), Some(50 * HOUR));
        assert_eq!(restarted.skipped().unwrap(), None);
    }
}
