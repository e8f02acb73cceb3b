//! Fails over from an unhealthy member to a healthy one, even if both are behind the same endpoint.
//!
//! A host name can have several addresses, and a load balancer can send each connection to a different member. When a call is
//! rejected or *late* (see [`Patience`]), its connection becomes suspect and a *search* starts. The search sends
//! the same probe read on the suspect connection and on others (the *trials*). The first connection to serve the read gets
//! all later calls. A search never closes a connection or cancels a call, so nothing is lost if the member was only slow.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future;
use futures_util::stream::{FuturesUnordered, StreamExt};
use http::{Request, Response};
use kvdb_net::{Pool, avoid};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::connection::http2::own_call;
use crate::connection::router::{Connection, Member, RANGE, Route, require_leader};
use crate::error::{foreign, messages};

/// How long the suspect connection has to answer the probe before the trials start.
const HEAD_START: Duration = Duration::from_millis(500);

/// The delay before each trial, in milliseconds. Several are needed because a load balancer may pick the unhealthy member again.
const TRIALS: [u64; 4] = [0, 250, 750, 1750];

/// The time limit for all trials of a search. If it passes, a later call starts a new search.
const SEARCH: Duration = Duration::from_secs(4);

/// The delay before probing the suspect connection again after a failed probe.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// How long a single-key read waits before it is hedged, even if no search has found a better member.
const SECOND_SEND: Duration = Duration::from_secs(3);

/// A gRPC message with a `RangeRequest` that counts the key `health`, which `etcdctl endpoint health` reads too.
const COUNT_ONE_KEY: &[u8] = b"\0\0\0\0\x0a\x0a\x06health\x48\x01";

/// The bounds for [`Patience::limit`], in milliseconds.
const LEAST_PATIENCE: u64 = 500;
const MOST_PATIENCE: u64 = 5000;

/// Decides when a call is late: after twice the latency of the faster of the connection's last two replies. This way, a
/// consistently slow member does not trigger a search on every call, and one slow reply does not delay the next search.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    last_millis: AtomicU64,
    usual_millis: AtomicU64,
}

impl Patience {
    pub(crate) fn note_reply(&self, took: Duration) {
        let took = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.usual_millis.store(self.last_millis.swap(took, Relaxed).min(took), Relaxed);
    }

    pub(crate) fn limit(&self) -> Duration {
        Duration::from_millis(self.usual_millis.load(Relaxed).saturating_mul(2).clamp(LEAST_PATIENCE, MOST_PATIENCE))
    }

    pub(crate) fn is_least(&self) -> bool {
        self.limit() == Duration::from_millis(LEAST_PATIENCE)
    }
}

/// Runs a router's searches, one at a time.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    running: Mutex<Running>,
    /// Notified when a search has found a better connection.
    found: Arc<Notify>,
    /// Counts late calls. Each holds a clone until its reply starts to arrive.
    pub(crate) late: Arc<()>,
}

#[derive(Debug, Default)]
struct Running {
    suspect: Weak<Connection>,
    task: JoinSet<()>,
}

impl Failover {
    /// Starts a search unless one is running. A search that suspects the current connection replaces one that suspects another.
    pub(crate) fn start(&self, search: Search) {
        let mut running = self.running.lock();
        running.task.try_join_next();
        let suspect = Arc::downgrade(&search.suspect.connection);
        if running.task.is_empty() || (!running.suspect.ptr_eq(&suspect) && search.is_current()) {
            *running = Running { suspect, task: JoinSet::new() };
            running.task.spawn(search.run(Arc::clone(&self.found)));
        }
    }

    /// Runs an idempotent call, and sends it again if a search finds a better connection while the call is pending.
    pub(crate) async fn repeat<F: Future>(&self, call: impl Fn() -> F) -> F::Output {
        self.race(call, || self.found.notified()).await
    }

    /// Like [`Failover::repeat`], but also hedges after [`SECOND_SEND`], because a search cannot detect an unhealthy
    /// member behind a gateway that balances individual calls. Use it for gets, alone or in a transaction.
    pub(crate) async fn read<F: Future>(&self, call: impl Fn() -> F) -> F::Output {
        self.race(|| self.repeat(&call), || sleep(SECOND_SEND)).await
    }

    /// Runs `call`, sends a second copy when `due` resolves, and returns the first result. The copy is sent only while
    /// some call is late, because a second download would slow down a large reply that is already arriving.
    async fn race<F: Future, D: Future>(&self, call: impl Fn() -> F, due: impl Fn() -> D) -> F::Output {
        let second = async {
            due().await;
            while Arc::strong_count(&self.late) == 1 {
                due().await;
            }
            // Boxed, because it is large and seldom needed.
            Box::pin(call()).await
        };
        tokio::select! {
            biased;
            result = call() => result,
            result = second => result,
        }
    }
}

/// A search for a healthy connection to replace a suspect one.
pub(crate) struct Search {
    pub(crate) members: Arc<ArcSwap<Pool<Member>>>,
    pub(crate) suspect: Route,
}

impl Search {
    async fn run(self, found: Arc<Notify>) {
        let mut first = pin!(serves(&self.suspect.member, &self.suspect.connection));
        let early = timeout(HEAD_START, &mut first).await;
        if early == Ok(true) {
            return;
        }
        let recovers = async {
            let mut has_served = early.is_err() && first.await;
            while !has_served {
                sleep(ASK_AGAIN).await;
                has_served = serves(&self.suspect.member, &self.suspect.connection).await;
            }
        };
        avoid(self.suspect.connection.address);
        let trials: FuturesUnordered<_> =
            TRIALS.into_iter().enumerate().map(|(number, delay)| self.trial(number, delay)).collect();
        let mut successes = trials.filter_map(future::ready);
        let time_limit = async {
            sleep(SEARCH).await;
            // If no endpoint has been resolved yet, a new search would only restart the lookups.
            let is_unresolved = |member: &Arc<Member>| member.lookups.unanswered(1, Duration::ZERO).is_some();
            while self.members.load().servers().iter().all(is_unresolved) {
                sleep(SEARCH).await;
            }
        };
        tokio::select! {
            biased;
            () = recovers => {}
            success = successes.next() => if success.is_some() {
                tracing::debug!(address = %self.suspect.connection.address, "a member of etcd does not serve; calls go elsewhere");
                found.notify_waiters();
            },
            () = time_limit => {}
        }
    }

    /// Probes one connection, and routes later calls to it if the probe succeeds. Trials cycle through the endpoints,
    /// with the suspect one last.
    async fn trial(&self, number: usize, delay: u64) -> Option<()> {
        sleep(Duration::from_millis(delay)).await;
        let pool = self.members.load_full();
        // Avoid `Pool::candidates` here, because it would eject a suspect member.
        let index = pool.servers().iter().position(|member| Arc::ptr_eq(member, &self.suspect.member));
        let member = pool.servers().iter().cycle().nth(index.unwrap_or_default() + 1 + number)?;
        let connection = match member.connection().filter(|open| !Arc::ptr_eq(open, &self.suspect.connection)) {
            Some(open) => open,
            None => member.open().await.ok()?,
        };
        if !serves(member, &connection).await {
            avoid(connection.address);
            return None;
        }
        if self.is_current() {
            member.adopt(connection);
            pool.candidates().iter().find(|candidate| Arc::ptr_eq(candidate.server, member))?.choose();
        }
        Some(())
    }

    /// Returns whether new calls still go to the suspect connection.
    pub(crate) fn is_current(&self) -> bool {
        let current = self.members.load().current().and_then(|member| member.connection());
        current.is_some_and(|current| Arc::ptr_eq(&current, &self.suspect.connection))
    }
}

async fn serves(member: &Member, connection: &Connection) -> bool {
    let Some(request) = probe() else { return false };
    member.ask(connection.sender.clone(), request).await.as_ref().is_some_and(has_served)
}

/// Builds a read that needs a quorum, and carries no token.
pub(crate) fn probe() -> Option<Request<Body>> {
    let mut request = own_call(RANGE, COUNT_ONE_KEY)?;
    require_leader(&mut request);
    Some(request)
}

/// Returns whether the reply to a [`probe`] shows a healthy member. etcd waits for the quorum before it checks the user, so an
/// authentication or permission error proves that too.
pub(crate) fn has_served(response: &Response<Body>) -> bool {
    let status = Status::from_header_map(response.headers());
    foreign::describe(response, status.as_ref()).is_none()
        && status
            .is_none_or(|status| status.code() == Code::PermissionDenied || messages::needs_token(status.message()))
}
