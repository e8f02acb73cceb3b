//! The connections of a handle.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvdb_core::backend::Gate;
use kvdb_core::{Error, Result, Retry};
use kvdb_net::{Attempts, Call as Kind, Connector, Endpoint, Health, Pool, Server, State, within};
use rustls::ClientConfig;

use crate::call::{Call, ReplyRow};
use crate::config::{PostgresConfig, SslMode};
use crate::error::{error, unexpected};
use crate::link::Link;
use crate::signal::Signal;
use crate::tls::Tls;
use crate::{schema, upkeep};

/// A connection gets no new calls if a reply is missing for this long.
pub(crate) const SILENT: Duration = Duration::from_secs(3);
/// After this time without a reply, the connection is closed, and the calls on it fail.
const DEAD: Duration = Duration::from_secs(15);
/// Connections beyond the first are closed if they were not used for so long.
const IDLE: Duration = Duration::from_secs(60);
/// The pause after a failed attempt to open another connection.
const PAUSE: Duration = Duration::from_secs(10);

/// The connections to the server that accepts writes. They are opened when they are needed: one for calls that come one
/// after the other, more for calls that come together.
pub(crate) struct Client {
    pub(crate) config: PostgresConfig,
    login: tokio_postgres::Config,
    tls: Option<(Arc<ClientConfig>, SslMode)>,
    hosts: Pool<Host>,
    links: Mutex<Vec<Arc<Link>>>,
    /// Attempts to open a connection.
    attempts: Attempts,
    pub(crate) signal: Arc<Signal>,
    /// Whether another client had watches at the last write.
    pub(crate) watched: AtomicBool,
    pub(crate) gate: Gate,
    /// Whether the task of [`crate::upkeep`] was started.
    maintained: AtomicBool,
}

#[derive(Debug)]
struct Host {
    endpoint: Endpoint,
    health: Health,
}

impl Server for Host {
    fn is_ejected(&self) -> bool {
        self.health.state() != State::Healthy
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.endpoints()).finish()
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Client {
    /// Checks the options. Connects with the first call.
    pub(crate) fn new(endpoints: &[String], config: &PostgresConfig) -> Result<Self> {
        config.check()?;
        let hosts = PostgresConfig::endpoints(endpoints)?;
        hosts.iter().try_for_each(|endpoint| config.server_name(endpoint).map(drop))?;
        let hosts = hosts.into_iter().map(|endpoint| Arc::new(Host { endpoint, health: Health::default() }));
        Ok(Self {
            login: config.login(),
            tls: config.tls()?.map(|(tls, mode)| (Arc::new(tls), mode)),
            hosts: Pool::new(hosts.collect(), 0),
            links: Mutex::default(),
            attempts: Attempts::default(),
            signal: Arc::default(),
            watched: AtomicBool::new(false),
            gate: Gate::default(),
            maintained: AtomicBool::new(false),
            config: config.clone(),
        })
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.hosts.servers().iter().map(|host| host.endpoint.authority()).collect()
    }

    /// Makes a call that changes nothing, or that may be repeated.
    ///
    /// # Cancel safety
    /// A call that was sent goes on.
    pub(crate) async fn ask(self: &Arc<Self>, call: Call) -> Result<Vec<ReplyRow>> {
        let link = self.link().await?;
        // Replies are read in a task, because a caller that stops polling would delay all later replies.
        let reply = tokio::spawn(async move { link.call(call).await });
        reply.await.map_err(|_| Gate::closed_error())?.map_err(|source| error(Kind::Read, source))
    }

    /// Returns the connection with the fewest calls on it.
    pub(crate) async fn link(self: &Arc<Self>) -> Result<Arc<Link>> {
        self.gate.check()?;
        let (best, count) = {
            let mut links = locked(&self.links);
            links.retain(|link| !link.is_closed());
            let usable = links.iter().filter(|link| link.takes_calls());
            (usable.min_by_key(|link| link.waiting()).cloned(), links.len())
        };
        let Some(best) = best else { return self.open().await };
        if best.waiting() > 0 && count < self.config.connections {
            // Later calls use the new connection.
            self.attempts.begin(PAUSE, Arc::clone(self).add());
        }
        Ok(best)
    }

    /// Opens a connection, or takes the one that another call has opened meanwhile.
    async fn open(self: &Arc<Self>) -> Result<Arc<Link>> {
        let opened = || locked(&self.links).iter().find(|link| link.takes_calls()).cloned();
        self.attempts.make(opened, Arc::clone(self).add()).await
    }

    /// Opens a connection to the first server that takes writes.
    async fn add(self: Arc<Self>) -> Result<Arc<Link>> {
        let link = Arc::new(self.connect().await?);
        if !self.maintained.load(Relaxed) {
            // Keys whose leases expired while no client was connected are deleted before the first read.
            within(self.config.dial_timeout, upkeep::expire(&link)).await?;
        }
        {
            let mut links = locked(&self.links);
            // `close` first closes the gate, and then these connections.
            self.gate.check()?;
            links.push(Arc::clone(&link));
        }
        if !self.maintained.swap(true, Relaxed) {
            upkeep::start(&self);
        }
        Ok(link)
    }

    async fn connect(&self) -> Result<Link> {
        let mut failed: Option<Error> = None;
        for candidate in self.hosts.candidates() {
            let host = candidate.server;
            match within(self.config.dial_timeout, self.connect_to(&host.endpoint)).await {
                Ok(link) => {
                    host.health.replied();
                    if self.hosts.current().is_some_and(|current| !Arc::ptr_eq(current, host)) {
                        // The old server may come back before it knows that it was replaced.
                        locked(&self.links).iter().for_each(|link| link.leave());
                    }
                    candidate.choose();
                    return Ok(link);
                }
                Err(error) => {
                    host.health.failed();
                    // Prefer an error that will repeat, such as a wrong password, to "unreachable".
                    if failed.as_ref().is_none_or(|failed| failed.retry() != Retry::Never) {
                        failed = Some(error);
                    }
                }
            }
        }
        Err(failed.unwrap_or_else(|| kvdb_net::invalid("there are no endpoints")))
    }

    async fn connect_to(&self, endpoint: &Endpoint) -> Result<Link> {
        let mut link = self.log_in(endpoint).await?;
        let process = schema::prepare(&link.client, &self.config).await?;
        link.detect_pooler(process);
        Ok(link)
    }

    async fn log_in(&self, endpoint: &Endpoint) -> Result<Link> {
        let connector = Connector { tls: None, server_name: None, timeout: self.config.dial_timeout };
        let stream = connector.connect(endpoint).await?;
        let tls = match &self.tls {
            Some((config, mode)) => {
                Some((Tls { config: Arc::clone(config), name: self.config.server_name(endpoint)? }, *mode))
            }
            None => None,
        };
        Link::open(stream, tls, &self.login, &self.config.schema, &self.signal).await
    }

    /// Returns the version of the first server. It does not need a store on that server.
    pub(crate) async fn version(&self) -> Result<String> {
        let host = self.hosts.current().ok_or_else(|| kvdb_net::invalid("there are no endpoints"))?;
        let asked = async {
            let link = self.log_in(&host.endpoint).await?;
            let failed = |source| error(Kind::Read, source);
            let rows =
                link.client.query_typed("SELECT current_setting('server_version')", &[]).await.map_err(failed)?;
            rows.first().ok_or_else(unexpected)?.try_get(0).map_err(failed)
        };
        within(self.config.dial_timeout, asked).await
    }

    /// Closes connections that are dead, and those that are no longer needed.
    pub(crate) fn tidy(&self, keep: &Arc<Link>) {
        let mut links = locked(&self.links);
        links.retain(|link| {
            if link.silence() > DEAD {
                link.abort();
            }
            let is_needed = if link.takes_calls() { link.idle() < IDLE } else { link.waiting() > 0 };
            !link.is_closed() && (Arc::ptr_eq(link, keep) || is_needed)
        });
    }

    /// Ends all calls and connections.
    pub(crate) fn close(&self) {
        self.gate.close();
        for link in locked(&self.links).drain(..) {
            // The other connections end when their last call has its reply.
            if link.silence() >= SILENT {
                link.abort();
            }
        }
    }
}
