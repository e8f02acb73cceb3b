//! Finds reads that wait in vain. A blocking query on a frozen leader looks like one whose keys do not change, also if
//! another agent has forwarded it. So an agent is asked for its leader while reads wait for it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_net::Pool;
use reqwest::Method;
use reqwest::header::HeaderMap;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::client::Agent;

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
}

impl Route {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn leads_to(&self, leader: String) {
        let mut state = self.state();
        if state.misses >= MISSES || state.leader.as_ref() != Some(&leader) {
            self.changed.notify_waiters();
        }
        (state.leader, state.misses) = (Some(leader), 0);
    }

    fn missed(&self) {
        let mut state = self.state();
        state.misses = state.misses.saturating_add(1);
    }

    /// Returns whether the caller sends the probe of this period, and when the next period begins.
    fn claim(&self) -> (bool, Instant) {
        let (mut state, now) = (self.state(), Instant::now());
        match state.next_probe {
            Some(next) if next > now => (false, next),
            _ => (true, *state.next_probe.insert(now + PERIOD)),
        }
    }
}

impl Agent {
    /// Waits until a read should be sent again: this agent has another leader, or only other agents have one.
    pub(crate) async fn until_rerouted(&self, agents: &Pool<Self>, headers: &HeaderMap) {
        let probes = async {
            let mut due = Instant::now() + PERIOD;
            loop {
                sleep_until(due).await;
                let (claimed, next) = self.route.claim();
                due = next;
                if claimed {
                    self.probe(agents, headers).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.route.changed.notified() => {}
            () = probes => {}
        }
    }

    async fn probe(&self, agents: &Pool<Self>, headers: &HeaderMap) {
        if let Some(leader) = self.leader(headers).await {
            return self.route.leads_to(leader);
        }
        self.route.missed();
        let others = agents.servers().iter().filter(|other| !std::ptr::eq(other.as_ref(), self));
        let mut replies: FuturesUnordered<_> = others.map(|other| other.has_leader(headers)).collect();
        while let Some(has_leader) = replies.next().await {
            if has_leader {
                self.health.failed();
                return self.route.changed.notify_waiters();
            }
        }
    }

    async fn has_leader(&self, headers: &HeaderMap) -> bool {
        self.leader(headers).await.map(|leader| self.route.leads_to(leader)).is_some()
    }

    async fn leader(&self, headers: &HeaderMap) -> Option<String> {
        let reply = async { self.prepare(Method::GET, LEADER, headers).send().await?.bytes().await };
        let leader: String = serde_json::from_slice(&timeout(PERIOD, reply).await.ok()?.ok()?).ok()?;
        Some(leader).filter(|leader| !leader.is_empty())
    }
}
