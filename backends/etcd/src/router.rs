//! Chooses the member that a call is sent to.
//!
//! All calls go to one member as long as it works. If it cannot be reached, closes the connection, has no leader or
//! does not reply for too long, it is ejected for a while, and calls go to another one. A call that was certainly not
//! sent goes to the next member at once, so that no call fails because of a dead member while another one is alive.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use arc_swap::{ArcSwap, ArcSwapOption};
use etcd_client::Channel;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use http::uri::{Authority, Scheme};
use http::{HeaderValue, Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use hyper::client::conn::http2::SendRequest;
use kvdb_net::{ConnectError, Endpoint, Health, Pool, Server, State, locked};
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::{BoxCloneSyncService, service_fn};

use crate::connection::{ConnectionOptions, Lost, Unreached, connect, is_unprocessed};
use crate::error::{foreign, messages};
use crate::silence;

/// The path of the call that opens a watch. Without the header `hasleader`, a member without a leader would keep the
/// watch open but send nothing.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The path of the call that renews a lease.
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// How many calls on a connection may wait for their replies. Further ones wait here, where they need no memory of the
/// server and keep-alives pass them.
const IN_FLIGHT: usize = 256;

/// How often one call may be sent again because its connection ended before sending it.
const RESENDS: usize = 8;

/// How many watches can be open on a connection before the next one opens another connection. Servers and proxies limit the
/// calls that are open at the same time on a connection, often to 100 (RFC 9113, 6.5.2). A watch is a call that stays open. If
/// watches alone reached the limit, every other call would wait for the end of one.
const WATCHES: usize = 64;

/// An open connection. Each call uses a clone of the sender.
#[derive(Debug)]
struct Connection {
    sender: SendRequest<Body>,
    /// Each open watch has a clone.
    watches: Arc<()>,
    /// Each call has a clone until its reply begins.
    calls: Arc<()>,
    /// Has [`IN_FLIGHT`] permits.
    budget: Semaphore,
}

impl Connection {
    fn is_full(&self) -> bool {
        Arc::strong_count(&self.watches) > WATCHES
    }
}

/// An attempt to connect, which many callers can wait for.
type Attempt = Shared<BoxFuture<'static, Result<Arc<Connection>, Arc<ConnectError>>>>;

/// One endpoint with its connection.
#[derive(Debug)]
struct Member {
    endpoint: Endpoint,
    scheme: Option<Scheme>,
    authority: Option<Authority>,
    connection: ArcSwapOption<Connection>,
    attempt: Mutex<Option<Attempt>>,
    health: Health,
}

impl Server for Member {
    /// A suspect member also loses its connection: it must accept a new one before it is used again. Calls that are
    /// open on the old connection may still get a reply.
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
    fn new(endpoint: Endpoint) -> Arc<Self> {
        let uri = endpoint.to_string().parse::<Uri>().unwrap_or_default().into_parts();
        Arc::new(Self {
            endpoint,
            scheme: uri.scheme,
            authority: uri.authority,
            connection: ArcSwapOption::empty(),
            attempt: Mutex::default(),
            health: Health::default(),
        })
    }

    fn connection(&self) -> Option<Arc<Connection>> {
        self.connection.load_full().filter(|connection| !connection.sender.is_closed())
    }

    /// Connects, or waits for the attempt that has begun.
    ///
    /// # Cancel safety
    /// The attempt continues for other callers until its time limit.
    async fn connect(
        self: &Arc<Self>,
        options: &Arc<ConnectionOptions>,
        full: Option<&Arc<Connection>>,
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
        attempt.await
    }

    fn attempt(self: &Arc<Self>, options: &Arc<ConnectionOptions>) -> Attempt {
        let (member, options) = (Arc::clone(self), Arc::clone(options));
        let attempt = tokio::spawn(async move {
            let (calls, received) = (Arc::default(), Arc::default());
            match connect(&member.endpoint, &options, Arc::downgrade(&calls), Arc::clone(&received)).await {
                Ok((sender, driver)) => {
                    let budget = Semaphore::new(IN_FLIGHT);
                    let connection = Arc::new(Connection { sender, watches: Arc::default(), calls, budget });
                    member.connection.store(Some(Arc::clone(&connection)));
                    let dead = until_dead(Arc::downgrade(&member), Arc::downgrade(&connection), received, options);
                    tokio::spawn(drive(driver, dead, Arc::downgrade(&member)));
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

    /// Adds scheme and host, which HTTP/2 requests name.
    fn address(&self, request: &mut Request<Body>) {
        let mut parts = std::mem::take(request.uri_mut()).into_parts();
        (parts.scheme, parts.authority) = (self.scheme.clone(), self.authority.clone());
        // A request of gRPC has a path, so all three parts are there.
        *request.uri_mut() = Uri::from_parts(parts).unwrap_or_default();
    }

    /// Sends one request. If it was certainly not sent, the error contains it.
    ///
    /// # Cancel safety
    /// The stream is reset. It is unknown whether the member processes the request.
    async fn send(
        &self,
        connection: &Connection,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        self.address(&mut request);
        let _permit = match request.uri().path() {
            KEEP_ALIVE => None,
            _ => connection.budget.acquire().await.ok(),
        };
        self.health.asked();
        let _call = Arc::clone(&connection.calls);
        let response = connection.sender.clone().try_send_request(request).await;
        if response.is_ok() {
            self.health.replied();
        }
        response
    }
}

/// Waits until the packets of a connection vanish although its member accepts new connections.
async fn until_dead(
    member: Weak<Member>,
    connection: Weak<Connection>,
    received: Arc<AtomicBool>,
    options: Arc<ConnectionOptions>,
) {
    let has_calls = || connection.upgrade().is_some_and(|connection| Arc::strong_count(&connection.calls) > 1);
    let check = || async {
        let mut request = silence::health_check()?;
        member.upgrade()?.address(&mut request);
        let mut sender = connection.upgrade()?.sender.clone();
        sender.send_request(request).await.ok()
    };
    let connects = || async {
        let Some(member) = member.upgrade() else { return false };
        connect(&member.endpoint, &options, Weak::new(), Arc::default()).await.is_ok()
    };
    silence::until_dead(&received, options.keep_alive_timeout, has_calls, check, connects).await;
    tracing::debug!("a connection to etcd does not reply, but a new one does; it is closed");
}

/// Drives a connection until it ends or is `dead`. Its member is then ejected for a while.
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
}

impl Router {
    /// Connects to no member before the first call, which goes to any of them.
    pub(crate) fn new(endpoints: Vec<Endpoint>, options: Arc<ConnectionOptions>) -> Self {
        let members: Vec<_> = endpoints.into_iter().map(Member::new).collect();
        let first = rand::random_range(0..members.len().max(1));
        Self { members: Arc::new(ArcSwap::from_pointee(Pool::new(members, first))), options }
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.load().servers().iter().map(|member| member.endpoint.to_string()).collect()
    }

    /// Sends later calls to these endpoints. Open calls continue on their member.
    pub(crate) fn set_endpoints(&self, endpoints: &[Endpoint]) {
        self.members.rcu(|pool| {
            let known =
                |endpoint: &Endpoint| pool.servers().iter().find(|member| member.endpoint == *endpoint).cloned();
            let members: Vec<_> = endpoints
                .iter()
                .map(|endpoint| known(endpoint).unwrap_or_else(|| Member::new(endpoint.clone())))
                .collect();
            let kept =
                members.iter().position(|member| pool.current().is_some_and(|present| Arc::ptr_eq(present, member)));
            let current = kept.unwrap_or_else(|| rand::random_range(0..members.len().max(1)));
            Arc::new(Pool::new(members, current))
        });
    }

    /// Returns the router as the channel through which etcd's client sends its calls.
    pub(crate) fn channel(&self) -> Channel {
        let router = self.clone();
        Channel::Custom(BoxCloneSyncService::new(service_fn(move |request| {
            let router = router.clone();
            async move { router.route(request).await }
        })))
    }

    pub(crate) async fn route(&self, mut request: Request<Body>) -> Result<Response<Body>, tower::BoxError> {
        let is_watch = request.uri().path() == WATCH;
        if is_watch {
            request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
        }
        let mut resends = 0;
        loop {
            let (member, connection) = match self.current() {
                Some(found) => found,
                // Boxed, because it is large and seldom needed, and the future of every call is allocated and moved.
                None => Box::pin(self.reach()).await?,
            };
            // Other calls stay on this connection until the next one is open, and the watch does if none can be opened.
            if is_watch
                && connection.is_full()
                && Box::pin(member.connect(&self.options, Some(&connection))).await.is_ok()
            {
                continue;
            }
            let watch = is_watch.then(|| Arc::clone(&connection.watches));
            let mut error = match member.send(&connection, request).await {
                Ok(response) => {
                    self.read_status(&member, &response)?;
                    // The body owns this function, so the watch counts for its connection until the body is dropped.
                    let holding_watch = move |error: hyper::Error| {
                        let _watch = &watch;
                        error
                    };
                    return Ok(response.map(|body| Body::new(body.map_err(holding_watch))));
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
        Some((Arc::clone(member), member.connection()?))
    }

    /// Returns the first member that can be reached.
    async fn reach(&self) -> Result<(Arc<Member>, Arc<Connection>), Unreached> {
        let pool = self.members.load_full();
        let (ejected, healthy): (Vec<_>, Vec<_>) =
            pool.candidates().into_iter().partition(|candidate| candidate.ejected);
        let mut failed = Unreached::default();
        for candidate in &healthy {
            match candidate.server.connect(&self.options, None).await {
                Ok(connection) => {
                    candidate.choose();
                    return Ok((Arc::clone(candidate.server), connection));
                }
                Err(error) => failed.add(&candidate.server.endpoint, error),
            }
        }
        // No member is healthy: take one that is connected, or else the first that accepts a connection.
        let connected = ejected.iter().find_map(|candidate| Some((candidate, candidate.server.connection()?)));
        if let Some((candidate, connection)) = connected {
            candidate.choose();
            return Ok((Arc::clone(candidate.server), connection));
        }
        let mut attempts: FuturesUnordered<_> = ejected
            .iter()
            .map(|candidate| async move { (candidate, candidate.server.connect(&self.options, None).await) })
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

    /// Reads the status of a reply, and leaves a member that cannot serve. Only errors have it in their headers.
    ///
    /// # Errors
    /// If the reply is not etcd's. The gateway that sent it may have passed the call on.
    fn read_status(&self, member: &Arc<Member>, response: &Response<Incoming>) -> Result<(), tower::BoxError> {
        let status = Status::from_header_map(response.headers());
        if let Some(reply) = foreign::describe(response, status.as_ref()) {
            self.leave(member);
            let message =
                format!("{} replied with {reply}, which is not from etcd: check the gateway there", member.endpoint);
            return Err(Status::unavailable(message).into());
        }
        // A learner of etcd 3.6 refuses with `FailedPrecondition`.
        if status.is_some_and(|status| {
            status.code() == Code::Unavailable || messages::text(status.message()) == messages::LEARNER
        }) {
            self.leave(member);
        }
        Ok(())
    }

    /// Ejects a member that has refused a call, and makes the next member the current one. The ejection alone is not enough:
    /// it is short, and a call that comes after it would go to the same member again.
    fn leave(&self, member: &Arc<Member>) {
        member.health.failed();
        let pool = self.members.load();
        if pool.current().is_some_and(|current| Arc::ptr_eq(current, member))
            && let Some(next) = pool.candidates().iter().find(|candidate| !Arc::ptr_eq(candidate.server, member))
        {
            next.choose();
        }
    }
}
