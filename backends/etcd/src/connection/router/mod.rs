//! Chooses the member that a call is sent to.
//!
//! All calls go to one member as long as it is healthy. If it is unreachable, closes the connection, has no leader or
//! stops replying, it is temporarily ejected and another member takes over. A call that was definitely not sent moves
//! to the next member immediately, so it does not fail on a dead member while another is alive. If several members
//! share one endpoint, [`Failover`] finds a healthy one.

mod connection;
mod identity;
mod member;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use etcd_client::Channel;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt};
use http::{HeaderValue, Request, Response};
use kvdb_net::{
    Candidate, ConnectError, Disagreement, Endpoint, Failure, OneStore, Pool, Question, Server, ServerHealth,
};
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::util::{BoxCloneSyncService, service_fn};

pub(crate) use self::connection::Connection;
use self::identity::{ClusterId, cluster_of};
pub(crate) use self::member::Member;
use crate::connection::failover::{Failover, Search};
use crate::connection::http2::ConnectionOptions;
use crate::error::transport::{FailedDial, lost, unreached, unsent};
use crate::error::{foreign, messages};

/// The path of the call that opens a watch.
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// The path of the call that reads keys.
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";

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

/// How many times a call is resent if its connection closes before sending it.
const RESENDS: usize = 8;

/// How long a member's lookup may delay the next member, once another lookup has taken longer than `dial_timeout`.
const LOOKUP_HEAD_START: Duration = Duration::from_millis(250);

/// How long a lookup may extend the wait for a dead member beyond `dial_timeout`, before the next member is tried.
const LOOKUP_ALLOWANCE: Duration = Duration::from_millis(50);

/// Asks the member to reject the call, without processing it, if it has no leader.
pub(crate) fn require_leader(request: &mut Request<Body>) {
    request.headers_mut().insert("hasleader", HeaderValue::from_static("true"));
}

/// Sends calls to the members of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Router {
    members: Arc<ArcSwap<Pool<Member>>>,
    options: Arc<ConnectionOptions>,
    /// Retries calls that are stuck on an unhealthy member.
    pub(crate) failover: Arc<Failover>,
    one_store: Arc<OneStore<ClusterId>>,
    /// How long a call waits for lookups before it fails. Its retry then also dials the members that have failed.
    lookup_patience: Duration,
}

/// A member, and the connection on which a call is sent to it.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) member: Arc<Member>,
    pub(crate) connection: Arc<Connection>,
}

impl Route {
    /// Makes `candidate` the current member.
    fn choose(candidate: &Candidate<'_, Member>, connection: Arc<Connection>) -> Self {
        candidate.choose();
        Self { member: Arc::clone(candidate.server), connection }
    }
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
            one_store: Arc::default(),
        }
    }

    /// Makes calls wait until their lookups end, because a retry would use a new router and start them again.
    pub(crate) fn for_one_call(self) -> Self {
        Self { lookup_patience: Duration::MAX, ..self }
    }

    /// Returns the endpoints that calls go to, with scheme and port.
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
        self.one_store.reset();
    }

    /// Fails if the endpoints belong to different clusters. Call this before bypassing [`Self::route`], which checks its own calls.
    pub(crate) async fn check_endpoints(&self) -> Result<(), Disagreement> {
        self.check_move(self.current().as_ref()).await
    }

    async fn check_move(&self, chosen: Option<&Route>) -> Result<(), Disagreement> {
        if self.members.load().servers().len() < 2 {
            return Ok(());
        }
        let members = Arc::clone(&self.members);
        let number = chosen.map_or(0, |chosen| chosen.connection.number);
        let chosen = chosen.map(|chosen| Arc::clone(&chosen.member));
        let ask = move || {
            let question = |member: &Arc<Member>| Question {
                endpoint: member.endpoint.to_string(),
                is_chosen: chosen.as_ref().is_some_and(|chosen| Arc::ptr_eq(chosen, member)),
                answer: cluster_of(Arc::clone(member)).boxed(),
            };
            members.load().servers().iter().map(question).collect()
        };
        self.one_store.check(number, ask).await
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
            let route = match self.current() {
                Some(route) => route,
                // Boxed, because it is large and seldom needed, and the future of every call is allocated and moved.
                None => Box::pin(self.reach()).await?,
            };
            let Route { member, connection } = &route;
            // This connection is full, so open another one. Other calls keep using this one in the meantime. If
            // connecting fails, the watch uses this one too.
            if is_watch
                && connection.is_full()
                && Box::pin(member.connect(Some(connection), self.options.connector.timeout)).await.is_ok()
            {
                continue;
            }
            self.check_move(Some(&route)).await?;
            let on_late = || {
                self.failover.start(self.search(&route));
                Arc::clone(&self.failover.late)
            };
            let mut error = match member.send(connection, request, on_late).await {
                Ok(response) => {
                    self.read_status(&route, &response)?;
                    return Ok(response);
                }
                Err(error) => error,
            };
            request = match error.take_message() {
                Some(request) if resends < RESENDS => request,
                Some(_) => return Err(unsent(&member.endpoint, error.into_error()).into()),
                None => return Err(lost(&member.endpoint, error.into_error()).into()),
            };
            resends += 1;
        }
    }

    /// Returns the current member if it is connected and works.
    fn current(&self) -> Option<Route> {
        let pool = self.members.load();
        let member = pool.current()?;
        if pool.servers().len() > 1 && member.is_ejected() {
            return None;
        }
        let route = Route { connection: member.connection()?, member: Arc::clone(member) };
        // Start the search here, because calls with a short timeout are cancelled before they count as late.
        if pool.servers().len() == 1
            && route.connection.patience.is_least()
            && member.health.state() == ServerHealth::Suspect
        {
            self.failover.start(self.search(&route));
        }
        Some(route)
    }

    fn search(&self, suspect: &Route) -> Search {
        Search { members: Arc::clone(&self.members), suspect: suspect.clone() }
    }

    /// Returns the first member that can be reached.
    async fn reach(&self) -> Result<Route, Failure> {
        let pool = self.members.load_full();
        let began = Instant::now();
        let dial_timeout = self.options.connector.timeout;
        let is_overdue = |member: &Arc<Member>| member.lookups.unanswered(1, dial_timeout).is_some();
        let (mut ejected, healthy): (Vec<_>, Vec<_>) =
            pool.candidates().into_iter().partition(|candidate| candidate.ejected);
        let mut failed = Vec::new();
        for candidate in healthy {
            let member = candidate.server;
            let head_start = if pool.servers().iter().any(is_overdue) { LOOKUP_HEAD_START } else { dial_timeout };
            let attempt = tokio::select! {
                biased;
                attempt = member.connect(None, Duration::MAX) => Some(attempt),
                _ = member.lookups.until_unanswered(1, head_start) => None,
                () = sleep(dial_timeout.saturating_add(LOOKUP_ALLOWANCE)) => None,
            };
            let Some(attempt) = attempt else {
                // The attempt continues, and is awaited below together with those of the ejected members.
                ejected.push(candidate);
                continue;
            };
            match attempt {
                Ok(connection) => return Ok(Route::choose(&candidate, connection)),
                Err(error) => failed.push(FailedDial { endpoint: &candidate.server.endpoint, error }),
            }
            // The call has no time left for another slow lookup.
            if member.lookups.late(1).is_some() && !is_overdue(member) {
                return Err(unreached(&failed));
            }
        }
        // No member is healthy: take one that is connected, or else the first that accepts a connection.
        let connected = ejected.iter().find_map(|candidate| Some((candidate, candidate.server.connection()?)));
        if let Some((candidate, connection)) = connected {
            return Ok(Route::choose(candidate, connection));
        }
        let patience = self.lookup_patience.saturating_sub(began.elapsed());
        let mut attempts: FuturesUnordered<_> = ejected
            .iter()
            .map(|candidate| async move { (candidate, candidate.server.connect(None, patience).await) })
            .collect();
        while let Some((candidate, attempt)) = attempts.next().await {
            match attempt {
                Ok(connection) => return Ok(Route::choose(candidate, connection)),
                Err(error) => failed.push(FailedDial { endpoint: &candidate.server.endpoint, error }),
            }
        }
        Err(unreached(&failed))
    }

    /// Checks a reply's gRPC status, and fails over if the member cannot serve calls. Only error replies have a status
    /// in their headers.
    ///
    /// # Errors
    /// Fails if the reply came from a gateway instead of etcd. The gateway may still have forwarded the call.
    fn read_status(&self, route: &Route, response: &Response<Body>) -> Result<(), tower::BoxError> {
        let status = Status::from_header_map(response.headers());
        if let Some(reply) = foreign::describe(response, status.as_ref()) {
            self.leave(route);
            let endpoint = &route.member.endpoint;
            let message = format!("{endpoint} replied with {reply}, which is not from etcd: check the gateway there");
            return Err(Status::unavailable(message).into());
        }
        // In etcd 3.6, a learner rejects calls with `FailedPrecondition` rather than `Unavailable`.
        if status.is_some_and(|status| {
            status.code() == Code::Unavailable || messages::text(status.message()) == messages::LEARNER
        }) {
            self.leave(route);
        }
        Ok(())
    }

    /// Ejects a member that rejected a call, and makes the next member current. Ejection alone is not enough, because
    /// it is brief and later calls would return to the same member. If there is no other endpoint, starts a search for
    /// another member behind this one.
    fn leave(&self, route: &Route) {
        let member = &route.member;
        member.health.failed();
        let pool = self.members.load();
        if pool.current().is_some_and(|current| Arc::ptr_eq(current, member))
            && let Some(next) = pool.candidates().iter().find(|candidate| !Arc::ptr_eq(candidate.server, member))
        {
            next.choose();
        }
        let search = self.search(route);
        if search.is_current() {
            self.failover.start(search);
        }
    }
}
