//! A handle's state: its link to the primary, and the epoch and revisions that it has seen.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::backend::{Gate, Recovery};
use kvdb_core::{Error, ErrorKind, Operation, Result, Retry, Revision};
use kvdb_net::{Attempts, Call, SharedError};
use parking_lot::Mutex;
use redis::{Cmd, Value, cmd};
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::{Create, Settings};
use crate::connection::confirmation::{Confirmations, Verdict};
use crate::connection::link::{Epoch, Link, MISSING};
use crate::connection::primary::{Search, cluster_verdict, is_primary, ownership_check};
use crate::connection::sentinel::Sentinels;
use crate::connection::socket::{Connection, SILENCE};
use crate::error::{broken, failed, refused, unconnected};
use crate::script::{Reply, ScriptRequest, text};

/// How often a waiting call checks its connection, and the minimum delay between attempts to replace the connection.
const CHECK: Duration = Duration::from_millis(500);

/// How often to ask the Sentinels for the primary, and how often to start another search while one is still pending.
const SEARCH: Duration = Duration::from_secs(2);

/// How often a handle tries to make room on a full server.
const SHRINK_INTERVAL: Duration = Duration::from_secs(5);

/// Error codes that call for a new connection. They guarantee that the script has not started.
const RECONNECT_CODES: &[&str] = &["NOSCRIPT", "READONLY", "MASTERDOWN", "REDIRECT", "MOVED", "ASK", "CLUSTERDOWN"];

#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) settings: Arc<Settings>,
    sentinels: Option<Sentinels>,
    search: Search,
    pub(crate) gate: Gate,
    /// Never locked across an await.
    current: Mutex<Current>,
    attempts: Attempts,
    /// The highest revision in any reply so far.
    seen: AtomicU64,
    /// Whether any call has tried to add data.
    has_grown: AtomicBool,
}

/// The link and its epoch, which change together.
#[derive(Debug, Default)]
struct Current {
    link: Option<Arc<Link>>,
    epoch: Epoch,
    /// How many times the epoch has changed.
    epochs: u64,
    /// The highest revision that may have come from an earlier epoch.
    doubted: Revision,
    /// When a full server was last asked to shrink the history.
    shrunk_at: Option<Instant>,
}

impl Client {
    pub(crate) fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        Self {
            sentinels: Sentinels::new(&settings),
            search: Search::default(),
            settings,
            gate: Gate::default(),
            current: Mutex::default(),
            attempts: Attempts::default(),
            seen: AtomicU64::default(),
            has_grown: AtomicBool::default(),
        }
    }

    pub(crate) fn recovery(&self) -> Option<Recovery> {
        Recovery::new(self.settings.config.recovery_delay, self.current.lock().epochs)
    }

    /// Returns the latest connection's epoch.
    pub(crate) fn epoch(&self) -> Epoch {
        self.current.lock().epoch.clone()
    }

    fn seen(&self) -> Revision {
        Revision::new(self.seen.load(Ordering::Acquire))
    }

    /// Notes a revision that the server has sent.
    pub(crate) fn saw(&self, link: &Link, revision: Revision) {
        let mut current = self.current.lock();
        self.seen.fetch_max(revision.get(), Ordering::AcqRel);
        if link.epoch.name != current.epoch.name {
            current.doubted = current.doubted.max(revision);
        }
    }

    /// Returns the highest revision that may have come from an earlier epoch, and that the current server may therefore lack.
    pub(crate) fn doubted(&self) -> Revision {
        self.current.lock().doubted
    }

    /// Runs a command of the script. It is sent again only if the server has certainly not run it.
    pub(crate) async fn run(self: &Arc<Self>, request: &ScriptRequest) -> Result<Reply> {
        self.run_on_primary(request).await.map_err(|error| self.assume_passing(error))
    }

    /// Treats an unknown error as an outage if the server has worked before, so that watches and workers keep running.
    pub(crate) fn assume_passing(&self, error: Error) -> Error {
        if error != ErrorKind::Internal || self.seen() == Revision::ZERO {
            return error;
        }
        let retry = if error.retry() == Retry::Ambiguous { Retry::Ambiguous } else { Retry::Safe };
        Error::new(ErrorKind::Unavailable, error.message().to_owned()).with_retry(retry)
    }

    fn is_shrink_due(&self) -> bool {
        let mut current = self.current.lock();
        current.shrunk_at.take_if(|at| at.elapsed() >= SHRINK_INTERVAL);
        let is_due = current.shrunk_at.is_none();
        current.shrunk_at.get_or_insert_with(Instant::now);
        is_due
    }

    async fn run_on_primary(self: &Arc<Self>, request: &ScriptRequest) -> Result<Reply> {
        if request.grows {
            self.has_grown.store(true, Ordering::Release);
        }
        let mut is_new_link = false;
        let mut is_resent = false;
        loop {
            if request.is_shared && (std::mem::replace(&mut is_resent, true) || !self.is_ready()) {
                return Err(Error::new(ErrorKind::Unavailable, "the writes of a group cannot be sent at once"));
            }
            let link = self.link().await?;
            let command = link.command(&self.settings, request, self.seen());
            let sent = self.send(&link, &command, request.call, request.size());
            let reply = match &link.confirmations {
                // Boxed, so that calls to a single server do not reserve memory for this future.
                Some(confirmations) => Box::pin(confirmations.around(request, sent)).await?,
                None => sent.await?,
            };
            let error = match reply {
                Value::ServerError(error) if RECONNECT_CODES.contains(&error.code()) => refused(&error, request.call),
                Value::ServerError(error) if error.code() == "OOM" && self.is_shrink_due() => {
                    // If shrinking fails, the call returns the OOM error from its next attempt.
                    let _ = Box::pin(timeout(SHRINK_INTERVAL / 5, link.shrink_history(&self.settings))).await;
                    continue;
                }
                Value::ServerError(error) => return Err(refused(&error, request.call)),
                value => {
                    let reply = Reply::read(value)
                        .map_err(|error| error.with_retry(kvdb_net::Effect::Unreadable.retry(request.call)))?;
                    match reply.status.as_str() {
                        "ok" => {
                            self.saw(&link, reply.revision);
                            return Ok(reply);
                        }
                        // More leases are due than one call may end.
                        "again" => continue,
                        "stale" => failed("stale", reply.values)?,
                        status => return Err(failed(status, reply.values)?),
                    }
                }
            };
            self.leave(&link);
            if std::mem::replace(&mut is_new_link, true) {
                return Err(error);
            }
        }
    }

    /// Makes the next call connect again. Calls on this link still get their replies.
    fn leave(&self, link: &Arc<Link>) {
        self.current.lock().link.take_if(|current| Arc::ptr_eq(current, link));
    }

    /// Asks whether the link's server is still the primary, and abandons the link if it is not.
    async fn verdict(self: &Arc<Self>, link: &Arc<Link>) -> Result<Verdict> {
        self.gate.check()?;
        let verdict = match &self.sentinels {
            // A later query replaces silent connections, so the calls need not wait for `dial_timeout`.
            Some(sentinels) => overlapping(SILENCE + CHECK, || sentinels.verdict(&link.connection.address)).await?,
            None => self.ask_node(link).await?,
        };
        if matches!(verdict, Verdict::Replaced) {
            self.leave(link);
        }
        Ok(verdict)
    }

    async fn ask_node(self: &Arc<Self>, link: &Arc<Link>) -> Result<Verdict> {
        let reply = self.send(link, cmd("CLUSTER").arg("NODES"), Call::Read, 0).await?;
        let verdict = match link.connection.checked(reply) {
            // A hosted server may refuse the command.
            Err(error) if !error.is_transient() => Verdict::Majority,
            nodes => cluster_verdict(&text(nodes?)?),
        };
        // No call reaches a doubted node, so only this check can learn that the node has given up the store's keys.
        if matches!(verdict, Verdict::Unknown(_))
            && let Value::ServerError(error) = self.send(link, &ownership_check(&self.settings), Call::Read, 0).await?
            && RECONNECT_CODES.contains(&error.code())
        {
            self.leave(link);
        }
        Ok(verdict)
    }

    /// Runs the link's rounds of confirmation for as long as the link exists. Polls the Sentinels even if no call asks, so that
    /// an idle handle follows a failover.
    async fn confirm(client: Weak<Self>, link: Weak<Link>, confirmations: Arc<Confirmations>) {
        loop {
            let is_wanted = timeout(SEARCH, confirmations.wanted.notified()).await.is_ok();
            let Some((client, link)) = client.upgrade().zip(link.upgrade()) else { return };
            if is_wanted || (client.sentinels.is_some() && !link.connection.is_closed()) {
                let unknown = |error| Verdict::Unknown(SharedError::new(error));
                confirmations.run_round(async { client.verdict(&link).await.unwrap_or_else(unknown) }).await;
            }
        }
    }

    /// Sends a command once, and starts replacing the link if it falls silent.
    async fn send(self: &Arc<Self>, link: &Arc<Link>, command: &Cmd, call: Call, bytes: usize) -> Result<Value> {
        let mut reply = pin!(link.connection.send(command, call));
        loop {
            link.connection.expect_reply(bytes);
            if link.connection.is_silent() {
                self.attempts.begin(CHECK, Arc::clone(self).replace(Arc::clone(link)));
            }
            let was_closed = link.connection.is_closed();
            let reply = match timeout(CHECK, &mut reply).await {
                Ok(reply) => reply,
                // A request that is queued just as the connection ends stays in that queue, and gets no error.
                Err(_) if was_closed => Err(broken(&io::Error::from(io::ErrorKind::BrokenPipe).into(), call)),
                Err(_) => continue,
            };
            return reply.map_err(|error| match self.gate.check() {
                Ok(()) => error,
                Err(closed) => closed.with_retry(error.retry()),
            });
        }
    }

    /// Returns the link, unless it is closed or cannot serve the handle's writes.
    pub(crate) fn present(&self) -> Option<Arc<Link>> {
        let lacks_store = |link: &Link| link.epoch.name.is_empty() && self.has_grown.load(Ordering::Acquire);
        self.current.lock().link.clone().filter(|link| !link.connection.is_closed() && !lacks_store(link))
    }

    /// Returns whether a call would be sent without waiting for a connection or a confirmation.
    fn is_ready(&self) -> bool {
        self.present().is_some_and(|link| link.confirmations.as_deref().is_none_or(Confirmations::admits_now))
    }

    async fn link(self: &Arc<Self>) -> Result<Arc<Link>> {
        self.gate.check()?;
        if let Some(link) = self.present() {
            return Ok(link);
        }
        let client = Arc::clone(self);
        let connect = async move { client.install(client.connect().await?) };
        let mut linking = Box::pin(async {
            tokio::select! {
                biased;
                linked = self.settings.lookups.unless_late(self.attempts.make(|| self.present(), connect)) => linked,
                Some(error) = async { Some(self.sentinels.as_ref()?.until_unresolved().await) } => Err(error),
            }
        });
        // If the likely cause is known, report it before the caller's timeout, which would make an unsent write ambiguous.
        let linked = match timeout_at(Gate::queue_deadline().unwrap_or_else(Instant::now), &mut linking).await {
            Ok(linked) => linked,
            Err(_) if let Some(message) = Gate::queue_deadline().and(self.settings.silence.lock().clone()) => {
                let unanswered = self.settings.lookups.unanswered(1, Duration::ZERO);
                Err(unanswered.map_or_else(|| unconnected(message), Error::from))
            }
            Err(_) => linking.await,
        };
        linked.map_err(|error| match error.kind() {
            // A user can access either the whole store or none of it.
            ErrorKind::PermissionDenied => error.with_operation(Operation::Connect),
            _ => error,
        })
    }

    /// Replaces a silent link if a new connection gets replies in the meantime. The server is single-threaded and serves its
    /// connections in turn, so if it is merely slow, it replies on the old connection first.
    async fn replace(self: Arc<Self>, silent: Arc<Link>) -> Result<()> {
        let is_current = || self.present().is_some_and(|link| Arc::ptr_eq(&link, &silent));
        let other = if is_current() { Some(self.connect().await?) } else { None };
        if silent.connection.is_silent() {
            other.map(|link| self.install(link)).transpose()?;
            silent.connection.close();
        }
        Ok(())
    }

    /// Connects to the primary. Another server may be promoted while an attempt waits for a frozen one, so further attempts
    /// start concurrently.
    async fn connect(&self) -> Result<Link> {
        let has_choice = self.sentinels.is_some() || self.search.has_choice(&self.settings);
        if has_choice { overlapping(SEARCH, || self.attempt()).await } else { Box::pin(self.attempt()).await }
    }

    async fn attempt(&self) -> Result<Link> {
        let settings = &self.settings;
        let seen = self.seen();
        let is_needed = self.has_grown.load(Ordering::Acquire) || seen > MISSING;
        let create = match settings.config.create {
            Create::OnWrite if is_needed => Create::AtOnce,
            create => create,
        };
        let connection = self.connect_to_primary().await?;
        settings.within_dial(Link::open(settings, connection, seen, create)).await
    }

    /// Connects to the primary without opening the store.
    pub(crate) async fn connect_to_primary(&self) -> Result<Connection> {
        match &self.sentinels {
            Some(sentinels) => {
                Connection::to_announced(&self.settings, &sentinels.choice().await?.primary, is_primary).await
            }
            None => self.search.primary(&self.settings).await,
        }
    }

    fn install(self: &Arc<Self>, link: Link) -> Result<Arc<Link>> {
        let link = Arc::new(link);
        let mut current = self.current.lock();
        self.gate.check()?;
        current.link = Some(Arc::clone(&link));
        if let Some(confirmations) = &link.confirmations {
            tokio::spawn(Self::confirm(Arc::downgrade(self), Arc::downgrade(&link), Arc::clone(confirmations)));
        }
        if current.epoch.name == link.epoch.name {
            return Ok(link);
        }
        current.epoch.clone_from(&link.epoch);
        current.epochs += 1;
        current.doubted = self.seen().max(link.epoch.doubted());
        drop(current);
        if let Some(risk) = &link.eviction_risk {
            tracing::warn!(target: "kvdb::notice", "{}", risk.message());
        }
        let own = self.settings.config.recovery_delay;
        let recorded = link.epoch.recorded_delay;
        if own.abs_diff(recorded) >= Duration::from_millis(1) {
            tracing::warn!(
                target: "kvdb::notice",
                "this handle has `recovery_delay={own:?}`, and the store has recorded {recorded:?}. After a loss of writes, two \
                 processes can then hold one lock: give all the same value. The record changes at the next restart"
            );
        }
        Ok(link)
    }

    pub(crate) fn close(&self) {
        self.gate.close();
        if let Some(sentinels) = &self.sentinels {
            sentinels.close();
        }
        if let Some(link) = self.current.lock().link.take() {
            link.connection.close();
        }
    }
}

/// Starts an attempt after each `pause`, and returns the result of the first one that ends.
async fn overlapping<F: Future>(pause: Duration, attempt: impl Fn() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(result)) = timeout(pause, attempts.next()).await {
            return result;
        }
    }
}
