//! Finds the host that takes writes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, Result, Retry};
use kvdb_net::{Candidate, Lookups, locked};

use crate::client::{Client, Host};

/// The next host is dialled, too, if the earlier ones have not accepted a login within this time.
pub(crate) const NEXT_HOST: Duration = Duration::from_millis(500);
/// How long no dial may end before the failed hosts are redialled.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

struct Dialled<'a, T> {
    candidate: Candidate<'a, Host>,
    connected: Result<T>,
}

/// What an attempt to connect asks of [`Lookups`]. Tests answer it without a resolver.
pub(crate) trait SlowLookups {
    fn were_slow_since(&self, start: tokio::time::Instant) -> bool;
    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send;
}

impl SlowLookups for Lookups {
    fn were_slow_since(&self, start: tokio::time::Instant) -> bool {
        Lookups::were_slow_since(self, start)
    }

    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send {
        Lookups::until_stuck(self, hosts)
    }
}

impl Client {
    /// Dials each host, until one takes writes or all have failed.
    ///
    /// A slow lookup can keep a dead host's dial open for much longer than `dial_timeout`. Another host may be promoted in
    /// that time, so the hosts that have failed are *redialled* until the *round* ends, which is when every host has failed.
    ///
    /// A redial that is still pending then may be about to succeed, but may also hang, so it is carried over into a second
    /// round. There is no third round, so that the caller gets an error.
    pub(crate) async fn connect_with<'a, T, F: Future<Output = Result<T>>>(
        &'a self,
        lookups: &impl SlowLookups,
        dial: impl Fn(&'a Host) -> F,
    ) -> Result<T> {
        let dial = |candidate: Candidate<'a, Host>| {
            let connecting = dial(candidate.server);
            async move { Dialled { connected: connecting.await, candidate } }
        };
        let began = tokio::time::Instant::now();
        let mut failed: Option<Error> = None;
        let mut candidates = self.hosts.candidates().into_iter();
        let mut awaited = self.hosts.servers().to_vec();
        let mut to_redial = Vec::new();
        let mut is_first_round = true;
        let mut dials = FuturesUnordered::new();
        loop {
            dials.extend(candidates.next().map(&dial));
            let has_untried = candidates.len() > 0;
            let is_rejected = failed.as_ref().is_some_and(|failed| failed.retry() == Retry::Never);
            if is_first_round && awaited.is_empty() && !dials.is_empty() && !is_rejected {
                self.gate.check()?;
                is_first_round = false;
                awaited = self.hosts.servers().to_vec();
                dials.extend(to_redial.drain(..).map(&dial));
            }
            let stuck = lookups.until_stuck(dials.len());
            let dialled = tokio::select! {
                biased;
                dialled = dials.next() => dialled,
                () = tokio::time::sleep(NEXT_HOST), if has_untried => continue,
                // A name without an answer must not hide a permanent error, or hold up the next attempt.
                () = stuck, if (is_rejected && !has_untried) || awaited.is_empty() => break,
                () = Self::grace_period(lookups), if awaited.is_empty() => break,
                () = tokio::time::sleep(REDIAL_PAUSE), if !is_rejected && !awaited.is_empty() => {
                    if lookups.were_slow_since(began) {
                        self.gate.check()?;
                        dials.extend(to_redial.drain(..).map(&dial));
                    }
                    continue;
                }
            };
            let Some(Dialled { candidate, connected }) = dialled else { break };
            let host = candidate.server;
            let was_awaited = awaited.extract_if(.., |other| Arc::ptr_eq(other, host)).count() > 0;
            match connected {
                Ok(link) => {
                    host.health.replied();
                    if self.hosts.current().is_some_and(|current| !Arc::ptr_eq(current, host)) {
                        // The old server may come back before it knows that it was replaced.
                        locked(&self.links).iter().for_each(|link| link.leave());
                    }
                    candidate.choose();
                    return Ok(link);
                }
                Err(error) if !was_awaited && error.retry() != Retry::Never => to_redial.push(candidate),
                Err(error) => {
                    host.health.failed();
                    to_redial.push(candidate);
                    // Prefer an error that will repeat, such as a wrong password, to "unreachable".
                    if failed.as_ref().is_none_or(|failed| failed.retry() != Retry::Never) {
                        failed = Some(error);
                    }
                }
            }
        }
        Err(failed.unwrap_or_else(|| kvdb_net::invalid("there are no endpoints")))
    }

    /// Gives the last redials time for their lookups, and then for a prompt login.
    ///
    /// No other host is dialled meanwhile, so a slower login is left to the next attempt.
    async fn grace_period(lookups: &impl SlowLookups) {
        loop {
            let began = tokio::time::Instant::now();
            tokio::time::sleep(NEXT_HOST).await;
            if !lookups.were_slow_since(began) {
                return;
            }
        }
    }
}
