//! The session used for calls and watches. It is opened lazily and replaced when it ends.

use std::fmt;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{select_ok, try_join};
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{Attempts, Call, Connector, Endpoint, invalid, locked, parse_endpoints, resolve, uses_tls};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};
use zookeeper::{Acl, Error as Cause, SessionState};

use crate::acl;
use crate::budget::Client;
use crate::config::{AuthScheme, ZooKeeperConfig};
use crate::connection;
use crate::dns::{DnsCheck, Step};
use crate::error::{dial_timed_out, disconnected, explain, login_refused};
use crate::layout::Layout;
use crate::login::{Attempt, Login};
use crate::sasl::Sasl;
use crate::spawner::on_tokio;
use crate::tls::{self, TlsOptions};

/// A znode that never exists, so the servers refuse every write to it.
pub(crate) const NOWHERE: &str = "/zookeeper/kvdb-read-barrier";

/// How often a call that waits for a reconnection checks the session's state.
const RECONNECT_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How to reach the servers and authenticate.
pub(crate) struct Settings {
    /// Locked only briefly, to copy or replace the list.
    endpoints: RwLock<Vec<Endpoint>>,
    /// Used for the direct connections in `connection.rs`.
    pub(crate) connector: Connector,
    /// Used by `zookeeper-client`.
    tls: Option<TlsOptions>,
    pub(crate) dial_timeout: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) layout: Layout,
    pub(crate) request_bytes: usize,
    /// The user for the `digest` scheme. At most one of `login` and `sasl` is set.
    pub(crate) login: Option<Login>,
    sasl: Option<Sasl>,
    /// Set once a server has accepted a session, which proves that the options are valid.
    has_connected: AtomicBool,
    dns: DnsCheck,
    /// The `timeout` option.
    timeout: Duration,
}

impl Settings {
    /// Reads and checks the options.
    ///
    /// # Errors
    /// `InvalidConfig`.
    pub(crate) fn new(endpoints: &[String], config: &ZooKeeperConfig) -> Result<Self> {
        config.check_durations()?;
        let (login, sasl) = match (config.user()?, config.auth_scheme) {
            (None, AuthScheme::Digest) => (None, None),
            (None, AuthScheme::Sasl) => return Err(invalid("`auth_scheme=sasl` needs `username` and a password")),
            (Some((name, password)), AuthScheme::Digest) => {
                (Some(Login::new(name, password, config.password_file.clone())), None)
            }
            (Some((name, password)), AuthScheme::Sasl) => {
                (None, Some(Sasl::new(name, password, config.password_file.clone())?))
            }
        };
        let secure = uses_tls(endpoints, config.transport_scheme.as_deref(), config.tls_options().given())?;
        let (own_tls, tls) = if secure { Some(tls::load(config)?) } else { None }.unzip();
        Ok(Self {
            endpoints: RwLock::new(parse(endpoints, secure)?),
            connector: Connector { tls: own_tls, server_name: None, timeout: config.dial_timeout },
            tls,
            dial_timeout: config.dial_timeout,
            session_timeout: config.session_timeout,
            layout: config.layout,
            request_bytes: config.request_bytes()?,
            login,
            sasl,
            has_connected: AtomicBool::new(false),
            dns: DnsCheck::new(config.dial_timeout),
            timeout: config.timeout,
        })
    }

    /// The ACL of every node that this client creates.
    pub(crate) fn acl(&self) -> Vec<Acl> {
        match (&self.login, &self.sasl) {
            (Some(login), _) => login.acl(),
            (_, Some(sasl)) => sasl.acl(),
            _ => acl::of(None),
        }
    }

    fn auth_scheme(&self) -> AuthScheme {
        if self.sasl.is_some() { AuthScheme::Sasl } else { AuthScheme::Digest }
    }

    /// Runs `call`, and retries if it was denied and the password has changed.
    pub(crate) async fn authorized<T, F: Future<Output = Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        loop {
            let attempt = Attempt::begin(self.login.as_ref());
            let error = match call().await {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            if !attempt.had_old_password(&error).await? {
                return Err(error);
            }
        }
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.endpoints.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// # Errors
    /// Returns `InvalidConfig` for an invalid endpoint, and keeps the old endpoints.
    pub(crate) fn set_endpoints(&self, endpoints: &[String]) -> Result<()> {
        if endpoints.is_empty() {
            return Err(Error::invalid("name one endpoint at least"));
        }
        let endpoints = parse(endpoints, self.tls.is_some())?;
        *self.endpoints.write().unwrap_or_else(PoisonError::into_inner) = endpoints;
        Ok(())
    }

    /// Opens a session with this timeout on the first server that accepts it.
    ///
    /// # Errors
    /// `Unavailable` if none does, at the latest after twice `dial_timeout` for each server; `Unauthenticated` if a
    /// certificate or the login is refused.
    pub(crate) async fn connect(&self, session_timeout: Duration) -> Result<Client> {
        let mut connector = zookeeper::Client::connector()
            .with_fail_eagerly()
            .with_session_timeout(session_timeout)
            .with_connection_timeout(self.dial_timeout);
        if let Some(tls) = &self.tls {
            connector = tls::add(connector, tls);
        }
        let endpoints = self.endpoints();
        let mut servers = endpoints.clone();
        if let [only] = &endpoints[..] {
            servers.extend(timeout(self.dial_timeout, second_server(only)).await.ok().flatten());
        }
        let tries = u32::try_from(servers.len()).unwrap_or(u32::MAX).saturating_mul(2);
        let limit = self.dial_timeout.saturating_mul(tries);
        let cluster = addresses(&servers);
        let connecting = async {
            match (&self.login, &self.sasl) {
                (Some(login), _) => login.connect(connector, &cluster).await,
                (_, Some(sasl)) => sasl.connect(connector, &cluster).await.map(Arc::new),
                _ => connector.connect(&cluster).await.map(Arc::new),
            }
        };
        let cause = match timeout(limit, on_tokio(connecting)).await {
            Ok(Ok(client)) => {
                self.has_connected.store(true, Ordering::Relaxed);
                return Ok(Client::new(client, self.request_bytes));
            }
            Ok(Err(Cause::AuthFailed)) => return Err(login_refused(self.auth_scheme())),
            Ok(Err(cause)) => cause,
            Err(_) => return Err(dial_timed_out(limit)),
        };
        // `zookeeper-client` does not report why it failed, so connect directly to find out.
        match self.ask_timeout(session_timeout).await {
            // With several servers, one unresponsive server does not explain the failure.
            Err(error) if endpoints.len() == 1 || error.retry() == Retry::Never => Err(error),
            _ => Err(explain(Call::Read, cause)),
        }
    }

    /// Queries all servers concurrently, and returns the session timeout granted by the first to reply.
    async fn ask_timeout(&self, wanted: Duration) -> Result<Duration> {
        let endpoints = self.endpoints();
        let ask = |endpoint| connection::granted_timeout(&self.connector, endpoint, wanted).boxed();
        select_ok(endpoints.iter().map(ask)).await.map(|(granted, _)| granted).map_err(|error| {
            if error != ErrorKind::InvalidConfig || !self.has_connected.load(Ordering::Relaxed) {
                return error;
            }
            Error::new(ErrorKind::Unavailable, "the endpoint no longer replies as ZooKeeper did").with_source(error)
        })
    }

    /// Returns a zxid at least as new as every acknowledged write, if a server reports one.
    async fn ask_zxid(&self) -> Option<i64> {
        let endpoints = self.endpoints();
        let ask = |endpoint| connection::present_zxid(&self.connector, endpoint).boxed();
        select_ok(endpoints.iter().map(ask)).await.ok().map(|(zxid, _)| zxid)
    }

    pub(crate) async fn ask_bounds(&self) -> Result<(Duration, Duration)> {
        let (least, most) = (Duration::from_millis(1), Duration::from_millis(i32::MAX as u64));
        self.explain_dns(Step::Probe, try_join(self.ask_timeout(least), self.ask_timeout(most))).await
    }

    /// See [`DnsCheck::explain`].
    pub(crate) fn explain_dns<T>(
        &self,
        step: Step,
        connecting: impl Future<Output = Result<T>>,
    ) -> impl Future<Output = Result<T>> {
        let endpoints = self.endpoints();
        // Use the kind that the call would get from silent servers. It depends on whether the step fails in time.
        let unavailable_after = match step {
            Step::Reconnection => self.dial_timeout,
            Step::NewSession if endpoints.len() > 1 => self.dial_timeout.saturating_mul(endpoints.len() as u32 + 1),
            Step::NewSession | Step::Probe => Duration::MAX,
        };
        let late_kind = if self.timeout > unavailable_after { ErrorKind::Unavailable } else { ErrorKind::Timeout };
        // Boxed, because it is large and seldom needed.
        Box::pin(self.dns.explain(endpoints, late_kind, connecting))
    }
}

fn parse(endpoints: &[String], tls: bool) -> Result<Vec<Endpoint>> {
    parse_endpoints(endpoints, tls, if tls { 2281 } else { 2181 })
}

/// Returns a second address for a host name that resolves to several.
///
/// `zookeeper-client` always picks the first address that accepts a connection, even if that server is unhealthy. A
/// session's endpoints can never change, so we keep the name and add only one address: each stale address can delay a
/// reconnection by `dial_timeout`. With TLS we add none, because the client would verify the certificate against the
/// address.
async fn second_server(name: &Endpoint) -> Option<Endpoint> {
    if name.tls || name.host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let lookups = try_join(lookup_host((name.host.as_str(), name.port)), resolve(&name.host, name.port));
    let (system, preferred) = lookups.await.ok()?;
    let system: Vec<SocketAddr> = system.collect();
    // One server often has an address of each family.
    let first_like = |address: &SocketAddr| system.iter().find(|first| first.is_ipv4() == address.is_ipv4());
    let second = preferred.into_iter().find(|address| first_like(address).is_some_and(|first| first != address))?;
    Some(Endpoint { host: second.ip().to_string(), port: second.port(), tls: false })
}

/// Formats the endpoints for `zookeeper-client`.
fn addresses(endpoints: &[Endpoint]) -> String {
    let scheme = |endpoint: &Endpoint| if endpoint.tls { "tcp+tls" } else { "tcp" };
    let address = |endpoint| format!("{}://{}", scheme(endpoint), endpoint.authority());
    endpoints.iter().map(address).collect::<Vec<_>>().join(",")
}

/// Omits secrets.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.endpoints().iter().map(Endpoint::authority)).finish()
    }
}

/// The session of a handle. `current` is never locked across an await.
#[derive(Debug)]
pub(crate) struct Sessions {
    pub(crate) settings: Arc<Settings>,
    current: Arc<Mutex<Option<Arc<Client>>>>,
    attempts: Attempts,
    /// Counts calls to `close`. If the count changes while a session is being opened, that session is dropped.
    closed: Arc<AtomicUsize>,
    seen: Arc<AtomicI64>,
    restores: Arc<AtomicUsize>,
    undated_events: AtomicBool,
    /// The server has reported that it is not part of an ensemble.
    standalone: AtomicBool,
}

impl Sessions {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings: Arc::new(settings),
            current: Arc::default(),
            attempts: Attempts::default(),
            closed: Arc::default(),
            seen: Arc::new(AtomicI64::new(1)),
            restores: Arc::default(),
            undated_events: AtomicBool::new(false),
            standalone: AtomicBool::new(false),
        }
    }

    /// Returns a connected client. If the session has ended, opens one new session for all callers.
    ///
    /// # Errors
    /// Returns `Unavailable`, which is always safe to retry because nothing was sent.
    pub(crate) async fn client(&self) -> Result<Arc<Client>> {
        loop {
            let current = locked(&self.current).clone();
            match current {
                Some(client) if client.state() == SessionState::SyncConnected => return Ok(client),
                Some(client) if !client.state().is_terminated() => {
                    let reconnecting = reconnected(&client, self.settings.dial_timeout);
                    self.settings.explain_dns(Step::Reconnection, reconnecting).await?;
                }
                _ => self.settings.explain_dns(Step::NewSession, self.make()).await?,
            }
        }
    }

    async fn make(&self) -> Result<()> {
        let present = || locked(&self.current).as_ref().filter(|client| !client.state().is_terminated()).map(|_| ());
        let (settings, current, closed) =
            (Arc::clone(&self.settings), Arc::clone(&self.current), Arc::clone(&self.closed));
        let (seen, restores) = (Arc::clone(&self.seen), Arc::clone(&self.restores));
        let attempt = async move {
            let before = closed.load(Ordering::Relaxed);
            let client = settings.connect(settings.session_timeout).await?;
            // A server won't resume a session that has seen a newer zxid than its own, so every restore forces a new
            // session and is detected here.
            let known = seen.load(Ordering::Relaxed);
            if known > 1
                && let Some(zxid) = settings.ask_zxid().await.filter(|zxid| *zxid < known)
            {
                seen.store(zxid, Ordering::Relaxed);
                restores.fetch_add(1, Ordering::Relaxed);
            }
            let mut current = locked(&current);
            if closed.load(Ordering::Relaxed) == before {
                *current = Some(Arc::new(client));
            }
            Ok(())
        };
        self.attempts.make(present, attempt).await
    }

    /// Ends the session once no call and no watch uses it.
    pub(crate) fn close(&self) {
        let mut current = locked(&self.current);
        self.closed.fetch_add(1, Ordering::Relaxed);
        current.take();
    }

    /// Returns how many times this handle has detected that the servers were restored to an older state.
    pub(crate) fn restores(&self) -> usize {
        self.restores.load(Ordering::Relaxed)
    }

    pub(crate) fn note(&self, zxid: i64) {
        self.seen.fetch_max(zxid, Ordering::Relaxed);
    }

    /// Notes that a server sends events without a zxid, as ZooKeeper before 3.9 does.
    pub(crate) fn note_undated_events(&self) {
        self.undated_events.store(true, Ordering::Relaxed);
    }

    pub(crate) fn events_are_undated(&self) -> bool {
        self.undated_events.load(Ordering::Relaxed)
    }

    pub(crate) fn set_standalone(&self, standalone: bool) {
        self.standalone.store(standalone, Ordering::Relaxed);
    }

    /// Sends a request whose reply guarantees that the client's server has applied every write acknowledged by any server.
    /// The request is sent immediately, so reads can follow it in the same round trip.
    ///
    /// ZooKeeper's `sync` does not guarantee this in an ensemble. The leader replies to `sync` without waiting for commits
    /// that a follower may already have acknowledged: on a busy machine, 13 of 5,110 reads at a healthy leader were stale.
    /// Instead we send a write that is always rejected, which the quorum orders like any other. It changes nothing and
    /// needs no permission. It made reads take 1.5 times as long.
    pub(crate) fn catch_up<'a>(&self, client: &'a Client) -> impl Future<Output = Result<(), Cause>> + Send + use<'a> {
        // A zxid's upper half counts elections, so it becomes nonzero if a standalone server joins an ensemble.
        if self.standalone.load(Ordering::Relaxed) && self.seen() >> 32 == 0 {
            return client.sync("/").left_future();
        }
        let refused = client.set_data(NOWHERE, b"", Some(i32::MAX)).map(|reply| match reply {
            Ok(_) | Err(Cause::NoNode | Cause::NoAuth | Cause::BadVersion) => Ok(()),
            Err(cause) => Err(cause),
        });
        refused.right_future()
    }

    /// Runs `read` so that it shows every write that was acknowledged before this call.
    pub(crate) async fn fresh<T>(&self, client: &Client, read: impl Future<Output = Result<T>>) -> Result<T> {
        let caught_up = self.catch_up(client);
        let result = read.await;
        reply(Call::Read, caught_up).await?;
        result
    }

    /// Returns the newest zxid seen in any reply. A fresh read that starts afterwards is at least this new.
    pub(crate) fn seen(&self) -> i64 {
        self.seen.load(Ordering::Relaxed)
    }
}

/// Waits until the client has reconnected or its session has ended. A request sent while disconnected would be queued, and
/// could reach the server after its caller has given up.
pub(crate) async fn reconnected(client: &Client, limit: Duration) -> Result<()> {
    let connected = async {
        // Polls, because it is unsound to cancel `StateWatcher::changed`: see `lease::cleanup::leak_if_cancelled`.
        while client.state() == SessionState::Disconnected {
            sleep(RECONNECT_POLL_INTERVAL).await;
        }
    };
    timeout(limit, connected).await.map_err(|_| disconnected(limit))
}

pub(crate) async fn reply<T>(call: Call, request: impl Future<Output = Result<T, Cause>>) -> Result<T> {
    request.await.map_err(|cause| explain(call, cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvdb_core::Secret;

    #[test]
    fn the_client_gets_the_endpoints_in_its_own_form() {
        let shown = |endpoints: &[&str], tls| {
            let endpoints: Vec<String> = endpoints.iter().map(|text| (*text).to_owned()).collect();
            addresses(&parse(&endpoints, tls).unwrap())
        };
        assert_eq!(shown(&["h1", "[::1]:77"], false), "tcp://h1:2181,tcp://[::1]:77");
        assert_eq!(shown(&["https://h1"], true), "tcp+tls://h1:2281");
    }

    #[test]
    fn no_secret_is_shown() {
        let config = ZooKeeperConfig {
            username: Some("me".into()),
            password: Some(Secret::new("hunter2")),
            ..ZooKeeperConfig::default()
        };
        let sessions = Sessions::new(Settings::new(&["h:1".to_owned()], &config).unwrap());
        let shown = format!("{sessions:?}");
        assert!(shown.contains("h:1") && !shown.contains("hunter2"), "{shown}");
    }
}
