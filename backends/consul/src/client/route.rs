//! Finds reads that wait in vain. A blocking query on a frozen leader looks like one whose keys do not change, also if
//! another agent has forwarded it. So an agent is asked for its leader while requests wait for it. These probes
//! also find dead connections.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use kvdb_net::{Call, Pool, locked};
use reqwest::header::HeaderMap;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::client::Agent;
use crate::client::connections::Lane;

/// The address of the leader. It takes no right, and no round trip between the servers.
pub(crate) const LEADER: &str = "/v1/status/leader";

/// How often an agent is asked, and how long it may take to reply.
const PERIOD: Duration = Duration::from_secs(1);

/// After so many misses, reads are sent again even to the same leader: a client agent may use another server by then. One
/// slow reply is too little, because the agent counts the connection of each query that is given up.
const MISSES: u8 = 3;

/// The way from one agent to the leader.
#[derive(Default)]
pub(crate) struct Route {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    leader: Option<String>,
    /// Probes in a row that have found no leader.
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

    /// Returns whether the caller sends the probe of this period, and when the next period begins.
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
    /// Waits until a read should be sent again: this agent has another leader, or only other agents have one. For a
    /// write it only sends the probes, and never returns.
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
        self.route.missed();
        let others = agents.candidates().into_iter().filter(|other| !std::ptr::eq(other.server.as_ref(), self));
        let mut replies: FuturesUnordered<_> =
            others.map(|other| async move { other.server.has_leader(headers).await.then_some(other) }).collect();
        while let Some(reply) = replies.next().await {
            if let Some(other) = reply {
                self.health.failed();
                // The reply to a blocking query would choose that agent too late for the writes until then.
                if agents.current().is_some_and(|current| std::ptr::eq(current.as_ref(), self)) {
                    other.choose();
                }
                return self.route.changed.notify_waiters();
            }
        }
    }

    async fn has_leader(&self, headers: &HeaderMap) -> bool {
        self.leader(Lane::Requests, headers).await.map(|leader| self.route.leads_to(leader)).is_some()
    }

    async fn leader(&self, lane: Lane, headers: &HeaderMap) -> Option<String> {
        let ask = || {
            let request = self.connections.client(lane).get(self.url(LEADER)).headers(headers.clone());
            Box::pin(async { request.send().await?.bytes().await })
        };
        let (sent, mut reply) = (Instant::now(), ask());
        let Ok(body) = timeout(PERIOD, &mut reply).await else {
            self.connections.replace(sent);
            self.connections.compare(reply, ask().map(|reply| reply.is_ok()));
            return None;
        };
        let leader: String = serde_json::from_slice(&body.ok()?).ok()?;
        Some(leader).filter(|leader| !leader.is_empty())
    }
}
