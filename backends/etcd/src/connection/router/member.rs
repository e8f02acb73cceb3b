//! One member of the cluster: opens its connection, sends calls on it, and detects when it is dead.

use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use http::uri::{Authority, Scheme};
use http::{Request, Response, Uri};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::SendRequest;
use kvdb_net::{ConnectError, Endpoint, Health, Lookups, Server, ServerHealth};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::body::Body;

use super::connection::{Connection, IN_FLIGHT};
use super::{KEEP_ALIVE, WATCH};
use crate::connection::failover::Patience;
use crate::connection::http2::{Activity, ConnectionOptions, Opened, connect};
use crate::connection::{reply, silence};

/// An attempt to connect, which many callers can wait for.
type Attempt = Shared<BoxFuture<'static, Result<Arc<Connection>, Arc<ConnectError>>>>;

/// One endpoint with its connection.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) endpoint: Endpoint,
    pub(crate) options: Arc<ConnectionOptions>,
    scheme: Option<Scheme>,
    authority: Option<Authority>,
    connection: ArcSwapOption<Connection>,
    attempt: Mutex<Option<Attempt>>,
    pub(crate) lookups: Lookups,
    pub(super) health: Health,
}

impl Server for Member {
    /// Also discards a suspect member's connection, so the member must accept a new one before it is used again. Calls
    /// in flight on the old connection may still get a reply.
    fn is_ejected(&self) -> bool {
        let state = self.health.state();
        if state == ServerHealth::Suspect {
            self.connection.store(None);
            tracing::debug!(endpoint = %self.endpoint, "a member of etcd does not reply; calls go elsewhere");
        }
        state != ServerHealth::Healthy
    }
}

impl Member {
    pub(super) fn new(endpoint: Endpoint, options: &Arc<ConnectionOptions>) -> Arc<Self> {
        let uri = endpoint.to_string().parse::<Uri>().unwrap_or_default().into_parts();
        Arc::new(Self {
            endpoint,
            options: Arc::clone(options),
            scheme: uri.scheme,
            authority: uri.authority,
            connection: ArcSwapOption::empty(),
            attempt: Mutex::default(),
            lookups: Lookups::new(options.connector.timeout),
            health: Health::default(),
        })
    }

    pub(crate) fn connection(&self) -> Option<Arc<Connection>> {
        self.connection.load_full().filter(|connection| !connection.sender.is_closed())
    }

    /// Returns an open connection other than `full`. If there is none, starts a connection attempt or joins the one in progress.
    ///
    /// Fails early if the attempt is waiting for the DNS after `patience`. A later call can still use its connection.
    ///
    /// # Cancel safety
    /// The attempt continues for other callers until its time limit.
    pub(super) async fn connect(
        self: &Arc<Self>,
        full: Option<&Arc<Connection>>,
        patience: Duration,
    ) -> Result<Arc<Connection>, Arc<ConnectError>> {
        let attempt = {
            let mut slot = self.attempt.lock();
            let open = self.connection();
            if let Some(connection) = open.filter(|open| full.is_none_or(|full| !Arc::ptr_eq(open, full))) {
                return Ok(connection);
            }
            match &*slot {
                Some(begun) if begun.peek().is_none() => begun.clone(),
                _ => slot.insert(self.attempt()).clone(),
            }
        };
        let unanswered = sleep(patience).then(|()| self.lookups.until_silent());
        tokio::select! {
            biased;
            connected = self.lookups.unless_late(attempt) => connected,
            error = unanswered => Err(Arc::new(error)),
        }
    }

    fn attempt(self: &Arc<Self>) -> Attempt {
        let member = Arc::clone(self);
        let attempt = tokio::spawn(async move {
            match member.open().await {
                Ok(connection) => {
                    member.connection.store(Some(Arc::clone(&connection)));
                    Ok(connection)
                }
                Err(error) => {
                    tracing::debug!(endpoint = %member.endpoint, %error, "cannot connect to a member of etcd");
                    member.health.failed();
                    Err(Arc::new(error))
                }
            }
        });
        let ended = || Err(Arc::new(std::io::Error::other("the runtime is shutting down").into()));
        attempt.map(move |attempt| attempt.unwrap_or_else(|_| ended())).boxed().shared()
    }

    /// Opens a connection without routing calls to it. Dropping the connection closes it.
    pub(crate) async fn open(self: &Arc<Self>) -> Result<Arc<Connection>, ConnectError> {
        let addresses = self.lookups.resolve(&self.endpoint).await?;
        let calls = Arc::default();
        let activity = Activity { calls: Arc::downgrade(&calls), received: Arc::default() };
        let Opened { sender, driver, address } = connect(addresses, &self.endpoint, &self.options, &activity).await?;
        let patience = Patience::default();
        let budget = Semaphore::new(IN_FLIGHT);
        let number = rand::random();
        let connection =
            Arc::new(Connection { number, sender, address, patience, watches: Arc::default(), calls, budget });
        let limit = self.options.keep_alive_timeout;
        let dead = silence::until_dead(Arc::downgrade(self), Arc::downgrade(&connection), activity, limit);
        tokio::spawn(drive(driver, dead, Arc::downgrade(self)));
        Ok(connection)
    }

    /// Routes later calls to `connection`, which has just passed a probe.
    pub(crate) fn adopt(&self, connection: Arc<Connection>) {
        self.connection.store(Some(connection));
        self.health.replied();
    }

    /// Sends a probe or health check, bypassing the [`IN_FLIGHT`] limit.
    pub(crate) async fn ask(
        &self,
        mut sender: SendRequest<Body>,
        mut request: Request<Body>,
    ) -> Option<Response<Body>> {
        self.address(&mut request);
        Some(reply::begin(sender.send_request(request).await.ok()?, ()).await)
    }

    /// Adds the scheme and authority, which HTTP/2 requires.
    fn address(&self, request: &mut Request<Body>) {
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        (parts.scheme, parts.authority) = (self.scheme.clone(), self.authority.clone());
        // A gRPC request always has a path, so the URI is complete.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }

    /// Sends one request. If it was definitely not sent, the error contains the request. If the reply is late, calls
    /// `on_late` and holds the returned value until the reply starts to arrive.
    ///
    /// # Cancel safety
    /// Cancelling resets the stream. The member may still process the request.
    #[expect(clippy::result_large_err, reason = "hyper returns the unsent request in its error")]
    pub(super) async fn send<L>(
        &self,
        connection: &Connection,
        mut request: Request<Body>,
        on_late: impl FnOnce() -> L,
    ) -> Result<Response<Body>, TrySendError<Request<Body>>> {
        self.address(&mut request);
        // A watch counts against its connection's limit until its response is dropped.
        let watch = (request.uri().path() == WATCH).then(|| Arc::clone(&connection.watches));
        let _permit = match request.uri().path() {
            KEEP_ALIVE => None,
            _ => connection.budget.acquire().await.ok(),
        };
        self.health.asked();
        let _call = Arc::clone(&connection.calls);
        let asked = Instant::now();
        let mut sender = connection.sender.clone();
        let mut response = pin!(async { Ok(reply::begin(sender.try_send_request(request).await?, watch).await) });
        let response = match timeout_at(asked + connection.patience.limit(), &mut response).await {
            Ok(response) => response,
            Err(_) => {
                let _late = on_late();
                response.await
            }
        };
        if response.is_ok() {
            connection.patience.note_reply(asked.elapsed());
            self.health.replied();
        }
        response
    }
}

/// Drives a connection until it ends or `dead` resolves. If it was the member's active connection, temporarily ejects the member.
async fn drive(driver: BoxFuture<'static, ()>, dead: impl Future<Output = ()>, member: Weak<Member>) {
    tokio::select! {
        biased;
        () = driver => {}
        () = dead => {}
    }
    if let Some(member) = member.upgrade()
        && member.connection.load().as_ref().is_some_and(|connection| connection.sender.is_closed())
    {
        member.connection.store(None);
        member.health.failed();
    }
}
