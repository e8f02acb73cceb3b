//! Finds the host that leads to the [primary](crate::connection::primary), by dialling each host until one accepts or all have failed.
//!
//! A slow lookup can keep a dead host's dial open for much longer than `dial_timeout`. Another host may be promoted in
//! that time, so the hosts that have failed are *redialled* until the *round* ends, which is when every host has failed.
//!
//! A redial that is still pending then may be about to succeed, but may also hang, so it is carried over into a second
//! round. There is no third round, so that the caller gets an error.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{Join, Ready, join, ready};
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, Result, Retry};
use kvdb_net::{Candidate, Lookups};
use tokio::time::{Instant, sleep};

use crate::connection::client::{Client, Host};

/// The next host is dialled, too, if the earlier ones have not accepted a login within this time.
pub(crate) const NEXT_HOST: Duration = Duration::from_millis(500);
/// How long no dial may end before the failed hosts are redialled.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// What an attempt to connect asks of [`Lookups`]. Tests answer it without a resolver.
pub(crate) trait SlowLookups {
    fn were_slow_since(&self, start: Instant) -> bool;
    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send;
}

impl SlowLookups for Lookups {
    fn were_slow_since(&self, start: Instant) -> bool {
        Lookups::were_slow_since(self, start)
    }

    fn until_stuck(&self, hosts: usize) -> impl Future<Output = ()> + Send {
        Lookups::until_stuck(self, hosts)
    }
}

/// What an attempt waits for besides its pending dials. [`Attempt::phase`] derives it from the hosts' results.
enum Phase {
    /// Some hosts haven't been dialled yet. The next one is due after [`NEXT_HOST`].
    Starting,
    /// Some hosts haven't failed in this round. The others are due for a redial after [`REDIAL_PAUSE`].
    Redialling,
    /// A host has returned a permanent error, so no host is redialled. A name without an answer must not hide that error.
    Rejected,
    /// Every host has failed in the last round. The pending redials get a grace period, unless their names have no answer.
    Ending,
}

enum Event<'a, T> {
    Connected(Candidate<'a, Host>, T),
    Failed(Candidate<'a, Host>, Error),
    NextHostDue,
    RedialDue,
    GivenUp,
}

/// One attempt to connect. `dial` starts a dial, whose future is `F`.
struct Attempt<'a, L, D, F: Future> {
    client: &'a Client,
    lookups: &'a L,
    dial: D,
    began: Instant,
    is_first_round: bool,
    /// The hosts that haven't been dialled yet.
    untried: std::vec::IntoIter<Candidate<'a, Host>>,
    /// The hosts that haven't failed in this round.
    awaited: Vec<Arc<Host>>,
    pending: FuturesUnordered<Join<Ready<Candidate<'a, Host>>, F>>,
    /// The hosts whose last dial has failed.
    to_redial: Vec<Candidate<'a, Host>>,
    /// The error to return if no host accepts.
    error: Option<Error>,
}

impl Client {
    /// Returns the first connection that `dial` opens, and makes its host the current one.
    pub(crate) async fn connect_with<'a, T, F: Future<Output = Result<T>>>(
        &'a self,
        lookups: &'a impl SlowLookups,
        dial: impl Fn(&'a Host) -> F,
    ) -> Result<T> {
        let attempt = Attempt {
            client: self,
            lookups,
            dial,
            began: Instant::now(),
            is_first_round: true,
            untried: self.hosts.candidates().into_iter(),
            awaited: self.hosts.servers().to_vec(),
            pending: FuturesUnordered::new(),
            to_redial: Vec::new(),
            error: None,
        };
        attempt.run().await
    }
}

impl<'a, T, L: SlowLookups, D: Fn(&'a Host) -> F, F: Future<Output = Result<T>>> Attempt<'a, L, D, F> {
    async fn run(mut self) -> Result<T> {
        self.dial_next_host();
        loop {
            match self.next_event().await {
                Event::Connected(candidate, link) => {
                    self.switch_to(&candidate);
                    return Ok(link);
                }
                Event::Failed(candidate, error) => {
                    self.record_failure(candidate, error);
                    self.dial_next_host();
                    self.begin_second_round_if_due()?;
                }
                Event::NextHostDue => self.dial_next_host(),
                Event::RedialDue if self.lookups.were_slow_since(self.began) => self.redial()?,
                Event::RedialDue => {}
                Event::GivenUp => {
                    return Err(self.error.unwrap_or_else(|| kvdb_net::invalid("there are no endpoints")));
                }
            }
        }
    }

    fn phase(&self) -> Phase {
        if self.untried.len() > 0 {
            Phase::Starting
        } else if self.awaited.is_empty() {
            Phase::Ending
        } else if self.is_rejected() {
            Phase::Rejected
        } else {
            Phase::Redialling
        }
    }

    fn is_rejected(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.retry() == Retry::Never)
    }

    /// Waits until a dial ends, or the current phase's timer does. Each event restarts the timer.
    async fn next_event(&mut self) -> Event<'a, T> {
        let timer = timer(self.phase(), self.lookups, self.pending.len());
        tokio::select! {
            biased;
            ended = self.pending.next() => match ended {
                Some((candidate, Ok(link))) => Event::Connected(candidate, link),
                Some((candidate, Err(error))) => Event::Failed(candidate, error),
                None => Event::GivenUp,
            },
            event = timer => event,
        }
    }

    fn start_dial(&self, candidate: Candidate<'a, Host>) {
        let connecting = (self.dial)(candidate.server);
        self.pending.push(join(ready(candidate), connecting));
    }

    fn dial_next_host(&mut self) {
        if let Some(candidate) = self.untried.next() {
            self.start_dial(candidate);
        }
    }

    fn redial(&mut self) -> Result<()> {
        self.client.gate.check()?;
        for candidate in std::mem::take(&mut self.to_redial) {
            self.start_dial(candidate);
        }
        Ok(())
    }

    fn begin_second_round_if_due(&mut self) -> Result<()> {
        if self.is_first_round && self.awaited.is_empty() && !self.pending.is_empty() && !self.is_rejected() {
            self.is_first_round = false;
            self.awaited = self.client.hosts.servers().to_vec();
            self.redial()?;
        }
        Ok(())
    }

    /// Counts a host's first failure in each round, and any permanent error.
    fn record_failure(&mut self, candidate: Candidate<'a, Host>, error: Error) {
        let host = candidate.server;
        let was_awaited = self.awaited.extract_if(.., |other| Arc::ptr_eq(other, host)).count() > 0;
        if was_awaited || error.retry() == Retry::Never {
            host.health.failed();
            // Prefer an error that will repeat, such as a wrong password, to "unreachable".
            if !self.is_rejected() {
                self.error = Some(error);
            }
        }
        self.to_redial.push(candidate);
    }

    fn switch_to(&self, candidate: &Candidate<'a, Host>) {
        candidate.server.health.replied();
        if self.client.hosts.current().is_some_and(|current| !Arc::ptr_eq(current, candidate.server)) {
            // The old server may come back before it knows that it was replaced.
            self.client.leave_links(|_| true);
        }
        candidate.choose();
    }
}

/// Returns the event that follows if none of the `pending` dials ends first.
async fn timer<'a, T>(phase: Phase, lookups: &impl SlowLookups, pending: usize) -> Event<'a, T> {
    match phase {
        Phase::Starting => {
            sleep(NEXT_HOST).await;
            Event::NextHostDue
        }
        Phase::Redialling => {
            sleep(REDIAL_PAUSE).await;
            Event::RedialDue
        }
        Phase::Rejected => {
            lookups.until_stuck(pending).await;
            Event::GivenUp
        }
        Phase::Ending => tokio::select! {
            () = lookups.until_stuck(pending) => Event::GivenUp,
            () = grace_period(lookups) => Event::GivenUp,
        },
    }
}

/// Gives the last redials time for their lookups, and then for a prompt login.
///
/// No other host is dialled in the meantime, so a slower login is left to the next attempt.
async fn grace_period(lookups: &impl SlowLookups) {
    loop {
        let began = Instant::now();
        sleep(NEXT_HOST).await;
        if !lookups.were_slow_since(began) {
            return;
        }
    }
}
