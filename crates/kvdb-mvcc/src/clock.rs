//! Clocks that tests can control.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

/// The clock of a store. Tests replace it with a [`ManualClock`].
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Monotonic time since a fixed start. Deadlines of leases are on this clock.
    fn now(&self) -> Duration;

    /// The wall clock, only for deadlines that must survive a restart.
    fn wall(&self) -> SystemTime;

    /// Calls `hook` whenever time jumps, so that a thread that sleeps until a deadline can check it again. The system's
    /// clock never jumps.
    fn on_change(&self, hook: Box<dyn Fn() + Send + Sync>) {
        drop(hook);
    }
}

/// The system's clocks.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    origin: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { origin: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }
}

type Hook = Arc<dyn Fn() + Send + Sync>;

/// A clock for tests that stands still until it is changed.
#[derive(derive_more::Debug)]
#[debug("ManualClock({:?})", self.now())]
pub struct ManualClock {
    hands: Mutex<(Duration, SystemTime)>,
    hooks: Mutex<Vec<Hook>>,
}

impl Default for ManualClock {
    fn default() -> Self {
        // Start at a fixed whole second in 2024, so that rounding is deterministic.
        let wall = SystemTime::UNIX_EPOCH + Duration::from_secs(1_704_067_200);
        Self { hands: Mutex::new((Duration::ZERO, wall)), hooks: Mutex::default() }
    }
}

impl ManualClock {
    /// Creates a clock with the monotonic time at zero and the wall clock at a fixed date.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Advances both clocks.
    pub fn advance(&self, by: Duration) {
        {
            let mut hands = self.hands.lock();
            hands.0 = hands.0.saturating_add(by);
            hands.1 = hands.1.checked_add(by).unwrap_or(hands.1);
        }
        self.ring();
    }

    /// Sets the wall clock and leaves the monotonic one alone.
    pub fn step_wall(&self, to: SystemTime) {
        self.hands.lock().1 = to;
        self.ring();
    }

    fn ring(&self) {
        // The hooks are cloned, so that a hook can read the clock or add another hook.
        let hooks = self.hooks.lock().clone();
        for hook in hooks {
            hook();
        }
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        self.hands.lock().0
    }

    fn wall(&self) -> SystemTime {
        self.hands.lock().1
    }

    fn on_change(&self, hook: Box<dyn Fn() + Send + Sync>) {
        self.hooks.lock().push(Arc::from(hook));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_the_wall_clock_leaves_monotonic_time_alone() {
        let clock = ManualClock::new();
        let hour = Duration::from_hours(1);
        let wall = clock.wall();
        clock.step_wall(wall + hour);
        assert_eq!((clock.now(), clock.wall()), (Duration::ZERO, wall + hour));
        clock.advance(hour);
        assert_eq!((clock.now(), clock.wall()), (hour, wall + 2 * hour));
    }
}
