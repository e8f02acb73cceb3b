//! The session used for calls and watches. It is opened lazily and replaced when it ends.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{select_ok, try_join};
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Attempts, Call, Connector, Endpoint, OneStore, invalid, parse_endpoints, uses_tls};
use parking_lot::Mutex;

use crate::config::{AuthScheme, ZooKeeperConfig};
use crate::connection::Client;
use crate::connection::identity::{self, StoreId};
use crate::connection::login::Login;
use crate::connection::wire::{Dialer, Purpose, Session, SessionState, Target};
use crate::error::{Cause, explain};
use crate::znode::layout::Layout;
use crate::znode::{Acl, acl};

/// How to reach the servers and authenticate.
pub(crate) struct Settings {
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) dial_timeout: Duration,
    pub(crate) session_timeout: Duration,
    pub(crate) layout: Layout,
    pub(crate) request_bytes: usize,
    /// Set once a server has accepted a session, which proves that the options are valid.
    has_connected: AtomicBool,
    one_store: OneStore<StoreId>,
}

impl Settings {
    /// Reads and checks the options.
    ///
    /// # Errors
    /// `InvalidConfig`.
    pub(crate) fn new(endpoints: &[String], config: &ZooKeeperConfig) -> Result<Self> {
        config.check_durations()?;
        let login = config
            .user()?
            .map(|(name, password)| Login::new(name, config.auth_scheme, password, config.password_file.clone()));
        if login.is_none() && config.auth_scheme == AuthScheme::Sasl {
            return Err(invalid("`auth_scheme=sasl` needs `username` and a password"));
        }
        let tls = config.tls_options();
        let secure = uses_tls(endpoints, config.transport_scheme.as_deref(), tls.given())?;
        let connector = Connector {
            tls: if secure { Some(Arc::new(tls.client_config()?)) } else { None },
            server_name: tls.server_name()?,
            timeout: config.dial_timeout,
        };
        Ok(Self {
            dialer: Arc::new(Dialer::new(parse(endpoints, secure)?, connector, login)),
            dial_timeout: config.dial_timeout,
            session_timeout: config.session_timeout,
            layout: config.layout,
            request_bytes: config.request_bytes()?,
            has_connected: AtomicBool::new(false),
            one_store: OneStore::default(),
        })
    }

    pub(crate) fn login(&self) -> Option<&Login> {
        self.dialer.login.as_ref()
    }

    /// Returns the ACL of the user's own znodes. Without a login it is open, which suits only znodes that are empty and temporary.
    pub(crate) fn acl(&self) -> [Acl; 1] {
        [self.login().map_or_else(acl::open, Login::acl)]
    }

    /// Runs `call`, and retries if it was denied and the password has changed.
    pub(crate) async fn authorized<T, F: Future<Output = Result<T>>>(&self, call: impl Fn() -> F) -> Result<T> {
        loop {
            let identities = self.identities();
            match call().await {
                Err(error) if self.had_old_password(identities, &error) => {}
                result => return result,
            }
        }
    }

    /// Returns how many `digest` identities the sessions have.
    pub(crate) fn identities(&self) -> usize {
        self.login().map_or(0, Login::identities)
    }

    /// Returns whether a call was denied, and the sessions have gained an identity since it began with `identities`. This rereads
    /// the password file.
    pub(crate) fn had_old_password(&self, identities: usize, error: &Error) -> bool {
        let Some(login) = self.login().filter(|_| *error == ErrorKind::PermissionDenied) else { return false };
        login.reload_identity();
        login.identities() != identities
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.dialer.endpoints()
    }

    /// # Errors
    /// Returns `InvalidConfig` for an invalid endpoint, and keeps the old endpoints.
    pub(crate) fn set_endpoints(&self, endpoints: &[String]) -> Result<()> {
        if endpoints.is_empty() {
            return Err(Error::invalid("name one endpoint at least"));
        }
        self.dialer.set_endpoints(parse(endpoints, self.dialer.uses_tls())?);
        self.one_store.reset();
        Ok(())
    }

    /// Opens a session with this timeout on the first server that accepts it.
    ///
    /// # Errors
    /// `Unavailable` or `Timeout` if none does; `Unauthenticated` if a certificate or the login is refused.
    pub(crate) async fn connect(&self, session_timeout: Duration, purpose: Purpose) -> Result<Client> {
        // Boxed, because it is large and seldom needed.
        let session = Box::pin(Session::open(&self.dialer, session_timeout, purpose)).await;
        let session = session.map_err(|error| self.unless_gateway(error))?;
        self.has_connected.store(true, Ordering::Relaxed);
        Ok(Client::new(session, self.request_bytes))
    }

    /// Fails with `InvalidConfig` while two of the servers belong to different stores.
    pub(crate) async fn check_one_store(&self) -> Result<()> {
        let dialer = Arc::clone(&self.dialer);
        Ok(self.one_store.check(self.dialer.last_server(), move || identity::questions(&dialer)).await?)
    }

    /// If the same options have worked before, an endpoint that speaks another protocol is a gateway without its server.
    fn unless_gateway(&self, error: Error) -> Error {
        if error != ErrorKind::InvalidConfig || !self.has_connected.load(Ordering::Relaxed) {
            return error;
        }
        Error::new(ErrorKind::Unavailable, "the endpoint no longer replies as ZooKeeper did").with_source(error)
    }

    /// Queries all servers concurrently, and returns the session timeout granted by the first to reply.
    async fn ask_timeout(&self, wanted: Duration) -> Result<Duration> {
        let ask = async |target: Target| {
            let link = self.dialer.open_link(&target, wanted, self.dial_timeout).await?;
            let granted = link.greeting.timeout;
            link.close().await;
            Ok(granted)
        };
        let asking = self.endpoints().into_iter().map(|endpoint| ask(endpoint.into()).boxed());
        select_ok(asking).await.map(|(granted, _)| granted).map_err(|error| self.unless_gateway(error))
    }

    /// Returns the session timeouts that the servers grant.
    pub(crate) async fn ask_bounds(&self) -> Result<(Duration, Duration)> {
        let least = self.ask_timeout(Duration::from_millis(1));
        let most = self.ask_timeout(Duration::from_millis(i32::MAX as u64));
        self.dialer.lookups.unless_late(try_join(least, most)).await
    }
}

fn parse(endpoints: &[String], tls: bool) -> Result<Vec<Endpoint>> {
    parse_endpoints(endpoints, tls, if tls { 2281 } else { 2181 })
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
    pub(crate) settings: Settings,
    current: Mutex<Option<Arc<Client>>>,
    attempts: Attempts,
    /// Counts calls to `close`. If the count changes while a session is being opened, that session is dropped.
    closed: AtomicUsize,
    seen: AtomicI64,
    restores: AtomicUsize,
    undated_events: AtomicBool,
    /// The server has reported that it is not part of an ensemble.
    standalone: AtomicBool,
    /// Held while a call has extra connections open, so that a burst of calls does not open many.
    pub(crate) asking: tokio::sync::Mutex<()>,
}

impl Sessions {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            current: Mutex::default(),
            attempts: Attempts::default(),
            closed: AtomicUsize::new(0),
            seen: AtomicI64::new(1),
            restores: AtomicUsize::new(0),
            undated_events: AtomicBool::new(false),
            standalone: AtomicBool::new(false),
            asking: tokio::sync::Mutex::default(),
        }
    }

    /// Returns a connected client. If the session has ended, opens one new session for all callers.
    ///
    /// # Errors
    /// Returns `Unavailable`, which is always safe to retry because nothing was sent, or `InvalidConfig` if the servers belong to
    /// different stores.
    pub(crate) async fn client(self: &Arc<Self>) -> Result<Arc<Client>> {
        loop {
            let current = self.current.lock().clone();
            match current {
                Some(client) if client.state() == SessionState::Connected => {
                    self.settings.check_one_store().await?;
                    return Ok(client);
                }
                Some(client) if !client.has_ended() => client.reconnected().await?,
                // Boxed, because it is large and seldom needed.
                _ => Box::pin(self.settings.dialer.lookups.unless_late(self.make())).await?,
            }
        }
    }

    /// Opens a session, unless another call has done so in the meantime.
    async fn make(self: &Arc<Self>) -> Result<()> {
        let present = || self.current.lock().as_ref().filter(|client| !client.has_ended()).map(|_| ());
        self.attempts.make(present, Arc::clone(self).replace_session()).await
    }

    async fn replace_session(self: Arc<Self>) -> Result<()> {
        let before = self.closed.load(Ordering::Relaxed);
        let client = self.settings.connect(self.settings.session_timeout, Purpose::Calls).await?;
        // A server won't resume a session that has seen a newer zxid than its own, so every restore forces a new
        // session and is detected here.
        let known = self.seen();
        if known > 1 {
            let zxid = read_reply(client.refused_write()).await?;
            if zxid < known {
                self.seen.store(zxid, Ordering::Relaxed);
                self.restores.fetch_add(1, Ordering::Relaxed);
            }
        }
        let mut current = self.current.lock();
        if self.closed.load(Ordering::Relaxed) == before {
            *current = Some(Arc::new(client));
        }
        Ok(())
    }

    /// Ends the session once no call and no watch uses it.
    pub(crate) fn close(&self) {
        let mut current = self.current.lock();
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
    pub(crate) fn catch_up(&self, client: &Client) -> impl Future<Output = Result<i64, Cause>> + Send + use<> {
        if self.is_standalone() { client.sync() } else { client.refused_write() }
    }

    pub(crate) fn is_standalone(&self) -> bool {
        // A zxid's upper half counts elections, so it becomes nonzero if a standalone server joins an ensemble.
        self.standalone.load(Ordering::Relaxed) && self.seen() >> 32 == 0
    }

    /// Runs `read` so that it shows every write that was acknowledged before this call.
    pub(crate) async fn fresh<T>(&self, client: &Client, read: impl Future<Output = Result<T>>) -> Result<T> {
        let caught_up = self.catch_up(client);
        let result = read.await;
        read_reply(caught_up).await?;
        result
    }

    /// Returns the newest zxid seen in any reply. A fresh read that starts afterwards is at least this new.
    pub(crate) fn seen(&self) -> i64 {
        self.seen.load(Ordering::Relaxed)
    }
}

/// Awaits the reply to a request that is safe to repeat.
pub(crate) async fn read_reply<T>(request: impl Future<Output = Result<T, Cause>>) -> Result<T> {
    request.await.map_err(|cause| explain(Call::Read, cause))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvdb_core::Secret;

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
