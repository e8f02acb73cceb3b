//! The health of one server, in a few atomic numbers that every call reads.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::Instant;

/// How long a server may take to reply before it is suspect. Calls normally take milliseconds. A stalled disk or an
/// election may take longer, but in that case another server can handle the calls.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// How long a server is ejected after its first failure. Each further failure doubles it, up to [`LAST_EJECTION`].
const FIRST_EJECTION: Duration = Duration::from_millis(200);
const LAST_EJECTION: Duration = Duration::from_secs(10);

/// Whether new calls should go to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerHealth {
    /// New calls should go to the server.
    Healthy,
    /// The server has not replied for too long, and this call of [`Health::state`] has ejected it. Its connection may
    /// be dead.
    Suspect,
    /// The server failed recently. New calls should go to other servers if any are available.
    Ejected,
}

/// The health of one server.
///
/// The fields are only hints, so they are updated independently. At worst, a race sends a call to another server.
#[derive(Debug)]
pub struct Health {
    /// Times are stored as milliseconds since `start`, plus 1 so that 0 can mean "none".
    start: Instant,
    /// When the first call after the last reply was sent; 0 if there is none.
    unanswered_since: AtomicU64,
    ejected_until: AtomicU64,
    failures: AtomicU32,
}

impl Default for Health {
    fn default() -> Self {
        let (unanswered_since, ejected_until, failures) = Default::default();
        Self { start: Instant::now(), unanswered_since, ejected_until, failures }
    }
}

impl Health {
    fn now(&self) -> u64 {
        millis(self.start.elapsed()).saturating_add(1)
    }

    /// Notes that a call is sent to the server.
    pub fn asked(&self) {
        if self.unanswered_since.load(Relaxed) == 0 {
            self.unanswered_since.store(self.now(), Relaxed);
        }
    }

    /// Notes that the server replied.
    pub fn replied(&self) {
        if self.unanswered_since.load(Relaxed) != 0 {
            self.unanswered_since.store(0, Relaxed);
        }
        if self.failures.load(Relaxed) != 0 {
            self.failures.store(0, Relaxed);
            self.ejected_until.store(0, Relaxed);
        }
    }

    /// Notes that the server could not be reached, or could not serve a call.
    pub fn failed(&self) {
        let failures = self.failures.fetch_add(1, Relaxed).min(16);
        let ejection = FIRST_EJECTION.saturating_mul(1 << failures).min(LAST_EJECTION);
        self.ejected_until.store(self.now().saturating_add(millis(ejection)), Relaxed);
        self.unanswered_since.store(0, Relaxed);
    }

    /// Returns whether new calls should go to the server. Ejects it if it is suspect.
    pub fn state(&self) -> ServerHealth {
        let (since, now) = (self.unanswered_since.load(Relaxed), self.now());
        if since != 0 && now.saturating_sub(since) > millis(SUSPECT_AFTER) {
            self.failed();
            return ServerHealth::Suspect;
        }
        if self.ejected_until.load(Relaxed) > now { ServerHealth::Ejected } else { ServerHealth::Healthy }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_is_suspect_once_its_first_open_call_has_waited_too_long() {
        let health = Health::default();
        advance(ms(1_000_000)).await;
        assert_eq!(health.state(), ServerHealth::Healthy, "nothing was asked");
        health.asked();
        advance(ms(400)).await;
        health.asked();
        advance(ms(100)).await;
        assert_eq!(health.state(), ServerHealth::Healthy);
        advance(ms(1)).await;
        assert_eq!(health.state(), ServerHealth::Suspect, "the later call does not hide the first");
        assert_eq!(health.state(), ServerHealth::Ejected);
        health.replied();
        assert_eq!(health.state(), ServerHealth::Healthy);
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_fails_is_ejected_for_longer_each_time_until_it_replies() {
        let health = Health::default();
        for ejection in [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000] {
            health.failed();
            advance(ms(ejection - 1)).await;
            assert_eq!(health.state(), ServerHealth::Ejected, "{ejection}");
            advance(ms(1)).await;
            assert_eq!(health.state(), ServerHealth::Healthy, "{ejection}");
        }
        health.replied();
        health.failed();
        advance(ms(200)).await;
        assert_eq!(health.state(), ServerHealth::Healthy, "the reply made it start again");
    }
}
