//! One connection to a server.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt};
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Connection;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{AsyncMessage, Config, Row, RowStream, Statement};

use crate::call::{Call, ReplyRow, StatementId};
use crate::connection::signal::Signal;
use crate::connection::tls::{Tls, Transport};
use crate::error::{NoResult, read_error, unexpected};

/// A connection gets no new calls if a reply is missing for this long.
pub(crate) const SILENT: Duration = Duration::from_secs(3);

const NOTIFY: &str = "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, $2)";

/// An authenticated connection.
///
/// A *direct* connection has its own server session, and pipelines its calls. A connection through a pooler runs one call at
/// a time, because Supavisor up to 2.9 returns the session to its pool at the first ReadyForQuery and drops later replies.
///
/// An unread reply blocks all later replies, so every call runs in its own task (see [`crate::connection::client::Client::ask`]).
#[derive(derive_more::Debug)]
#[debug("Link {{ waiting: {}, .. }}", self.waiting())]
pub(crate) struct Link {
    pub(crate) client: tokio_postgres::Client,
    pub(crate) schema: Arc<str>,
    pub(crate) peer: Option<SocketAddr>,
    /// The backend process id that the server sent at login.
    pub(crate) process: Option<i32>,
    /// False if the connection goes through a pooler.
    pub(crate) is_direct: bool,
    /// Whether each call must set its isolation level, because the session is shared and does not default to
    /// `read committed`.
    pub(crate) needs_begin: bool,
    /// Whether the role may read `pg_stat_activity`.
    pub(crate) sees_activity: bool,
    /// Whether the role may read `pg_locks`.
    pub(crate) sees_locks: bool,
    /// Whether the role may read which tables have a subscription, and whether a subscription is enabled.
    pub(crate) sees_subscriptions: bool,
    /// Whether the role may also read the ids of subscriptions.
    pub(crate) sees_subscription_ids: bool,
    /// Serializes the calls on a connection that is not direct.
    turn: tokio::sync::Semaphore,
    /// See [`crate::connection::client::Client::link_for_writes`].
    pub(crate) takes_writes: AtomicBool,
    /// Set once the connection must get no new calls, for example after a failover.
    is_left: AtomicBool,
    parsed: Mutex<HashMap<StatementId, Parsed>>,
    driver: AbortHandle,
    activity: Mutex<Activity>,
}

struct Activity {
    /// The number of calls without a reply yet.
    waiting: usize,
    last_reply: Instant,
    /// When `waiting` last rose from zero.
    first_call: Instant,
}

impl Link {
    /// Logs in, and forwards the connection's notifications to `signal`.
    pub(crate) async fn open(
        stream: Connection,
        tls: Option<Tls>,
        login: Config,
        schema: &str,
        signal: &Arc<Signal>,
    ) -> Result<Self, tokio_postgres::Error> {
        let (client, connection) = login.connect_raw(Transport { io: stream, binding: None }, tls).await?;
        let driver = tokio::spawn(drive(connection, Arc::clone(signal))).abort_handle();
        let process = process(&client).await;
        Ok(Self {
            client,
            schema: Arc::from(schema),
            peer: None,
            process,
            is_direct: false,
            needs_begin: false,
            sees_activity: true,
            sees_locks: true,
            sees_subscriptions: false,
            sees_subscription_ids: false,
            turn: tokio::sync::Semaphore::new(1),
            takes_writes: AtomicBool::new(false),
            is_left: AtomicBool::new(false),
            parsed: Mutex::default(),
            driver,
            activity: Mutex::new(Activity { waiting: 0, last_reply: Instant::now(), first_call: Instant::now() }),
        })
    }

    /// Runs a statement at `read committed`, because a writer must see what was committed while it waited for the write lock.
    /// On a direct connection, the statement is sent when the future is first polled.
    async fn isolated<T, S: Stream<Item = Result<T, tokio_postgres::Error>>>(
        &self,
        statement: impl Future<Output = Result<S, tokio_postgres::Error>>,
    ) -> Result<Vec<T>, NoResult> {
        const BEGIN: &str =
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '15s'";
        let waiting = Waiting::new(self);
        let _turn = if self.is_direct { None } else { Some(self.turn.acquire().await.map_err(|_| NoResult::NotSent)?) };
        // `waiting` is dropped before `_turn`, so if this call aborts the connection, the next call finds it closed.
        let mut waiting = waiting.sent();
        if self.needs_begin {
            self.client.batch_execute(BEGIN).await?;
        }
        let reply = match statement.await {
            Ok(rows) => self.read_to_end(rows).await,
            // tokio-postgres hides the ReadyForQuery that follows this error. A pooled connection cannot be reused without
            // waiting for that message, so return early, which closes the connection.
            Err(error) if !self.is_direct => return Err(error.into()),
            Err(error) => Err(error),
        };
        if self.needs_begin {
            // `session::check_progress` looks for the comment. After an error, COMMIT rolls back.
            let committed = self.client.batch_execute(&format!("-- \"{}\".commit()\nCOMMIT", self.schema)).await;
            if let Err(error) = committed {
                return Err(reply.err().unwrap_or(error).into());
            }
        }
        waiting.replied();
        Ok(reply?)
    }

    /// Reads a reply up to its ReadyForQuery, even after an error.
    async fn read_to_end<T>(
        &self,
        rows: impl Stream<Item = Result<T, tokio_postgres::Error>>,
    ) -> Result<Vec<T>, tokio_postgres::Error> {
        let mut rows = pin!(rows);
        let mut all = Vec::new();
        while let Some(row) = rows.next().await {
            match row {
                Ok(row) => all.push(row),
                Err(error) => {
                    if error.as_db_error().is_none() || rows.next().await.is_some() {
                        self.abort();
                    }
                    return Err(error);
                }
            }
            self.activity.lock().last_reply = Instant::now();
        }
        Ok(all)
    }

    /// Runs a query that returns one row.
    pub(crate) async fn row(&self, sql: &str, arguments: &[(&(dyn ToSql + Sync), Type)]) -> Result<Row> {
        self.rows(sql, arguments).await?.pop().ok_or_else(unexpected)
    }

    pub(crate) async fn rows(&self, sql: &str, arguments: &[(&(dyn ToSql + Sync), Type)]) -> Result<Vec<Row>> {
        self.isolated(self.client.query_typed_raw(sql, arguments.to_vec())).await.map_err(read_error)
    }

    /// Runs an idempotent statement.
    pub(crate) async fn execute(&self, sql: &str) -> Result<()> {
        self.isolated(self.client.simple_query_raw(sql)).await.map(drop).map_err(read_error)
    }

    /// Awaits idempotent `work`. If the connection falls silent first, stops using it and returns `Unavailable`.
    pub(crate) async fn promptly<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            done = work => done,
            () = self.falls_silent() => {
                self.leave();
                Err(Error::new(ErrorKind::Unavailable, "PostgreSQL does not reply"))
            }
        }
    }

    /// Calls a function of the store that is safe to repeat.
    pub(crate) async fn call(&self, call: Call) -> Result<Vec<ReplyRow>> {
        self.parse(&call).await;
        self.run(call).await.map_err(read_error)
    }

    /// Calls a function of the store. On a direct connection, the call is sent when the future is first polled.
    pub(crate) async fn run(&self, call: Call) -> Result<Vec<ReplyRow>, NoResult> {
        const REPLICA: [SqlState; 2] = [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::FEATURE_NOT_SUPPORTED];
        // Random, because a pooler could also mix up the replies of two processes.
        let tag: i64 = rand::random();
        let rows = self.isolated(self.send(call, tag)).await;
        if matches!(&rows, Err(NoResult::Failed(error)) if error.code().is_some_and(|code| REPLICA.contains(code))) {
            self.leave();
        }
        let rows = rows?;
        if rows.is_empty() || !rows.iter().all(|row| ReplyRow::has_tag(row, tag)) {
            self.abort();
            return Err(NoResult::Mismatch);
        }
        Ok(rows.into_iter().filter_map(|row| ReplyRow::read(&row).transpose()).collect::<Result<_, _>>()?)
    }

    async fn send(&self, call: Call, tag: i64) -> Result<RowStream, tokio_postgres::Error> {
        let kept = match self.parsed.lock().get(&call.statement_id()) {
            Some(Parsed::Kept(statement)) => Some(statement.clone()),
            _ => None,
        };
        let mut arguments = call.typed_arguments();
        arguments.push((&tag, Type::INT8));
        match kept {
            Some(statement) => {
                let values: Vec<_> = arguments.into_iter().map(|(value, _)| value).collect();
                self.client.query_raw(&statement, values).await
            }
            None => self.client.query_typed_raw(&call.sql(&self.schema), arguments).await,
        }
    }

    /// Prepares a function's statement the second time it is called. Parsing it for each call takes 60 us.
    ///
    /// Does nothing behind a pooler: the next call can reach another session, which may have another statement with
    /// that name.
    pub(crate) async fn parse(&self, call: &Call) {
        if !self.is_direct {
            return;
        }
        match self.parsed.lock().entry(call.statement_id()) {
            Entry::Vacant(entry) => {
                entry.insert(Parsed::NotYet);
                return;
            }
            Entry::Occupied(mut entry) if matches!(entry.get(), Parsed::NotYet) => entry.insert(Parsed::Begun),
            Entry::Occupied(_) => return,
        };
        let types: Vec<Type> = call.arguments.iter().map(|(_, r#type)| r#type.clone()).chain([Type::INT8]).collect();
        let mut waiting = Waiting::new(self);
        // If this fails, the call itself returns the error.
        if let Ok(statement) = self.client.prepare_typed(&call.sql(&self.schema), &types).await {
            self.parsed.lock().insert(call.statement_id(), Parsed::Kept(statement));
        }
        waiting.replied();
    }

    /// Notifies all watching clients. This runs in a separate transaction that does not wait for the disk, because a
    /// notification holds a server-wide lock until it commits, which blocks other applications' notifications.
    pub(crate) async fn notify(&self, payload: String) -> Result<()> {
        let arguments: [(&(dyn ToSql + Sync), Type); 2] = [(&&*self.schema, Type::TEXT), (&payload, Type::TEXT)];
        self.isolated(self.client.query_typed_raw(NOTIFY, arguments)).await.map(drop).map_err(read_error)
    }

    /// Like [`Link::notify`], but does not wait for the reply. A direct connection sends it immediately, after the earlier
    /// calls.
    pub(crate) fn notify_unawaited(self: &Arc<Self>, payload: String) {
        if self.is_direct {
            let arguments: [(&(dyn ToSql + Sync), Type); 2] = [(&&*self.schema, Type::TEXT), (&payload, Type::TEXT)];
            drop(self.client.query_typed(NOTIFY, &arguments).now_or_never());
        } else {
            let link = Arc::clone(self);
            tokio::spawn(async move { link.notify(payload).await });
        }
    }

    /// Starts or stops the notifications on this connection.
    pub(crate) async fn listen(&self, on: bool) -> Result<()> {
        self.execute(&format!("{} \"{}\"", if on { "LISTEN" } else { "UNLISTEN" }, self.schema)).await?;
        self.run(Call::new(if on { "watch" } else { "unwatch" })).await.map(drop).map_err(read_error)
    }

    pub(crate) fn waiting(&self) -> usize {
        self.activity.lock().waiting
    }

    /// Returns how long calls have been waiting without any reply, or zero if no call is waiting.
    pub(crate) fn silence(&self) -> Duration {
        let activity = self.activity.lock();
        if activity.waiting == 0 { Duration::ZERO } else { activity.last_reply.max(activity.first_call).elapsed() }
    }

    pub(crate) fn since_reply(&self) -> Duration {
        self.activity.lock().last_reply.elapsed()
    }

    /// Waits until calls have gone without a reply for `SILENT`.
    pub(crate) async fn falls_silent(&self) {
        while let Some(left) = SILENT.checked_sub(self.silence()).filter(|left| !left.is_zero()) {
            sleep(left).await;
        }
    }

    pub(crate) fn idle(&self) -> Duration {
        if self.waiting() == 0 { self.since_reply() } else { Duration::ZERO }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Stops new calls from using this connection. Pending calls still get their replies.
    pub(crate) fn leave(&self) {
        self.is_left.store(true, Relaxed);
    }

    pub(crate) fn takes_calls(&self) -> bool {
        !self.is_closed() && !self.is_left.load(Relaxed) && self.silence() < SILENT
    }

    /// Closes the connection immediately. Pending calls fail.
    pub(crate) fn abort(&self) {
        self.leave();
        self.turn.close();
        self.driver.abort();
    }
}

/// Reads a column of [`Link::row`].
pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, name: &str) -> Result<T> {
    row.try_get(name).map_err(read_error)
}

/// The state of a function's prepared statement on one connection.
enum Parsed {
    /// The function has been called only once.
    NotYet,
    Begun,
    Kept(Statement),
}

/// Returns the backend process id that the server sent at login.
async fn process(client: &tokio_postgres::Client) -> Option<i32> {
    // tokio-postgres does not expose the id, so capture a cancel request, which has it just before the last four bytes.
    let (near, mut far) = tokio::io::duplex(64);
    // On a TLS connection, the cancel request first asks for TLS, and `S` accepts.
    far.write_all(b"S").await.ok()?;
    client.cancel_token().cancel_query_raw(Transport { io: Box::new(near), binding: None }, None::<Tls>).await.ok()?;
    let mut request = Vec::new();
    far.read_to_end(&mut request).await.ok()?;
    request.last_chunk::<8>()?.first_chunk().copied().map(i32::from_be_bytes)
}

/// Counts a call while it waits for its reply. Only a reply proves that the connection is alive, so if a call is dropped
/// before its reply, the connection gets no further calls.
struct Waiting<'a> {
    link: &'a Link,
    is_sent: bool,
    has_reply: bool,
}

impl<'a> Waiting<'a> {
    fn new(link: &'a Link) -> Self {
        let mut activity = link.activity.lock();
        if activity.waiting == 0 {
            activity.first_call = Instant::now();
        }
        activity.waiting += 1;
        Self { link, is_sent: false, has_reply: false }
    }

    fn sent(mut self) -> Self {
        self.is_sent = true;
        self
    }

    fn replied(&mut self) {
        self.link.activity.lock().last_reply = Instant::now();
        self.has_reply = true;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        match self {
            Self { has_reply: true, .. } => {}
            Self { is_sent: true, link, .. } if !link.is_direct => link.abort(),
            Self { link, .. } => link.leave(),
        }
        self.link.activity.lock().waiting -= 1;
    }
}

/// Runs a connection until the client is dropped or the server ends it.
async fn drive(mut connection: tokio_postgres::Connection<Transport, Transport>, signal: Arc<Signal>) {
    while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
        if let AsyncMessage::Notification(notification) = message {
            signal.notified(notification.payload());
        }
    }
}
