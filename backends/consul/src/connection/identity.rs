//! Checks that the agents belong to one cluster. Consul has no cluster id, so their lists of servers are compared.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kvdb_core::Result;
use kvdb_net::{Identity, Pool, Question};
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;

use crate::connection::Client;
use crate::connection::agent::Agent;
use crate::connection::connections::Lane;
use crate::connection::dial::{Dialer, Purpose};
use crate::connection::route::LEADER;

/// The endpoint that returns the addresses of the voting servers. It needs no permission.
const PEERS: &str = "/v1/status/peers";

#[derive(Clone, Debug, derive_more::Display)]
#[display("the servers {}", _0.join(" ").escape_debug())]
pub(super) struct Peers(Vec<String>);

impl Identity for Peers {
    /// The lists of one cluster differ while a server joins or leaves.
    fn contradicts(&self, other: &Self) -> bool {
        !self.0.iter().any(|server| other.0.contains(server))
    }
}

impl Client {
    /// Fails if two agents belong to different clusters.
    pub(crate) async fn check_endpoints(&self) -> Result<()> {
        let agents = self.agents();
        let login = self.user.as_ref().map(|user| (user, user.password.current()));
        // The first call reports a token that cannot be sent.
        match (agents.current(), self.headers(&self.token.current(), login.as_ref())) {
            (Some(agent), Ok(headers)) => self.check_move(agent, &agents, &headers).await,
            _ => Ok(()),
        }
    }

    /// Ends the requests that [`Client::check_endpoints`] may still be sending.
    pub(crate) fn stop_checks(&self) {
        self.one_store.reset();
    }

    /// Checks a request that is about to go to `chosen`.
    pub(super) async fn check_move(
        &self,
        chosen: &Arc<Agent>,
        agents: &Arc<Pool<Agent>>,
        headers: &HeaderMap,
    ) -> Result<()> {
        if agents.servers().len() < 2 {
            return Ok(());
        }
        let chosen = Arc::clone(chosen);
        let agents = Arc::clone(agents);
        let headers = headers.clone();
        // The pool grows when a lookup finds more addresses, which must be asked too.
        let server = Arc::as_ptr(&chosen).addr().wrapping_add(agents.servers().len()) as u64;
        let ask = move || {
            let question = |agent: &Arc<Agent>| Question {
                endpoint: agent.slot.host.endpoint.to_string(),
                is_chosen: Arc::ptr_eq(agent, &chosen),
                answer: peers_of(Arc::clone(agent), headers.clone()).boxed(),
            };
            agents.servers().iter().map(question).collect()
        };
        Ok(self.one_store.check(server, ask).await?)
    }
}

/// Returns the agent's servers, unless it has no leader. A server that was removed keeps its old list, but has no leader.
async fn peers_of(agent: Arc<Agent>, headers: HeaderMap) -> Option<Peers> {
    let peers: Vec<String> = read(&agent, PEERS, &headers).await?;
    let leader: String = read(&agent, LEADER, &headers).await?;
    (!peers.is_empty() && !leader.is_empty()).then_some(Peers(peers))
}

async fn read<T: DeserializeOwned>(agent: &Agent, path: &str, headers: &HeaderMap) -> Option<T> {
    let request = agent.connections.client(Lane::Requests).get(agent.url(path)).headers(headers.clone());
    let reply = Dialer::new(Purpose::Background).send(request).await.ok()?.error_for_status().ok()?;
    serde_json::from_slice(&reply.bytes().await.ok()?).ok()
}
