//! A handle's connection pool.
//!
//! A connection is *silent* once its calls have waited for `SILENT` without any reply. It then gets no new calls, and its
//! pending reads are sent again on another connection.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Operation, Result};
use kvdb_net::{Attempts, Health, Lookups, Pool, Server, ServerHealth};
use parking_lot::Mutex;

use crate::call::{Call, ReplyRow, number};
use crate::config::address::Address;
use crate::config::{Create, PostgresConfig};
use crate::connection::connect::NEXT_HOST;
use crate::connection::link::{Link, SILENT, column};
use crate::connection::login::Login;
use crate::connection::primary::{self, Primaries, check_primary};
use crate::connection::session::{self, Sessions};
use crate::connection::signal::Signal;
use crate::connection::socket::{self, Route, within_dial};
use crate::connection::store::{Store, expire_leases};
use crate::error::{is_missing_database, unexpected, vanished};

/// Calls prefer other connections if a reply is missing for this long.
const SLOW: Duration = Duration::from_millis(250);
/// After this time without a reply, the connection is closed, and the calls on it fail.
const DEAD: Duration = Duration::from_secs(15);
/// Connections beyond the first are closed after being idle for this long.
const IDLE: Duration = Duration::from_mins(1);
/// The pause after a failed attempt to open another connection.
const PAUSE: Duration = Duration::from_secs(10);

/// The connections to the primary. They are opened on demand: sequential calls share one, and concurrent calls open more.
#[derive(derive_more::Debug)]
#[debug("{:?}", self.endpoints())]
pub(crate) struct Client {
    pub(crate) config: PostgresConfig,
    pub(crate) store: Store,
    pub(crate) login: Login,
    pub(crate) hosts: Pool<Host>,
    pub(crate) primaries: Primaries,
    links: Mutex<Vec<Arc<Link>>>,
    /// Attempts to open a connection.
    attempts: Attempts,
    pub(crate) lookups: Lookups,
    pub(crate) signal: Arc<Signal>,
    /// Whether another client had watches at the last write.
    pub(crate) watched: AtomicBool,
    pub(crate) gate: Gate,
    /// Starts the handle's background tasks. It runs once, when the first connection is open.
    start_tasks: fn(&Arc<Self>),
    /// Whether the background tasks were started.
    pub(crate) maintained: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) address: Address,
    pub(crate) health: Health,
    sessions: Sessions,
}

impl Server for Host {
    fn is_ejected(&self) -> bool {
        self.health.state() != ServerHealth::Healthy
    }
}

impl Client {
    /// Checks the options. Connects with the first call.
    pub(crate) fn new(endpoints: &[String], config: &PostgresConfig, start_tasks: fn(&Arc<Self>)) -> Result<Self> {
        config.check()?;
        let servers = Address::all(endpoints, &config.lists())?;
        let signal = Arc::default();
        let login = Login::new(&servers, config, &signal)?;
        let hosts = servers
            .into_iter()
            .map(|address| Arc::new(Host { address, health: Health::default(), sessions: Sessions::default() }));
        Ok(Self {
            login,
            hosts: Pool::new(hosts.collect(), 0),
            primaries: Primaries::new(config.dial_timeout),
            links: Mutex::default(),
            attempts: Attempts::default(),
            lookups: Lookups::new(config.dial_timeout),
            signal,
            watched: AtomicBool::new(false),
            gate: Gate::default(),
            start_tasks,
            maintained: AtomicBool::new(false),
            config: config.clone(),
            store: Store::new(config),
        })
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.hosts.servers().iter().map(|host| host.address.to_string()).collect()
    }

    /// Returns whether the store has yet to be created, which is only possible with `create=on-write`.
    pub(crate) async fn is_missing(self: &Arc<Self>) -> Result<bool> {
        if self.config.create != Create::OnWrite || self.store.level() > 0 {
            return Ok(false);
        }
        let link = self.link().await?;
        if self.store.level() == 0 {
            let client = Arc::clone(self);
            let found = in_task(async move { link.promptly(client.store.inspect(&link)).await }).await?;
            self.store.record(&found);
        }
        Ok(self.store.level() == 0)
    }

    /// Makes a read-only or idempotent call.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a call that has been sent.
    pub(crate) async fn ask(self: &Arc<Self>, call: Call) -> Result<Vec<ReplyRow>> {
        if self.is_missing().await? {
            return call.on_empty_store().ok_or_else(unexpected);
        }
        if call.waits_like_a_write() {
            return ask_on(self.link_for_writes().await?, call).await;
        }
        self.ask_until_replied(self.link().await?, &call).await
    }

    /// Sends a call on `first`, and again on another connection whenever the last one falls silent. `first` may only be slow,
    /// so its reply still counts.
    async fn ask_until_replied(self: &Arc<Self>, first: Arc<Link>, call: &Call) -> Result<Vec<ReplyRow>> {
        let again = async {
            self.loses(&first).await;
            loop {
                if let Ok(link) = self.link().await {
                    let reply = tokio::select! {
                        reply = self.read_on(&link, call) => reply,
                        () = self.loses(&link) => continue,
                    };
                    if !reply.as_ref().is_err_and(Error::is_transient) {
                        return reply;
                    }
                }
                tokio::time::sleep(NEXT_HOST).await;
            }
        };
        tokio::select! {
            biased;
            reply = self.read_on(&first, call) => reply,
            reply = again => reply,
        }
    }

    /// Sends a call on `link`. `changes` takes a write's first steps if it is called with a revision that the store hasn't
    /// reached, which would damage a subscriber's copy. In that case, a passive handle gets only the horizon.
    async fn read_on(&self, link: &Arc<Link>, call: &Call) -> Result<Vec<ReplyRow>> {
        if let Some(after) = call.after.filter(|_| self.store.subscription.is_passive()) {
            let rows = ask_on(Arc::clone(link), Call::new("read_horizon")).await?;
            if number(rows.first().ok_or_else(unexpected)?.horizon()?.newest) < after {
                return Ok(rows);
            }
        }
        ask_on(Arc::clone(link), call.clone()).await
    }

    /// Waits until `link` falls silent, then stops using every connection that has had no reply for as long. The network may
    /// have dropped those too, and detecting that would take another `SILENT` for each.
    pub(crate) async fn loses(&self, link: &Link) {
        link.falls_silent().await;
        self.leave_links(|other| other.since_reply() >= SILENT);
    }

    /// Sends no more calls on the connections that satisfy `is_stale`.
    pub(crate) fn leave_links(&self, is_stale: impl Fn(&Link) -> bool) {
        self.links.lock().iter().filter(|link| is_stale(link)).for_each(|link| link.leave());
    }

    /// Makes an idempotent call. If it is queued behind a slow call, it is also sent on another connection.
    pub(crate) async fn ask_hedged(self: &Arc<Self>, call: Call) -> Result<Vec<ReplyRow>> {
        if self.is_missing().await? {
            return self.ask(call).await;
        }
        let first = self.link().await?;
        let again = async {
            loop {
                tokio::time::sleep(SLOW).await;
                let other = self.choose(|link| !link.takes_writes.load(Relaxed));
                match other.filter(|other| !Arc::ptr_eq(other, &first)) {
                    Some(other) => return ask_on(other, call.clone()).await,
                    None => self.grow(),
                }
            }
        };
        tokio::select! {
            reply = self.ask_until_replied(Arc::clone(&first), &call) => reply,
            Ok(reply) = again => Ok(reply),
        }
    }

    /// Returns the connection with the fewest calls on it.
    pub(crate) async fn link(self: &Arc<Self>) -> Result<Arc<Link>> {
        self.gate.check()?;
        if let Some(best) = self.choose(|_| true) {
            return Ok(best);
        }
        // Another call may open a connection first.
        let opened = || self.links.lock().iter().find(|link| link.takes_calls()).cloned();
        // Boxed, because it is large and seldom needed.
        let opening = Box::pin(self.lookups.unless_late(self.attempts.make(opened, Arc::clone(self).add())));
        opening.await.map_err(|error| match error.kind() {
            // The role lacks permission for the whole store, not for one key.
            ErrorKind::PermissionDenied => error.with_operation(Operation::Connect),
            _ => error,
        })
    }

    /// Returns a connection for a call that can block on other writers or a replica. If `connections` allows, one connection
    /// is kept free of such calls, so that reads and keep-alives continue. No further connection takes writes while earlier
    /// writes are stalled.
    pub(crate) async fn link_for_writes(self: &Arc<Self>) -> Result<Arc<Link>> {
        let writes = |link: &Link| link.takes_writes.load(Relaxed);
        let has_room = |links: &[Arc<Link>]| {
            let writers = || links.iter().filter(|link| writes(link));
            writers().count() + 1 < self.config.connections || !writers().any(|link| link.takes_calls())
        };
        loop {
            self.gate.check()?;
            if let Some(best) = self.choose(writes)
                && (best.waiting() == 0 || !has_room(&self.links.lock()))
            {
                return Ok(best);
            }
            let link = self.link().await?;
            if writes(&link) {
                return Ok(link);
            }
            let checked = Arc::clone(&link);
            in_task(async move { checked.promptly(session::check_progress(&checked)).await }).await?;
            let links = self.links.lock();
            if has_room(&links) {
                link.takes_writes.store(true, Relaxed);
                return Ok(link);
            }
        }
    }

    /// Returns the least busy open connection that satisfies `fits`.
    fn choose(self: &Arc<Self>, fits: impl Fn(&Link) -> bool) -> Option<Arc<Link>> {
        let best = {
            let mut links = self.links.lock();
            links.retain(|link| !link.is_closed());
            let usable = links.iter().filter(|link| link.takes_calls() && fits(link));
            usable.min_by_key(|link| (link.silence() >= SLOW, link.waiting())).cloned()?
        };
        if best.waiting() > 0 && !self.links.lock().iter().any(|link| link.takes_calls() && link.waiting() == 0) {
            self.grow();
        }
        Some(best)
    }

    /// Opens a connection in the background, if `connections` allows another.
    fn grow(self: &Arc<Self>) {
        if self.links.lock().len() < self.config.connections {
            self.attempts.begin(PAUSE, Arc::clone(self).add());
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.links.lock().iter().any(|link| link.takes_calls())
    }

    /// Returns whether the handle has no connection through a pooler.
    pub(crate) fn is_direct(&self) -> bool {
        self.links.lock().iter().all(|link| link.is_direct)
    }

    /// Opens a connection to the primary.
    async fn add(self: Arc<Self>) -> Result<Arc<Link>> {
        let link = Arc::new(self.connect_with(&self.lookups, |host| self.connect_to(host)).await?);
        if !self.maintained.load(Relaxed) && self.store.level() > 0 && !self.store.subscription.is_passive() {
            // While writes wait, the connection still serves reads.
            if link.promptly(async { Ok(session::check_progress(&link).await.is_ok()) }).await? {
                link.takes_writes.store(true, Relaxed);
                // Keys whose leases expired while no client was connected are deleted before the first read.
                within_dial(self.config.dial_timeout, expire_leases(&link)).await?;
            }
        }
        {
            let mut links = self.links.lock();
            // `close` closes the gate before it drains `links`, so checking under the lock cannot leak a connection.
            self.gate.check()?;
            links.push(Arc::clone(&link));
        }
        if !self.maintained.swap(true, Relaxed) {
            (self.start_tasks)(&self);
        }
        Ok(link)
    }

    /// Opens a connection to the first IP address of a host that leads to the primary.
    async fn connect_to(self: &Arc<Self>, host: &Host) -> Result<Link> {
        let tried = Mutex::new(Vec::new());
        let begin = |route: Route| {
            tried.lock().push(route.peer());
            self.begin_session(host, route)
        };
        let link = socket::reach(&host.address, &self.lookups, self.config.dial_timeout, begin).await?;
        // If an address was tried before the one that succeeded, its server may have been replaced, so stop using its
        // connections. Keep the connections to other addresses, which may all lead to one server and resolve in a changing
        // order.
        for peer in tried.lock().iter().take_while(|peer| **peer != link.peer) {
            self.leave_links(|old| old.peer == *peer);
        }
        Ok(link)
    }

    async fn begin_session(self: &Arc<Self>, host: &Host, route: Route) -> Result<Link> {
        let mut link = self.log_in_to_primary(host, route).await?;
        session::configure(&mut link).await?;
        let used: Vec<i32> =
            self.links.lock().iter().filter(|link| link.takes_calls()).filter_map(|link| link.process).collect();
        host.sessions.admit(&link, &used, self.config.connections).await?;
        self.store.open(&link).await?;
        Ok(link)
    }

    /// Logs in, and fails if another of the handle's servers has replaced this one or contradicts it.
    async fn log_in_to_primary(self: &Arc<Self>, host: &Host, route: Route) -> Result<Link> {
        let peer = route.peer();
        let has_rivals = self.hosts.servers().len() > 1 || route.has_siblings();
        let mut link = self.log_in(&host.address, route).await?;
        link.peer = peer;
        if has_rivals {
            primary::check(self, &host.address, &link).await?;
        }
        Ok(link)
    }

    async fn log_in(&self, server: &Address, mut route: Route) -> Result<Link> {
        self.login.to(server, &mut route).await.map_err(|error| match error.kind() {
            _ if self.store.level() > 0 && is_missing_database(&error) => {
                vanished(&format!("the database `{}` does not exist", self.config.effective_database().escape_debug()))
            }
            // The same options worked before, so a gateway must be replying instead of the server. Errors from the server
            // itself have no source.
            ErrorKind::InvalidConfig | ErrorKind::Internal
                if self.maintained.load(Relaxed) && error.source().is_some() =>
            {
                Error::new(ErrorKind::Unavailable, "the endpoint no longer replies as PostgreSQL did")
                    .with_source(error)
            }
            _ => error,
        })
    }

    /// Connects to the primary, without opening the store.
    pub(crate) async fn connect_to_primary(self: &Arc<Self>) -> Result<Link> {
        let mut connected = Err(kvdb_net::invalid("there are no endpoints"));
        for host in self.hosts.servers() {
            let log_in = |route| async { check_primary(self.log_in_to_primary(host, route).await?).await };
            connected = socket::reach(&host.address, &self.lookups, self.config.dial_timeout, log_in).await;
            if connected.is_ok() {
                break;
            }
        }
        connected
    }

    /// Returns the version of the first server. It does not need a store on that server.
    pub(crate) async fn version(&self) -> Result<String> {
        let host = self.hosts.current().ok_or_else(|| kvdb_net::invalid("there are no endpoints"))?;
        let ask = |route| async move {
            let link = self.log_in(&host.address, route).await?;
            column(&link.row("SELECT current_setting('server_version')", &[]).await?, "current_setting")
        };
        socket::reach(&host.address, &self.lookups, self.config.dial_timeout, ask).await
    }

    /// Closes connections that are dead, and those that are no longer needed.
    pub(crate) fn tidy(&self, keep: Option<&Arc<Link>>) {
        let mut links = self.links.lock();
        links.retain(|link| {
            if link.silence() > DEAD {
                link.abort();
            }
            let is_needed = if link.takes_calls() { link.idle() < IDLE } else { link.waiting() > 0 };
            !link.is_closed() && (keep.is_some_and(|keep| Arc::ptr_eq(link, keep)) || is_needed)
        });
    }

    pub(crate) fn close(&self) {
        self.gate.close();
        for link in self.links.lock().drain(..) {
            // Connections that are not silent close after their last reply.
            if link.silence() >= SILENT {
                link.abort();
            }
        }
    }
}

async fn ask_on(link: Arc<Link>, call: Call) -> Result<Vec<ReplyRow>> {
    // Replies are read in a task, because a caller that stops polling would delay all later replies.
    in_task(async move { link.call(call).await }).await
}

/// Runs `work` in its own task, so that it continues even if the caller stops polling. This is not an `async fn`, whose future would
/// reserve memory for `work`.
pub(crate) fn in_task<T: Send + 'static>(
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> impl Future<Output = Result<T>> {
    let task = tokio::spawn(work);
    async { task.await.map_err(|_| Gate::closed_error())? }
}
