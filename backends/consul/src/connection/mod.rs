//! Chooses the agent for each request. All requests go to one agent as long as it replies.

mod agent;
pub(crate) mod api;
pub(crate) mod budget;
mod connections;
mod credentials;
mod dial;
mod gateway;
mod host;
mod http_client;
mod identity;
mod outcome;
mod request;
mod route;
mod token;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Call, Credential, OneStore, Pool, invalid};
use parking_lot::RwLock;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::config::ConsulConfig;
use crate::config::scope::Scope;
use crate::connection::agent::{Agent, agents, hosts};
use crate::connection::connections::{Lane, NEW_REPLY};
use crate::connection::dial::{Dialer, Purpose};
use crate::connection::gateway::User;
use crate::connection::host::Slot;
use crate::connection::identity::Peers;
use crate::connection::outcome::Outcome;
use crate::connection::request::receive;
pub(crate) use crate::connection::request::{ApiRequest, Reply};
use crate::connection::route::LEADER;
use crate::error::{challenged, dead_connection, has_new_addresses, interrupted, queued, rerouted, silent, unanswered};
use crate::protocol::key_path::Paths;

/// How long to wait for any reply to start. An application's call usually hits its own timeout first, but background
/// tasks have no other timeout.
const REPLY_TIMEOUT: Duration = Duration::from_mins(1);

/// Sends requests to a store's agents. The agent pool can be replaced, and its lock is held only to clone or replace the pointer.
pub(crate) struct Client {
    pub(crate) config: ConsulConfig,
    agents: RwLock<Arc<Pool<Agent>>>,
    one_store: OneStore<Peers>,
    token: Credential,
    user: Option<User>,
    pub(crate) scope: Scope,
    pub(crate) paths: Paths,
    /// Whether the datacenter has ever replied.
    reached: AtomicBool,
    /// [`REPLY_TIMEOUT`], except in tests.
    reply_timeout: Duration,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.endpoints()).finish()
    }
}

impl Client {
    /// Prepares the connections to all endpoints, but does not connect yet.
    pub(crate) fn new(config: &ConsulConfig, endpoints: &[String]) -> Result<Self> {
        let client = Self {
            config: config.clone(),
            agents: RwLock::new(agents(config, endpoints)?),
            one_store: OneStore::default(),
            token: token::read(config)?,
            user: User::read(config)?,
            scope: config.scope()?,
            paths: Paths::default(),
            reached: false.into(),
            reply_timeout: REPLY_TIMEOUT,
        };
        config.check_sizes()?;
        Ok(client)
    }

    /// Returns the agent pool, after adding an agent for each newly resolved address.
    fn agents(&self) -> Arc<Pool<Agent>> {
        let agents = Arc::clone(&self.agents.read());
        if hosts(&agents).map(|host| host.slots.lock().agents()).sum::<usize>() == agents.servers().len() {
            return agents;
        }
        let mut agents = self.agents.write();
        let mut all = agents.servers().to_vec();
        for host in hosts(&agents) {
            let known = all.iter().filter(|agent| Arc::ptr_eq(&agent.slot.host, host)).count();
            let slots = (known..host.slots.lock().agents()).map(|number| Slot { host: Arc::clone(host), number });
            all.extend(slots.flat_map(|slot| Agent::new(&self.config, slot)));
        }
        let current = all.iter().position(|agent| agents.current().is_some_and(|it| Arc::ptr_eq(it, agent)));
        *agents = Arc::new(Pool::new(all, current.unwrap_or(0)));
        Arc::clone(&agents)
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        hosts(&self.agents()).map(|host| host.endpoint.to_string()).collect()
    }

    /// Returns a timeout error if a host is waiting for the DNS.
    pub(crate) fn unanswered_name(&self) -> Option<Error> {
        hosts(&self.agents()).find_map(|host| host.lookups.unanswered(1, Duration::ZERO)).map(Error::from)
    }

    /// Formats the options that select the keyspace. Returns `None` if they all have their defaults.
    pub(crate) fn keyspace(&self) -> Option<String> {
        let route = [
            ("path_prefix", self.config.path_prefix.trim_matches('/')),
            ("datacenter", self.config.datacenter.as_deref().unwrap_or_default()),
        ];
        let scope = self.scope.options().filter(|(_, name)| *name != "default");
        let chosen = route.into_iter().filter(|(_, value)| !value.is_empty()).chain(scope);
        let options: Vec<_> = chosen.map(|(option, value)| format!("{option}={value}")).collect();
        (!options.is_empty()).then(|| options.join(" "))
    }

    /// Sends later requests to these agents.
    pub(crate) fn set_endpoints(&self, endpoints: &[String]) -> Result<()> {
        if endpoints.is_empty() {
            return Err(Error::invalid("the list of endpoints is empty; name at least one"));
        }
        let agents = agents(&self.config, endpoints)?;
        *self.agents.write() = agents;
        self.one_store.reset();
        Ok(())
    }

    fn headers(&self, token: &Secret, login: Option<&(&User, Secret)>) -> Result<HeaderMap> {
        let mut headers = token::headers(token).inspect_err(|_| {
            self.token.reload(token);
        })?;
        if let Some((user, password)) = login {
            headers.insert(AUTHORIZATION, user.header(password)?);
        }
        Ok(headers)
    }

    /// Sends a request to the current agent. If that fails and definitely wrote nothing, tries the other agents in
    /// turn. A late read stays open while the next agent is tried, because the servers may only be slow.
    async fn send_with(&self, request: &ApiRequest, token: &Secret, login: Option<&(&User, Secret)>) -> Result<Reply> {
        let headers = self.headers(token, login)?;
        let agents = &self.agents();
        let headers = &headers;
        let late = &Arc::new(Notify::new());
        let mut failure = None;
        let mut candidates = agents.candidates().into_iter().peekable();
        let mut open = FuturesUnordered::new();
        loop {
            if let Some(candidate) = candidates.next() {
                let next = candidates.peek().map(|next| Arc::clone(next.server));
                open.push(async move {
                    (self.ask_in_scope(candidate.server, next, request, agents, headers, late).await, candidate)
                });
            }
            let ended = tokio::select! {
                biased;
                ended = open.next() => ended,
                // Hedge only plain reads. The check of the scope before a write can also signal `late`.
                () = late.notified(), if request.call == Call::Read && request.hold.is_none() => continue,
            };
            let Some((result, candidate)) = ended else { break };
            let agent = candidate.server;
            let Some(result) = result else {
                failure = Some(queued());
                continue;
            };
            let has_new_agents = || self.agents().servers().len() > agents.servers().len();
            match Outcome::of(request, result, has_new_agents, candidates.peek().is_some()) {
                Outcome::Rerouted(error) => {
                    if open.is_empty() {
                        return Err(error);
                    }
                    failure = Some(error);
                }
                Outcome::NewAgents(error) => {
                    // A slow lookup must not eject the agent, because the next one would need its own lookup.
                    if has_new_addresses(&error) {
                        agent.health.replied();
                    }
                    return Err(rerouted());
                }
                Outcome::AgentFailed(error) => {
                    agent.health.failed();
                    failure = Some(error);
                }
                Outcome::Declined(error) => {
                    agent.health.replied();
                    failure.get_or_insert(error);
                }
                Outcome::RequestFailed(error) => {
                    agent.health.failed();
                    return Err(error);
                }
                Outcome::NoQuorum(error) => {
                    agent.health.failed();
                    // The host may have new addresses, and only a new connection resolves it again.
                    agent.connections.replace(Instant::now());
                    return Err(error);
                }
                Outcome::Leaderless => agent.health.failed(),
                Outcome::Replied(result) => {
                    agent.health.replied();
                    candidate.choose();
                    if let (LEADER, Ok(reply)) = (request.path.as_str(), &result) {
                        agent.route.leads_to(reply.json().unwrap_or_default());
                    }
                    return result;
                }
            }
        }
        let unresolved = agents.servers().iter().find_map(|agent| self.unresolved(agent));
        Err(unresolved.or(failure).unwrap_or_else(|| invalid("there are no endpoints")))
    }

    /// Returns an error if the current call has run out of time while the agent's name was being resolved.
    fn unresolved(&self, agent: &Agent) -> Option<Error> {
        let error = agent.slot.host.lookups.late(1)?;
        // An agent is unavailable if a call can't connect to it within `dial_timeout`, whichever step is slow.
        if self.config.timeout > self.config.dial_timeout {
            return Some(Error::new(ErrorKind::Unavailable, error.to_string()));
        }
        Some(error.into())
    }

    /// Like [`Client::ask`], but first verifies that the agent belongs to the same cluster as the others, and that it
    /// supports the configured namespace and partition.
    async fn ask_in_scope(
        &self,
        agent: &Arc<Agent>,
        next: Option<Arc<Agent>>,
        request: &ApiRequest,
        agents: &Arc<Pool<Agent>>,
        headers: &HeaderMap,
        late: &Arc<Notify>,
    ) -> Option<Result<Reply>> {
        if request.path != LEADER
            && let Err(error) = self.check_move(agent, agents, headers).await
        {
            return Some(Err(error));
        }
        if self.scope.applies_to(&request.path) && !agent.knows_scope.load(Relaxed) {
            for definition in self.scope.definitions() {
                let get = ApiRequest::get(definition.path.clone());
                let reply = Box::pin(self.ask(agent, next.clone(), &get, agents, headers, late)).await?;
                if let Err(error) = definition.check(reply.map(|reply| reply.json().ok())) {
                    return Some(Err(error));
                }
            }
            agent.knows_scope.store(true, Relaxed);
        }
        self.ask(agent, next, request, agents, headers, late).await
    }

    /// Sends a request to one agent. Returns `None` if it was never sent, because its deadline passed in the queue or
    /// `next` became the healthier agent. Notifies `late` if a read's reply has not started after `FAILOVER_TIMEOUT`.
    async fn ask(
        &self,
        agent: &Arc<Agent>,
        next: Option<Arc<Agent>>,
        request: &ApiRequest,
        agents: &Arc<Pool<Agent>>,
        headers: &HeaderMap,
        late: &Arc<Notify>,
    ) -> Option<Result<Reply>> {
        if let Some(error) = self.unresolved(agent) {
            return Some(Err(error));
        }
        let ApiRequest { call, hold, keep_alive, .. } = *request;
        let (method, url, body) = (request.method.clone(), agent.url(&request.path), request.body.clone());
        let lane = if hold.is_some() { Lane::WatchProbes } else { Lane::Requests };
        let limit = hold.map_or(self.reply_timeout, |hold| hold + hold / 2);
        let resends = call == Call::Read && hold.is_none();
        let late = Arc::clone(late);
        let (asked, agents, headers) = (Arc::clone(agent), Arc::clone(agents), headers.clone());
        // If the handle has already worked without a user, an authentication challenge means that the gateway lost its
        // route to Consul.
        let may_need_user = self.user.is_some() || !self.reached.load(Relaxed);
        // Boxed, because this large future would otherwise increase the size of every watch.
        let exchange = Box::pin(async move {
            let (connections, sent) = (&asked.connections, Instant::now());
            let build = || {
                let request = connections.client(Lane::Requests).request(method.clone(), &url);
                request.headers(headers.clone()).body(body.clone())
            };
            let response = async {
                if resends {
                    asked.send_twice(build, &late).await
                } else {
                    Dialer::new(Purpose::Call).send(build()).await
                }
            };
            let response = tokio::select! {
                biased;
                response = timeout(limit, response) => match response {
                    Ok(response) => response.map_err(|source| unanswered(call, source))?,
                    Err(_) => {
                        connections.replace(sent);
                        return Err(silent(call, limit));
                    }
                },
                () = asked.until_rerouted(call, lane, &agents, &headers) => return Err(rerouted()),
                () = connections.until_dead(sent) => {
                    return Err(if call == Call::Read { rerouted() } else { dead_connection() });
                }
                () = connections.until_cut_off(), if hold.is_some() => return Err(silent(call, NEW_REPLY)),
            };
            if may_need_user && gateway::is_challenge(response.status().as_u16(), response.headers()) {
                return Err(challenged(call));
            }
            receive(response, &asked.prefix, call).await
        });
        // An agent delays the reply to a blocking query on purpose, so the wait must not count against its health.
        if hold.is_some() {
            return Some(exchange.await);
        }
        let sent = agent.in_turn(next, keep_alive, Gate::with_queue_deadline(Gate::queue_deadline(), exchange)).await;
        sent.unwrap_or_else(|source| Some(Err(interrupted(call, source))))
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::Retry;

    use super::*;

    #[tokio::test]
    async fn a_request_without_a_reply_ends_at_the_limit() {
        // The operating system accepts connections, but no program reads from them.
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", silent.local_addr().unwrap());
        let mut client = Client::new(&ConsulConfig::default(), &[endpoint]).unwrap();
        client.reply_timeout = Duration::from_millis(50);
        for (request, retry) in [(ApiRequest::get("/"), Retry::Safe), (ApiRequest::put("/", ""), Retry::Ambiguous)] {
            let reply = timeout(Duration::from_secs(30), client.send(&request)).await;
            assert_eq!(reply.expect("it ends").unwrap_err().retry(), retry);
        }
    }
}
