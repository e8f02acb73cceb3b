//! Detects reads that will never get a reply. A blocking query on a frozen leader looks like one whose keys do not
//! change, even if another agent forwarded it. While requests are pending, the client therefore *probes* the agent by
//! asking for its leader. The probes also detect dead connections.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvdb_net::{Call, Pool, locked};
use reqwest::header::HeaderMap;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::client::Agent;
use crate::client::connections::Lane;
use crate::client::dial::{Dialer, Purpose, Step};

/// The endpoint that returns the leader's address. It needs no permission and no round trip between servers.
pub(crate) const LEADER: &str = "/v1/status/leader";

/// The interval between probes, and the timeout for each.
const PERIOD: Duration = Duration::from_secs(1);

/// After this many failed probes, reads are resent even if the leader is unchanged, because a client agent may have switched
/// servers. One slow reply is not enough, because each abandoned query still counts against the agent's connection limit.
const MISSES: u8 = 3;

/// Tracks which leader an agent forwards to.
#[derive(Default)]
pub(crate) struct Route {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    leader: Option<String>,
    /// The number of consecutive probes that found no leader.
    misses: u8,
    next_probe: Option<Instant>,
    next_watch_probe: Option<Instant>,
}

impl Route {
    pub(crate) fn leads_to(&self, leader: String) {
        let mut state = locked(&self.state);
        if state.misses >= MISSES || state.leader.as_ref() != Some(&leader) {
            self.changed.notify_waiters();
        }
        (state.leader, state.misses) = (Some(leader), 0);
    }

    fn missed(&self) {
        let mut state = locked(&self.state);
        state.misses = state.misses.saturating_add(1);
    }

    /// Returns whether the caller should send this period's probe, and when the next period begins.
    fn claim(&self, lane: Lane) -> (bool, Instant) {
        let mut state = locked(&self.state);
        let now = Instant::now();
        let next_probe = match lane {
            Lane::Requests => &mut state.next_probe,
            Lane::WatchProbes => &mut state.next_watch_probe,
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
                let (claimed, next) = self.route.claim(lane);
                due = next;
                if claimed {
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
        if let Some(leader) = self.leader(lane, headers).await {
            return self.route.leads_to(leader);
        }
        if !self.slot.host.lookups.is_waiting() {
            self.route.missed();
        }
        let others = agents.candidates().into_iter().filter(|other| !std::ptr::eq(other.server.as_ref(), self));
        let mut replies: FuturesUnordered<_> =
            others.map(|other| async move { other.server.has_leader(headers).await.then_some(other) }).collect();
        while let Some(reply) = replies.next().await {
            if let Some(other) = reply {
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
        self.leader(Lane::Requests, headers).await.map(|leader| self.route.leads_to(leader)).is_some()
    }

    async fn leader(&self, lane: Lane, headers: &HeaderMap) -> Option<String> {
        let ask = |dialer: Dialer| {
            let request = self.connections.client(lane).get(self.url(LEADER)).headers(headers.clone());
            Box::pin(async { dialer.send(request).await?.bytes().await })
        };
        let sent = Instant::now();
        let dialer = Dialer::new(Purpose::Probe);
        let mut reply = ask(dialer.clone());
        let Ok(body) = timeout(PERIOD, &mut reply).await else {
            if dialer.step() == Step::Lookup {
                // Let the probe finish, so that a later request can use its connection.
                tokio::spawn(timeout(super::REPLY_TIMEOUT, reply));
                return None;
            }
            self.connections.replace(sent);
            self.connections.compare(reply, ask(Dialer::new(Purpose::Probe)).map(|reply| reply.is_ok()));
            return None;
        };
        let leader: String = serde_json::from_slice(&body.ok()?).ok()?;
        Some(leader).filter(|leader| !leader.is_empty())
    }
}
