//! The agents of a handle, each with its connections and its queue of requests.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use kvdb_core::Result;
use kvdb_core::backend::Gate;
use kvdb_net::{Endpoint, Health, Lookups, Pool, Server, ServerHealth, invalid};
use parking_lot::Mutex;
use reqwest::{RequestBuilder, Response};
use rustls::pki_types::ServerName;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::JoinError;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::config::ConsulConfig;
use crate::config::scope::Scope;
use crate::connection::budget::{CALLS, Queue};
use crate::connection::connections::Connections;
use crate::connection::dial::{Dialer, Purpose, Step};
use crate::connection::host::{Host, Slot};
use crate::connection::http_client::http;
use crate::connection::route::Route;
use crate::connection::{Reply, gateway};
use crate::protocol::key_path::encoded;

/// How long to wait for a read's reply to start. After that, the read is hedged: it is also sent to the next agent, and
/// to the same agent on a new connection.
///
/// An election can take longer (the longest measured was 3.7 s from the leader's death). That only costs extra
/// requests, because the first request stays open and its reply is still used.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a request in the queue checks whether its agent has failed.
pub(super) const RECONSIDER: Duration = Duration::from_millis(250);

pub(crate) struct Agent {
    pub(super) slot: Slot,
    /// The gateway's path prefix, if any.
    pub(super) prefix: String,
    /// The datacenter's name, percent-encoded.
    datacenter: Option<String>,
    scope: Scope,
    /// Whether the agent has confirmed that it supports the namespace and the partition.
    pub(super) knows_scope: AtomicBool,
    pub(crate) connections: Arc<Connections>,
    pub(crate) health: Health,
    pub(crate) route: Arc<Route>,
    queue: Queue,
}

impl Server for Agent {
    fn is_ejected(&self) -> bool {
        self.health.state() != ServerHealth::Healthy
    }
}

impl Agent {
    pub(super) fn new(config: &ConsulConfig, slot: Slot) -> Result<Arc<Self>> {
        let dial_timeout = config.dial_timeout;
        let resolver = slot.clone();
        Ok(Arc::new(Self {
            slot,
            connections: Connections::new(move || http(dial_timeout, &resolver))?,
            prefix: gateway::prefix(&config.path_prefix)?,
            datacenter: config.datacenter.as_deref().map(encoded),
            scope: config.scope()?,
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
    pub(super) async fn send_twice(
        &self,
        build: impl Fn() -> RequestBuilder,
        late: &Notify,
    ) -> reqwest::Result<Response> {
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
    pub(super) async fn in_turn(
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
        let task = AbortOnDropHandle::new(task);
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
pub(super) fn hosts(agents: &Pool<Agent>) -> impl Iterator<Item = &Arc<Host>> {
    agents.servers().iter().filter(|agent| agent.slot.number == 0).map(|agent| &agent.slot.host)
}

/// Waits until `agent` is ejected and `next` is not. Returns `None` if there is no next agent.
async fn until_better(agent: &Agent, next: Option<&Agent>) -> Option<()> {
    while next?.is_ejected() || !agent.is_ejected() {
        tokio::time::sleep(RECONSIDER).await;
    }
    Some(())
}

/// Reads the TLS options and prepares the agents. The first one is the current agent.
pub(super) fn agents(config: &ConsulConfig, endpoints: &[String]) -> Result<Arc<Pool<Agent>>> {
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
