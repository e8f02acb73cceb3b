//! Chooses the member that a call is sent to.
//!
//! All calls go to one member as long as it is healthy. If it is unreachable, closes the connection, has no leader or
//! stops replying, it is temporarily ejected and another member takes over. A call that was definitely not sent moves
//! to the next member immediately, so it does not fail on a dead member while another is alive. If several members
//! share one endpoint, [`Failover`] finds a healthy one.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use etcd_client::Channel;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::SendRequest;
use kvdb_net::{ConnectError, Endpoint, Health, Lookups, Pool, Server, State, locked};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::{BoxCloneSyncService, service_fn};

use crate::connection::{ConnectionOptions, Lost, Opened, Unreached, connect, connect_to, is_unprocessed};
use crate::error::{foreign, messages};
use crate::failover::{Failover, Patience, Search};
use crate::{reply, silence};

/// The path of the call that opens a watch.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The path of the call that renews a lease.
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The calls that a member must reject if it has no leader. Otherwise it would keep a watch open without sending
/// events, and stall a write until its outcome is unknown. Reads are excluded because stale reads need no leader.
const NEED_A_LEADER: [&str; 8] = [
    WATCH,
    KEEP_ALIVE,
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Auth/Authenticate",
];

/// The maximum number of calls awaiting a reply on one connection. Further calls queue in the client, where they use no
/// server memory and keep-alives can overtake them.
const IN_FLIGHT: usize = 256;

/// How many times a call is resent if its connection closes before sending it.
const RESENDS: usize = 8;

/// The number of watches on a connection at which the next watch opens a new connection. Servers and proxies limit
/// concurrent streams per connection, often to 100 (RFC 9113, 6.5.2), and each watch occupies a stream. If watches used
/// up the limit, every other call would block until a watch ended.
const WATCHES: usize = 64;

/// How long a member's lookup may delay the next member, once another lookup has taken longer than `dial_timeout`.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(250);

/// How long a lookup may extend the wait for a dead member beyond `dial_timeout`, before the next member is tried.
const LOOKUP_ALLOWANCE: Duration = Duration::from_millis(50);

/// An open connection. Each call uses a clone of the sender.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) sender: SendRequest<Body>,
    pub(crate) address: SocketAddr,
    patience: Patience,
    /// Counts open watches. Each holds a clone.
    watches: Arc<()>,
    /// Counts pending calls. Each holds a clone until its reply starts to arrive.
    calls: Arc<()>,
    /// Has [`IN_FLIGHT`] permits.
    budget: Semaphore,
}

impl Connection {
    fn is_full(&self) -> bool {
        Arc::strong_count(&self.watches) > WATCHES
    }
}

/// Asks the member to reject the call, without processing it, if it has no leader.
pub(crate) fn require_leader(request: &mut Request<Body>) {
    request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
}

/// An attempt to connect, which many callers can wait for.
type Attempt = Shared<BoxFuture<'static, Result<Arc<Connection>, Arc<ConnectError>>>>;

/// One endpoint with its connection.
#[derive(Debug)]
pub(crate) struct Member {
    endpoint: Endpoint,
    scheme: Option<Scheme>,
    authority: Option<Authority>,
    connection: ArcSwapOption<Connection>,
    attempt: Mutex<Option<Attempt>>,
    pub(crate) lookups: Lookups,
    health: Health,
}

impl Server for Member {
    /// Also discards a suspect member's connection, so the member must accept a new one before it is used again. Calls
    /// in flight on the old connection may still get a reply.
    fn is_ejected(&self) -> bool {
        let state = self.health.state();
        if state == State::Suspect {
            self.connection.store(None);
            tracing::debug!(endpoint = %self.endpoint, "a member of etcd does not reply; calls go elsewhere");
        }
        state != State::Healthy
    }
}

impl Member {
    fn new(endpoint: Endpoint, options: &ConnectionOptions) -> Arc<Self> {
        let uri = endpoint.to_string().parse::<Uri>().unwrap_or_default().into_parts();
        Arc::new(Self {
            endpoint,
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
    async fn connect(
        self: &Arc<Self>,
        options: &Arc<ConnectionOptions>,
        full: Option<&Arc<Connection>>,
        patience: Duration,
    ) -> Result<Arc<Connection>, Arc<ConnectError>> {
        let attempt = {
            let mut slot = locked(&self.attempt);
            let open = self.connection();
            if let Some(connection) = open.filter(|open| full.is_none_or(|full| !Arc::ptr_eq(open, full))) {
                return Ok(connection);
            }
            match &*slot {
                Some(begun) if begun.peek().is_none() => begun.clone(),
                _ => slot.insert(self.attempt(options)).clone(),
            }
        };
        let unanswered = sleep(patience).then(|()| self.lookups.until_silent());
        tokio::select! {
            biased;
            connected = self.lookups.unless_late(attempt) => connected,
            error = unanswered => Err(Arc::new(error)),
        }
    }

    fn attempt(self: &Arc<Self>, options: &Arc<ConnectionOptions>) -> Attempt {
        let (member, options) = (Arc::clone(self), Arc::clone(options));
        let attempt = tokio::spawn(async move {
            match member.open(&options).await {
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
    pub(crate) async fn open(
        self: &Arc<Self>,
        options: &Arc<ConnectionOptions>,
    ) -> Result<Arc<Connection>, ConnectError> {
        let addresses = self.lookups.resolve(&self.endpoint).await?;
        let calls = Arc::default();
        let received = Arc::default();
        let Opened { sender, driver, address } =
            connect(addresses, &self.endpoint, options, Arc::downgrade(&calls), Arc::clone(&received)).await?;
        let patience = Patience::default();
        let budget = Semaphore::new(IN_FLIGHT);
        let connection = Arc::new(Connection { sender, address, patience, watches: Arc::default(), calls, budget });
        let dead = until_dead(Arc::downgrade(self), Arc::downgrade(&connection), received, Arc::clone(options));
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
    async fn send<L>(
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

/// Resolves once the connection is silently dropping packets while its member still replies on new connections.
async fn until_dead(
    member: Weak<Member>,
    connection: Weak<Connection>,
    received: Arc<AtomicBool>,
    options: Arc<ConnectionOptions>,
) {
    let has_calls = || connection.upgrade().is_some_and(|connection| Arc::strong_count(&connection.calls) > 1);
    let check = || async {
        let sender = connection.upgrade()?.sender.clone();
        member.upgrade()?.ask(sender, silence::health_check()?).await
    };
    let check_anew = || async {
        let member = member.upgrade()?;
        let address = connection.upgrade()?.address;
        let Opened { sender, driver, .. } = connect_to(address, &member.endpoint, &options).await.ok()?;
        tokio::select! {
            response = member.ask(sender, silence::health_check()?) => response,
            () = driver => None,
        }
    };
    let connects = || async { check_anew().await.is_some_and(|response| foreign::describe(&response, None).is_none()) };
    silence::until_dead(&received, options.keep_alive_timeout, has_calls, check, connects).await;
    tracing::debug!("a connection to etcd does not reply, but a new one does; it is closed");
}

/// Drives a connection until it ends or `dead` resolves. If it was the member's active connection, temporarily ejects the member.
async fn drive(driver: BoxFuture<'static, ()>, dead: impl Future<Output = ()>, member: Weak<Member>) {
    tokio::select! {
        biased;
        () = driver => {}
        () = dead => {}
    }
    if let Some(member) = member.upgrade() {
        let closed = member.connection.load().as_ref().is_some_and(|connection| connection.sender.is_closed());
        if closed {
            member.connection.store(None);
            member.health.failed();
        }
    }
}

/// Sends calls to the members of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Router {
    members: Arc<ArcSwap<Pool<Member>>>,
    options: Arc<ConnectionOptions>,
    pub(crate) failover: Arc<Failover>,
    /// How long a call waits for lookups before it fails. Its retry then also dials the members that have failed.
    lookup_patience: Duration,
}

impl Router {
    /// Creates a router that starts with a random member. It does not connect until the first call.
    pub(crate) fn new(endpoints: Vec<Endpoint>, options: Arc<ConnectionOptions>) -> Self {
        let members: Vec<_> = endpoints.into_iter().map(|endpoint| Member::new(endpoint, &options)).collect();
        let first = rand::random_range(0..members.len().max(1));
        Self {
            members: Arc::new(ArcSwap::from_pointee(Pool::new(members, first))),
            lookup_patience: options.connector.timeout,
            options,
            failover: Arc::default(),
        }
    }

    /// Makes calls wait until their lookups end, because a retry would use a new router and start them again.
    pub(crate) fn for_one_call(self) -> Self {
        Self { lookup_patience: Duration::MAX, ..self }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.load().servers().iter().map(|member| member.endpoint.to_string()).collect()
    }

    pub(crate) fn unanswered_name(&self) -> Option<ConnectError> {
        self.members.load().servers().iter().find_map(|member| member.lookups.unanswered(1, Duration::ZERO))
    }

    /// Sends later calls to these endpoints. Open calls continue on their member.
    pub(crate) fn set_endpoints(&self, endpoints: &[Endpoint]) {
        self.members.rcu(|pool| {
            let known =
                |endpoint: &Endpoint| pool.servers().iter().find(|member| member.endpoint == *endpoint).cloned();
            let members: Vec<_> = endpoints
                .iter()
                .map(|endpoint| known(endpoint).unwrap_or_else(|| Member::new(endpoint.clone(), &self.options)))
                .collect();
            let kept =
                members.iter().position(|member| pool.current().is_some_and(|present| Arc::ptr_eq(present, member)));
            let current = kept.unwrap_or_else(|| rand::random_range(0..members.len().max(1)));
            Arc::new(Pool::new(members, current))
        });
    }

    /// Wraps the router in a channel for `etcd_client`.
    pub(crate) fn channel(&self) -> Channel {
        let router = self.clone();
        Channel::Custom(BoxCloneSyncService::new(service_fn(move |request| {
            let router = router.clone();
            async move { router.route(request).await }
        })))
    }

    pub(crate) async fn route(&self, mut request: Request<Body>) -> Result<Response<Body>, tower::BoxError> {
        let is_watch = request.uri().path() == WATCH;
        if NEED_A_LEADER.contains(&request.uri().path()) {
            require_leader(&mut request);
        }
        let mut resends = 0;
        loop {
            let (member, connection) = match self.current() {
                Some(found) => found,
                // Boxed, because it is large and seldom needed, and the future of every call is allocated and moved.
                None => Box::pin(self.reach()).await?,
            };
            // This connection is full, so open another one. Other calls keep using this one in the meantime. If
            // connecting fails, the watch uses this one too.
            if is_watch
                && connection.is_full()
                && Box::pin(member.connect(&self.options, Some(&connection), self.options.connector.timeout))
                    .await
                    .is_ok()
            {
                continue;
            }
            let on_late = || {
                self.failover.start(self.search(&member, &connection));
                Arc::clone(&self.failover.late)
            };
            let mut error = match member.send(&connection, request, on_late).await {
                Ok(response) => {
                    self.read_status(&member, &connection, &response)?;
                    return Ok(response);
                }
                Err(error) => error,
            };
            request = match error.take_message() {
                Some(request) if resends < RESENDS => request,
                Some(_) => return Err(Unreached::unsent(&member.endpoint, error.into_error()).into()),
                None => {
                    let error = error.into_error();
                    return Err(match is_unprocessed(&error) {
                        true => Unreached::unsent(&member.endpoint, error).into(),
                        false => Lost::new(&member.endpoint, error).into(),
                    });
                }
            };
            resends += 1;
        }
    }

    /// Returns the current member if it is connected and works.
    fn current(&self) -> Option<(Arc<Member>, Arc<Connection>)> {
        let pool = self.members.load();
        let member = pool.current()?;
        if pool.servers().len() > 1 && member.is_ejected() {
            return None;
        }
        let connection = member.connection()?;
        // Start the search here, because calls with a short timeout are cancelled before they count as late.
        if pool.servers().len() == 1 && connection.patience.is_least() && member.health.state() == State::Suspect {
            self.failover.start(self.search(member, &connection));
        }
        Some((Arc::clone(member), connection))
    }

    fn search(&self, member: &Arc<Member>, doubted: &Arc<Connection>) -> Search {
        Search {
            members: Arc::clone(&self.members),
            options: Arc::clone(&self.options),
            member: Arc::clone(member),
            doubted: Arc::clone(doubted),
        }
    }

    /// Returns the first member that can be reached.
    async fn reach(&self) -> Result<(Arc<Member>, Arc<Connection>), Unreached> {
        let pool = self.members.load_full();
        let began = Instant::now();
        let dial_timeout = self.options.connector.timeout;
        let is_overdue = |member: &Arc<Member>| member.lookups.unanswered(1, dial_timeout).is_some();
        let (mut ejected, healthy): (Vec<_>, Vec<_>) =
            pool.candidates().into_iter().partition(|candidate| candidate.ejected);
        let mut failed = Unreached::default();
        for candidate in healthy {
            let member = candidate.server;
            let head_start = if pool.servers().iter().any(is_overdue) { LOOKUP_HEAD_START } else { dial_timeout };
            let attempt = tokio::select! {
                biased;
                attempt = member.connect(&self.options, None, Duration::MAX) => Some(attempt),
                _ = member.lookups.until_unanswered(1, head_start) => None,
                () = sleep(dial_timeout.saturating_add(LOOKUP_ALLOWANCE)) => None,
            };
            let Some(attempt) = attempt else {
                // The attempt continues, and is awaited below together with those of the ejected members.
                ejected.push(candidate);
                continue;
            };
            match attempt {
                Ok(connection) => {
                    candidate.choose();
                    return Ok((Arc::clone(candidate.server), connection));
                }
                Err(error) => failed.add(&candidate.server.endpoint, error),
            }
            // The call has no time left for another slow lookup.
            if member.lookups.late(1).is_some() && !is_overdue(member) {
                return Err(failed);
            }
        }
        // No member is healthy: take one that is connected, or else the first that accepts a connection.
        let connected = ejected.iter().find_map(|candidate| Some((candidate, candidate.server.connection()?)));
        if let Some((candidate, connection)) = connected {
            candidate.choose();
            return Ok((Arc::clone(candidate.server), connection));
        }
        let patience = self.lookup_patience.saturating_sub(began.elapsed());
        let mut attempts: FuturesUnordered<_> = ejected
            .iter()
            .map(|candidate| async move { (candidate, candidate.server.connect(&self.options, None, patience).await) })
            .collect();
        while let Some((candidate, attempt)) = attempts.next().await {
            match attempt {
                Ok(connection) => {
                    candidate.choose();
                    return Ok((Arc::clone(candidate.server), connection));
                }
                Err(error) => failed.add(&candidate.server.endpoint, error),
            }
        }
        Err(failed)
    }

    /// Checks a reply's gRPC status, and fails over if the member cannot serve calls. Only error replies have a status
    /// in their headers.
    ///
    /// # Errors
    /// Fails if the reply came from a gateway instead of etcd. The gateway may still have forwarded the call.
    fn read_status(
        &self,
        member: &Arc<Member>,
        connection: &Arc<Connection>,
        response: &Response<Body>,
    ) -> Result<(), tower::BoxError> {
        let status = Status::from_header_map(response.headers());
        if let Some(reply) = foreign::describe(response, status.as_ref()) {
            self.leave(member, connection);
            let message =
                format!("{} replied with {reply}, which is not from etcd: check the gateway there", member.endpoint);
            return Err(Status::unavailable(message).into());
        }
        // In etcd 3.6, a learner rejects calls with `FailedPrecondition` rather than `Unavailable`.
        if status.is_some_and(|status| {
            status.code() == Code::Unavailable || messages::text(status.message()) == messages::LEARNER
        }) {
            self.leave(member, connection);
        }
        Ok(())
    }

    /// Ejects a member that rejected a call, and makes the next member current. Ejection alone is not enough, because
    /// it is brief and later calls would return to the same member. If there is no other endpoint, starts a search for
    /// another member behind this one.
    fn leave(&self, member: &Arc<Member>, connection: &Arc<Connection>) {
        member.health.failed();
        let pool = self.members.load();
        if pool.current().is_some_and(|current| Arc::ptr_eq(current, member))
            && let Some(next) = pool.candidates().iter().find(|candidate| !Arc::ptr_eq(candidate.server, member))
        {
            next.choose();
        }
        let search = self.search(member, connection);
        if search.is_current() {
            self.failover.start(search);
        }
    }
}
