//! Computes the turns of a rate limit, by the generic cell rate algorithm. All times are Unix times.

use std::time::Duration;

/// How far ahead a turn may be reserved. This bounds what a replica can waste if it stops.
pub(super) const HORIZON: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) permits: u32,
    pub(super) period: Duration,
    pub(super) burst: u32,
}

/// The turns that a handle wants to reserve with one write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// No turn is reserved for before this time.
    pub(super) earliest: Duration,
    /// How many turns are wanted, and for how many of them somebody waits.
    pub(super) turns: usize,
    pub(super) patient: usize,
    /// The turns must begin by this time, and within `span` of the first one.
    pub(super) latest: Duration,
    pub(super) span: Duration,
}

impl Pace {
    /// Returns for how long after its time a permit is valid.
    pub(super) fn grace(self) -> Duration {
        (self.period / 50).clamp(Duration::from_millis(5), Duration::from_secs(1))
    }

    /// Returns the time between two turns. With the grace added, not even a late permit can share a window with `permits` others.
    pub(super) fn interval(self) -> Duration {
        let nanoseconds = self.period.saturating_add(self.grace()).as_nanos().div_ceil(self.permits.into());
        Duration::from_nanos_u128(nanoseconds)
    }

    /// Returns how far the next free time can lie after the write that has moved it.
    pub(super) fn longest_lead(self) -> Duration {
        self.interval().saturating_mul(self.burst).saturating_add(HORIZON)
    }

    /// Returns the first turn that is available, if `next` is the next free time.
    pub(super) fn first_turn(self, next: Duration) -> Duration {
        next.saturating_sub(self.interval().saturating_mul(self.burst - 1))
    }

    /// Returns the turns that meet a demand, and moves `next` behind them.
    pub(super) fn reserve(self, next: &mut Duration, demand: Demand) -> Vec<Duration> {
        let mut turns: Vec<Duration> = Vec::new();
        while turns.len() < demand.turns {
            let turn = self.first_turn(*next).max(demand.earliest);
            let latest = turns.first().map_or(demand.latest, |first| demand.latest.min(*first + demand.span));
            if turn > demand.earliest && (turns.len() >= demand.patient || turn > latest) {
                break;
            }
            turns.push(turn);
            *next = turn.max(*next).saturating_add(self.interval());
        }
        turns
    }
}
