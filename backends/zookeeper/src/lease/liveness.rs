//! Proves that a lease's session is alive, and bounds how outdated that proof can be.

use std::time::Duration;

use kvdb_core::Result;
use kvdb_net::Call;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::{Client, wire};
use crate::error::{Cause, explain, lease_gone, silent};
use crate::state::Ensemble;

/// Half of the servers' default `tickTime`.
const HALF_TICK: Duration = Duration::from_secs(1);

/// How much later than planned a ping may be answered without delaying a keep-alive. It is also how often a delayed one checks.
const PING_SLACK: Duration = Duration::from_millis(100);

impl Ensemble {
    /// Returns how much earlier than a keep-alive's start the servers may have extended its session. See [`Self::prove_alive`].
    pub(crate) fn lease_lag(&self, ttl: Duration) -> Duration {
        if self.sessions.is_standalone() {
            return Duration::ZERO;
        }
        self.half_tick(ttl)
            + wire::Session::ping_interval(self.sessions.settings.dial_timeout, ttl)
            + PING_SLACK.min(ttl / 8)
    }

    /// The servers don't report their tick. The shortest session lasts two ticks by default, and no useful one is shorter.
    fn half_tick(&self, ttl: Duration) -> Duration {
        let shortest = self.known_bounds().map_or(Duration::ZERO, |(shortest, _)| shortest);
        (shortest / 4).max(HALF_TICK).min(ttl / 4)
    }

    /// Proves that the session lasts for its timeout, counted from one [lag](Self::lease_lag) before this call.
    ///
    /// A read or a `sync` is not enough: a server that has lost the quorum still replies to them for a few seconds, while a new
    /// leader lets the session expire. Even a write doesn't extend the session at the leader. A follower reports its active sessions
    /// only in reply to the leader's pings, twice in each tick (`Learner.ping`). A write that completes therefore vouches only for
    /// the requests that the follower had answered half a tick before it.
    pub(super) async fn prove_alive(&self, client: &Client, until: Instant) -> Result<()> {
        let began = Instant::now();
        let lag = self.lease_lag(client.timeout());
        let is_reported = || {
            let answered_by = Instant::now().checked_sub(self.half_tick(client.timeout()));
            answered_by.and_then(|time| client.heard_by(time)).is_some_and(|sent| sent + lag >= began)
        };
        let asking = async {
            loop {
                client.reconnected().await?;
                if client.has_ended() {
                    return Err(lease_gone());
                }
                if lag.is_zero() || is_reported() {
                    break;
                }
                sleep(PING_SLACK).await;
            }
            match self.sessions.catch_up(client).await {
                Ok(_) => self.sessions.settings.check_one_store().await,
                Err(Cause::SessionExpired | Cause::AuthFailed) => Err(lease_gone()),
                Err(cause) => Err(explain(Call::Read, cause)),
            }
        };
        timeout_at(until, asking).await.map_err(|_| silent(self.sessions.settings.dial_timeout))?
    }
}
