//! Detects reads that will never get a reply. A blocking query on a frozen leader looks like one whose keys do not
//! change, even if another agent forwarded it. While requests are pending, the client therefore *probes* the agent by
//! asking for its leader. The probes also detect dead connections.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvdb_net::{Call, Pool};
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::connection::Agent;
use crate::connection::connections::Lane;
use crate::connection::dial::{Dialer, Purpose, Step};

/// The endpoint that returns the leader's address. It needs no permission and no round trip between servers.
pub(crate) const LEADER: &str = "/v1/status/leader";

/// The interval between probes, and the timeout for each.
const PERIOD: Duration = Duration::from_secs(1);

/// After this many failed probes, reads are resent even if the leader is unchanged, because a client agent may have switched
/// servers. One slow reply is not enough, because each abandoned query still counts against the agent's connection limit.
const MISSES: u8 = 3;

/// How many probes of an agent may wait for the DNS in the background. They all connect as soon as it answers.
const SLOW_PROBES: usize = 6;

/// Tracks which leader an agent forwards to.
pub(crate) struct Route {
    history: Mutex<ProbeHistory>,
    changed: Notify,
    slow_probes: Semaphore,
}

#[derive(Default)]
struct ProbeHistory {
    leader: Option<String>,
    /// The number of consecutive probes that found no leader.
    misses: u8,
    next_probe: Option<Instant>,
    next_watch_probe: Option<Instant>,
}

impl Route {
    pub(crate) fn new() -> Self {
        Self { history: Mutex::default(), changed: Notify::new(), slow_probes: Semaphore::new(SLOW_PROBES) }
    }

    pub(crate) fn leads_to(&self, leader: String) {
        let mut history = self.history.lock();
        if history.misses >= MISSES || history.leader.as_ref() != Some(&leader) {
            self.changed.notify_waiters();
        }
        (history.leader, history.misses) = (Some(leader), 0);
    }

    fn missed(&self) {
        let mut history = self.history.lock();
        history.misses = history.misses.saturating_add(1);
    }

    /// Lets a probe that is waiting for the DNS finish, so that a later request can use its connection. It counts as a miss
    /// only if it fails, or if the agent is slow too.
    async fn finish_slow_probe<T, E>(self: Arc<Self>, dialer: Dialer, reply: impl Future<Output = Result<T, E>>) {
        let Ok(_permit) = self.slow_probes.try_acquire() else { return };
        let count_miss = async {
            dialer.until_resolved().await;
            sleep(PERIOD).await;
            self.missed();
            std::future::pending().await
        };
        tokio::select! {
            reply = timeout(super::REPLY_TIMEOUT, reply) => {
                if !matches!(reply, Ok(Ok(_))) {
                    self.missed();
                }
            }
            () = count_miss => {}
        }
    }

    /// Returns whether the caller should send this period's probe, and when the next period begins.
    fn schedule_probe(&self, lane: Lane) -> (bool, Instant) {
        let mut history = self.history.lock();
        let now = Instant::now();
        let next_probe = match lane {
            Lane::Requests => &mut history.next_probe,
            Lane::WatchProbes => &mut history.next_watch_probe,
        };
        match *next_probe {
            Some(next) if next > now => (false, next),
            _ => (true, *next_probe.insert(now + PERIOD)),
        }
    }
}

impl Agent {
    /// Sends probes until a read should be resent: either this agent's leader has changed, or it has none while another
    /// agent does. For a write, this never returns.
    pub(crate) async fn until_rerouted(&self, call: Call, lane: Lane, agents: &Pool<Self>, headers: &HeaderMap) {
        let probes = async {
            let mut due = Instant::now() + PERIOD;
            loop {
                sleep_until(due).await;
                let (should_probe, next) = self.route.schedule_probe(lane);
                due = next;
                if should_probe {
                    self.probe(lane, agents, headers).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.route.changed.notified(), if call == Call::Read => {}
            () = probes => {}
        }
    }

    async fn probe(&self, lane: Lane, agents: &Pool<Self>, headers: &HeaderMap) {
        match self.leader(lane, headers).await {
            Ok(leader) => return self.route.leads_to(leader),
            Err(Step::Agent) => self.route.missed(),
            Err(Step::Lookup) => {}
        }
        let others = agents.candidates().into_iter().filter(|other| !std::ptr::eq(other.server.as_ref(), self));
        let mut replies: FuturesUnordered<_> =
            others.map(|other| async move { other.server.has_leader(headers).await.then_some(other) }).collect();
        while let Some(reply) = replies.next().await {
            if let Some(other) = reply {
                // A slow lookup alone is no reason to move a blocking query, which would lose its connection.
                if matches!(lane, Lane::WatchProbes) && self.route.history.lock().misses == 0 {
                    return;
                }
                self.health.failed();
                // Switch agents now. Waiting for the blocking query's reply would leave writes on the failed agent until then.
                if agents.current().is_some_and(|current| std::ptr::eq(current.as_ref(), self)) {
                    other.choose();
                }
                // A write that is still waiting for the DNS has not been sent, so it can move too.
                if !Arc::ptr_eq(&self.slot.host, &other.server.slot.host) {
                    self.slot.host.replaced.notify_waiters();
                }
                return self.route.changed.notify_waiters();
            }
        }
    }

    async fn has_leader(&self, headers: &HeaderMap) -> bool {
        self.leader(Lane::Requests, headers).await.map(|leader| self.route.leads_to(leader)).is_ok()
    }

    /// Returns the agent's leader, or the step at which the probe failed.
    async fn leader(&self, lane: Lane, headers: &HeaderMap) -> Result<String, Step> {
        let ask = |dialer: Dialer| {
            let request = self.connections.client(lane).get(self.url(LEADER)).headers(headers.clone());
            Box::pin(async { dialer.send(request).await?.bytes().await })
        };
        let sent = Instant::now();
        let dialer = Dialer::new(Purpose::Background);
        let mut reply = ask(dialer.clone());
        let Ok(body) = timeout(PERIOD, &mut reply).await else {
            if dialer.step() == Step::Lookup {
                tokio::spawn(Arc::clone(&self.route).finish_slow_probe(dialer, reply));
                return Err(Step::Lookup);
            }
            self.connections.replace(sent);
            self.connections.compare(reply, ask(Dialer::new(Purpose::Background)).map(|reply| reply.is_ok()));
            return Err(Step::Agent);
        };
        let leader = body.ok().and_then(|body| serde_json::from_slice::<String>(&body).ok());
        leader.filter(|leader| !leader.is_empty()).ok_or(Step::Agent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_probe_is_a_miss_if_it_fails_or_the_agent_is_slow() {
        for (delay, result, misses) in [(PERIOD / 2, Ok(()), 0), (PERIOD / 2, Err(()), 1), (PERIOD * 2, Ok(()), 1)] {
            let route = Arc::new(Route::new());
            let reply = sleep(delay).map(|()| result);
            Arc::clone(&route).finish_slow_probe(Dialer::new(Purpose::Background), reply).await;
            assert_eq!(route.history.lock().misses, misses, "{delay:?} {result:?}");
        }
    }
}
