//! The HTTP client. All requests go to one agent as long as it replies.

pub(crate) mod api;
pub(crate) mod budget;
mod connections;
mod dial;
mod gateway;
mod host;
mod outcome;
mod route;
mod token;

use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Call, Credential, Endpoint, Health, Lookups, Pool, Server, State, invalid};
use reqwest::header::{AUTHORIZATION, HeaderMap};
use reqwest::{Method, RequestBuilder, Response, redirect, retry};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::{JoinError, coop::unconstrained};
use tokio::time::{Instant, timeout, timeout_at};
use tower::util::MapFutureLayer;

use crate::client::api::TxnReply;
use crate::client::budget::{CALLS, IDLE, Queue, Task};
use crate::client::connections::{Connections, Lane, NEW_REPLY};
use crate::client::dial::{Dialer, Purpose, Step, dial};
use crate::client::gateway::User;
use crate::client::host::{Host, NEW_ADDRESSES, Slot};
use crate::client::outcome::Outcome;
use crate::client::route::{LEADER, Route};
use crate::config::Settings;
use crate::config::scope::Scope;
use crate::error::{
    NO_PATH, challenged, datacenter_lost, dead_connection, has_text, interrupted, is_challenged, is_rerouted,
    operation_refused, queued, refused, rerouted, silent, unanswered, unreadable,
};
use crate::protocol::key_path::{Paths, encoded};
use crate::protocol::origin;
use crate::protocol::sizes::Sizes;

/// How long to wait for a read's reply to start. After that, the read is hedged: it is also sent to the next agent, and
/// to the same agent on a new connection.
///
/// An election can take longer (the longest measured was 3.7 s from the leader's death). That only costs extra
/// requests, because the first request stays open and its reply is still used.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// How long to wait for any reply to start. An application's call usually hits its own timeout first, but background
/// tasks have no other timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to wait for the next chunk of a reply's body.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a request in the queue checks whether its agent has failed.
const RECONSIDER: Duration = Duration::from_millis(250);

/// A request that can be sent to any agent.
#[derive(Debug)]
pub(crate) struct Request {
    method: Method,
    /// Path and query.
    path: String,
    body: Bytes,
    call: Call,
    /// The wait time, if this is a blocking query.
    hold: Option<Duration>,
    keep_alive: bool,
}

impl Request {
    pub(crate) fn get(path: impl Into<String>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            body: Bytes::new(),
            call: Call::Read,
            hold: None,
            keep_alive: false,
        }
    }

    pub(crate) fn put(path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self { method: Method::PUT, body: body.into(), call: Call::Write, ..Self::get(path) }
    }

    /// Marks the request as safe to send again.
    pub(crate) fn repeatable(self) -> Self {
        Self { call: Call::Read, ..self }
    }

    /// Marks the request as a keep-alive, which does not wait behind calls.
    pub(crate) fn keep_alive(self) -> Self {
        Self { keep_alive: true, ..self.repeatable() }
    }

    /// Marks the request as a blocking query that waits up to `hold`. The agent adds up to 1/16 of that as jitter.
    /// Blocking queries bypass the queue, because the caller already holds a connection permit.
    pub(crate) fn held(self, hold: Duration) -> Self {
        Self { hold: Some(hold), ..self }
    }
}

/// A reply from Consul with a result, which may be a missing key or a rejected transaction.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    /// `X-Consul-Index`, or 0 if the reply has none.
    pub(crate) index: u64,
    /// Whether Consul omitted keys that the token may not read. Reported since Consul 1.11.
    pub(crate) filtered: bool,
    /// Whether the default ACL policy is `allow`. Reported since Consul 1.9.
    pub(crate) allows_by_default: Option<bool>,
    pub(crate) body: Bytes,
    call: Call,
}

impl Reply {
    pub(crate) fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|source| unreadable(self.call, source))
    }
}

/// Returns whether the token was rejected, or ACLs filtered a read's result. In both cases nothing was written.
fn lacks_rights(result: &Result<Reply>) -> bool {
    let denies = |error: &Error| matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::PermissionDenied);
    match result {
        Ok(reply) if reply.status == 409 => {
            let refusals = reply.json::<TxnReply>().ok().and_then(|reply| reply.errors).unwrap_or_default();
            refusals.iter().filter_map(|refusal| operation_refused(&refusal.what)).any(|error| denies(&error))
        }
        Ok(reply) => reply.filtered && reply.call == Call::Read,
        Err(error) => denies(error),
    }
}

pub(crate) struct Agent {
    slot: Slot,
    /// The gateway's path prefix, if any.
    prefix: String,
    /// The datacenter's name, percent-encoded.
    datacenter: Option<String>,
    scope: Scope,
    /// Whether the agent has confirmed that it supports the namespace and the partition.
    knows_scope: AtomicBool,
    pub(crate) connections: Arc<Connections>,
    pub(crate) health: Health,
    pub(crate) route: Arc<Route>,
    queue: Queue,
}

impl Server for Agent {
    fn is_ejected(&self) -> bool {
        self.health.state() != State::Healthy
    }
}

/// Sends requests to a store's agents. The agent pool can be replaced, and its lock is held only to clone or replace the pointer.
pub(crate) struct Client {
    settings: Settings,
    agents: RwLock<Arc<Pool<Agent>>>,
    token: Credential,
    user: Option<User>,
    pub(crate) scope: Scope,
    pub(crate) sizes: Sizes,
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
    pub(crate) fn new(settings: &Settings, endpoints: &[String]) -> Result<Self> {
        Ok(Self {
            settings: settings.clone(),
            agents: RwLock::new(agents(settings, endpoints)?),
            token: token::read(settings)?,
            user: User::read(settings)?,
            scope: settings.scope.clone(),
            sizes: settings.sizes,
            paths: Paths::default(),
            reached: false.into(),
            reply_timeout: REPLY_TIMEOUT,
        })
    }

    /// Returns the agent pool, after adding an agent for each newly resolved address.
    fn agents(&self) -> Arc<Pool<Agent>> {
        let agents = Arc::clone(&self.agents.read().unwrap_or_else(PoisonError::into_inner));
        if hosts(&agents).map(|host| host.slots().agents()).sum::<usize>() == agents.servers().len() {
            return agents;
        }
        let mut agents = self.agents.write().unwrap_or_else(PoisonError::into_inner);
        let mut all = agents.servers().to_vec();
        for host in hosts(&agents) {
            let known = all.iter().filter(|agent| Arc::ptr_eq(&agent.slot.host, host)).count();
            let slots = (known..host.slots().agents()).map(|number| Slot { host: Arc::clone(host), number });
            all.extend(slots.flat_map(|slot| Agent::new(&self.settings, slot)));
        }
        let current = all.iter().position(|agent| agents.current().is_some_and(|it| Arc::ptr_eq(it, agent)));
        *agents = Arc::new(Pool::new(all, current.unwrap_or(0)));
        Arc::clone(&agents)
    }

    pub(crate) fn token(&self) -> Secret {
        self.token.current()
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
            ("path_prefix", self.settings.path_prefix.trim_matches('/')),
            ("datacenter", self.settings.datacenter.as_deref().unwrap_or_default()),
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
        let agents = agents(&self.settings, endpoints)?;
        *self.agents.write().unwrap_or_else(PoisonError::into_inner) = agents;
        Ok(())
    }

    /// Sends a request. If the token or password is rejected and its file now has a different one, retries once with that.
    pub(crate) async fn send(&self, request: &Request) -> Result<Reply> {
        let (mut reloaded, mut renewed) = (false, false);
        loop {
            let token = self.token.current();
            let login = self.user.as_ref().map(|user| (user, user.password.current()));
            match self.send_with(request, &token, login.as_ref()).await {
                Err(error) if is_rerouted(&error) => {}
                Err(error) if is_challenged(&error) => {
                    if renewed || !login.is_some_and(|(user, password)| user.password.reload(&password)) {
                        return Err(error);
                    }
                    renewed = true;
                }
                Err(error) if self.reached.load(Relaxed) && has_text(&error, NO_PATH) => {
                    return Err(datacenter_lost(request.call));
                }
                result if !reloaded && lacks_rights(&result) && self.token.reload(&token) => reloaded = true,
                result => {
                    self.reached.fetch_or(result.is_ok() && !request.path.starts_with("/v1/agent/"), Relaxed);
                    return result;
                }
            }
        }
    }

    /// Runs `read`, and repeats it if the token changed in the meantime. A denial reloads the token. Consul silently hides
    /// unreadable keys, so a permission check with the new token proves nothing about a list that was read with the old one.
    pub(crate) async fn with_one_token<T, F: Future<Output = Result<T>>>(&self, read: impl Fn() -> F) -> Result<T> {
        loop {
            let token = self.token.current();
            let result = read().await;
            if result.as_ref().is_err_and(|error| *error.kind() == ErrorKind::PermissionDenied) {
                self.token.reload(&token);
            }
            if self.token.current() == token {
                return result;
            }
        }
    }

    /// Sends a request to the current agent. If that fails and definitely wrote nothing, tries the other agents in
    /// turn. A late read stays open while the next agent is tried, because the servers may only be slow.
    async fn send_with(&self, request: &Request, token: &Secret, login: Option<&(&User, Secret)>) -> Result<Reply> {
        let mut headers = token::headers(token).inspect_err(|_| {
            self.token.reload(token);
        })?;
        if let Some((user, password)) = login {
            headers.insert(AUTHORIZATION, user.header(password)?);
        }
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
                // Hedge only plain reads. The scope probe before a write can also signal `late`.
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
                    if error.message().contains(NEW_ADDRESSES) {
                        agent.health.replied();
                    }
                    return Err(rerouted());
                }
                Outcome::AgentFailed(error) => {
                    agent.health.failed();
                    failure = Some(error);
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
        if self.settings.timeout > self.settings.dial_timeout {
            return Some(Error::new(ErrorKind::Unavailable, error.to_string()));
        }
        Some(error.into())
    }

    /// Like [`Client::ask`], but first verifies that the agent supports the configured namespace and partition.
    async fn ask_in_scope(
        &self,
        agent: &Arc<Agent>,
        next: Option<Arc<Agent>>,
        request: &Request,
        agents: &Arc<Pool<Agent>>,
        headers: &HeaderMap,
        late: &Arc<Notify>,
    ) -> Option<Result<Reply>> {
        if self.scope.applies_to(&request.path) && !agent.knows_scope.load(Relaxed) {
            for probe in self.scope.probes() {
                let get = Request::get(probe.path.clone());
                let reply = Box::pin(self.ask(agent, next.clone(), &get, agents, headers, late)).await?;
                if let Err(error) = probe.check(reply.map(|reply| reply.json().ok())) {
                    return Some(Err(error));
                }
            }
            agent.knows_scope.store(true, Relaxed);
        }
        self.ask(agent, next, request, agents, headers, late).await
    }

    /// Sends a request to one agent. Returns `None` if it was never sent, because its deadline passed in the queue or
    /// `next` became the healthier agent. Notifies `late` if a read's reply has not started after [`FAILOVER_TIMEOUT`].
    async fn ask(
        &self,
        agent: &Arc<Agent>,
        next: Option<Arc<Agent>>,
        request: &Request,
        agents: &Arc<Pool<Agent>>,
        headers: &HeaderMap,
        late: &Arc<Notify>,
    ) -> Option<Result<Reply>> {
        if let Some(error) = self.unresolved(agent) {
            return Some(Err(error));
        }
        let Request { call, hold, keep_alive, .. } = *request;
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
        let sent = agent.in_turn(next, keep_alive, Lookups::with_deadline(Lookups::deadline(), exchange)).await;
        sent.unwrap_or_else(|source| Some(Err(interrupted(call, source))))
    }
}

impl Agent {
    fn new(config: &Settings, slot: Slot) -> Result<Arc<Self>> {
        let dial_timeout = config.dial_timeout;
        let resolver = slot.clone();
        Ok(Arc::new(Self {
            slot,
            connections: Connections::new(move || http(dial_timeout, &resolver))?,
            prefix: gateway::prefix(&config.path_prefix)?,
            datacenter: config.datacenter.as_deref().map(encoded),
            scope: config.scope.clone(),
            knows_scope: false.into(),
            health: Health::default(),
            route: Arc::new(Route::new()),
            queue: Queue::new(),
        }))
    }

    pub(crate) fn url(&self, path: &str) -> String {
        let mut url = format!("{}{}{path}", self.slot.host.base, self.prefix);
        let datacenter = self.datacenter.as_deref().map(|name| ("dc", name));
        for (parameter, value) in self.scope.parameters(path).chain(datacenter) {
            let separator = if url.contains('?') { "&" } else { "?" };
            url.extend([separator, parameter, "=", value]);
        }
        url
    }

    /// Sends a read, and resends it on a new connection if the reply is late. The agent may only be slow, so the first
    /// request stays open if the connection budget allows both.
    async fn send_twice(&self, build: impl Fn() -> RequestBuilder, late: &Notify) -> reqwest::Result<Response> {
        let sent = Instant::now();
        let dialer = Dialer::new(Purpose::Call);
        let mut first = Box::pin(dialer.clone().send(build()));
        if let Ok(response) = timeout(FAILOVER_TIMEOUT, &mut first).await {
            return response;
        }
        late.notify_one();
        if dialer.step() == Step::Agent {
            self.connections.replace(sent);
        }
        let send = || Dialer::new(Purpose::Call).send(build());
        let Some(_permit) = self.queue.try_enter() else {
            drop(first);
            return send().await;
        };
        tokio::select! {
            biased;
            response = first => response,
            response = send() => response,
        }
    }

    /// Runs a request when a connection is free. Returns `None` if it was not started.
    ///
    /// The request runs in its own task, so that a caller that stops polling, such as a slow watch consumer, cannot
    /// hold the permit.
    async fn in_turn(
        self: &Arc<Self>,
        next: Option<Arc<Self>>,
        keep_alive: bool,
        request: impl Future<Output = Result<Reply>> + Send + 'static,
    ) -> std::result::Result<Option<Result<Reply>>, JoinError> {
        let deadline = Gate::queue_deadline();
        if deadline.is_some_and(|deadline| self.queue.was_full_after(deadline)) {
            return Ok(None);
        }
        let (agent, free) = (Arc::clone(self), self.queue.try_enter());
        let deadline = deadline.filter(|_| free.is_none());
        let (start, mut started) = oneshot::channel();
        let task = tokio::spawn(async move {
            let _permit = match free {
                Some(permit) => permit,
                None => tokio::select! {
                    biased;
                    permit = agent.queue.enter(keep_alive) => permit?,
                    Some(()) = until_better(&agent, next.as_deref()) => return None,
                },
            };
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                agent.queue.note_overdue();
                return None;
            }
            start.send(()).ok()?;
            agent.health.asked();
            Some(request.await)
        });
        let _abort = Task(task.abort_handle());
        if let Some(deadline) = deadline {
            // Use `unconstrained` so that this fires before the call's own timeout, however busy the runtime is.
            let sent = unconstrained(timeout_at(deadline, &mut started)).await.map_or_else(
                |_| {
                    self.queue.note_overdue();
                    started.close();
                    started.try_recv().is_ok()
                },
                |started| started.is_ok(),
            );
            if !sent {
                return Ok(None);
            }
        }
        task.await
    }
}

/// Returns the host of each endpoint.
fn hosts(agents: &Pool<Agent>) -> impl Iterator<Item = &Arc<Host>> {
    agents.servers().iter().filter(|agent| agent.slot.number == 0).map(|agent| &agent.slot.host)
}

/// Waits until `agent` is ejected and `next` is not. Returns `None` if there is no next agent.
async fn until_better(agent: &Agent, next: Option<&Agent>) -> Option<()> {
    while next?.is_ejected() || !agent.is_ejected() {
        tokio::time::sleep(RECONSIDER).await;
    }
    Some(())
}

async fn receive(mut response: reqwest::Response, prefix: &str, call: Call) -> Result<Reply> {
    let status = response.status().as_u16();
    // https://developer.hashicorp.com/consul/api-docs/api-structure
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let index = header("X-Consul-Index").and_then(|index| index.parse::<u64>().ok());
    let filtered = header("X-Consul-Results-Filtered-By-ACLs") == Some("true");
    let allows_by_default = header("X-Consul-Default-ACL-Policy").map(|policy| policy == "allow");
    let mut body = Vec::new();
    while let Some(chunk) = within(call, CHUNK_TIMEOUT, response.chunk()).await? {
        body.extend_from_slice(&chunk);
    }
    // Lets the connection return to the pool. Otherwise the next request in the queue opens another one.
    tokio::task::yield_now().await;
    let path = response.url().path();
    if !origin::is_result(path.strip_prefix(prefix).unwrap_or(path), status, index.is_some(), &body) {
        return Err(refused(call, status, index.is_some() || allows_by_default.is_some(), &body));
    }
    Ok(Reply { status, index: index.unwrap_or(0), filtered, allows_by_default, body: body.into(), call })
}

async fn within<T>(call: Call, limit: Duration, reply: impl Future<Output = reqwest::Result<T>>) -> Result<T> {
    let reply = timeout(limit, reply).await.map_err(|_| silent(call, limit))?;
    reply.map_err(|source| unanswered(call, source))
}

/// Reads the TLS options and prepares the agents. The first one is the current agent.
fn agents(config: &Settings, endpoints: &[String]) -> Result<Arc<Pool<Agent>>> {
    let (endpoints, options) = config.servers(endpoints)?;
    let tls = options.map(|options| options.client_config()).transpose()?;
    let name = options.map(|options| options.server_name()).transpose()?.flatten();
    // With an IP address in the URL, the HTTP client would connect to it directly and bypass the `Slot` resolver.
    let name = match name {
        Some(ServerName::DnsName(name)) => Some(name.as_ref().to_owned()),
        Some(_) => return Err(invalid("`server_name` is not the name of a host")),
        None => None,
    };
    let lookups: Vec<_> = endpoints.iter().map(|_| Arc::new(Lookups::new(config.dial_timeout))).collect();
    let agents = endpoints.into_iter().zip(&lookups).map(|(endpoint, own)| {
        let host = name.clone().unwrap_or_else(|| endpoint.host.clone());
        let base = Endpoint { host, ..endpoint.clone() }.to_string();
        let host = Arc::new(Host {
            endpoint,
            base,
            tls: tls.clone(),
            slots: Mutex::default(),
            lookups: Arc::clone(own),
            other_lookups: lookups.iter().filter(|other| !Arc::ptr_eq(other, own)).cloned().collect(),
            spare_lookups: Semaphore::new(CALLS),
            replaced: Notify::new(),
        });
        Agent::new(config, Slot { host, number: 0 })
    });
    Ok(Arc::new(Pool::new(agents.collect::<Result<_>>()?, 0)))
}

/// Returns an HTTP client that always connects to one agent, whatever host the URL of a request names.
fn http(dial_timeout: Duration, slot: &Slot) -> Result<reqwest::Client> {
    let builder = reqwest::Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .referer(false)
        .retry(retry::never())
        .http1_only()
        .tcp_nodelay(true)
        .tcp_keepalive(Duration::from_secs(15))
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(CALLS)
        .dns_resolver(Arc::new(slot.clone()));
    let host = Arc::clone(&slot.host);
    let builder = if host.is_name() {
        builder
            .connector_layer(MapFutureLayer::new(move |connecting| dial(Arc::clone(&host), dial_timeout, connecting)))
    } else {
        builder.connect_timeout(dial_timeout)
    };
    with_tls(builder, slot.host.tls.as_ref())?
        .build()
        .map_err(|source| invalid("no HTTP client can be created with these options").with_source(source))
}

#[cfg(feature = "tls")]
fn with_tls(builder: reqwest::ClientBuilder, tls: Option<&ClientConfig>) -> Result<reqwest::ClientBuilder> {
    Ok(match tls {
        Some(tls) => builder.tls_backend_preconfigured(tls.clone()),
        // Plain HTTP needs no certificates, and loading the system's CAs would dominate the time to open a handle.
        None => builder.tls_certs_only([]),
    })
}

#[cfg(not(feature = "tls"))]
fn with_tls(builder: reqwest::ClientBuilder, tls: Option<&ClientConfig>) -> Result<reqwest::ClientBuilder> {
    if tls.is_some() { Err(kvdb_net::without_tls()) } else { Ok(builder) }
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
        let mut client = Client::new(&Settings::default(), &[endpoint]).unwrap();
        client.reply_timeout = Duration::from_millis(50);
        for (request, retry) in [(Request::get("/"), Retry::Safe), (Request::put("/", ""), Retry::Ambiguous)] {
            let reply = timeout(Duration::from_secs(30), client.send(&request)).await;
            assert_eq!(reply.expect("it ends").unwrap_err().retry(), retry);
        }
    }
}
