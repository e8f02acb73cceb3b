//! One connection to a server.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join3;
use futures_util::{StreamExt, TryStreamExt};
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{Call as Kind, Connection};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{FromSql, ToSql, Type};
use tokio_postgres::{AsyncMessage, Config, NoTls, Row, Statement, config};

use crate::call::{Call, ReplyRow};
use crate::client::SILENT;
use crate::error::{error, unexpected};
use crate::signal::Signal;
use crate::tls::{AsIs, Plain, Tls};

/// A connection that is logged in. Calls are sent at once, and their replies arrive in the same order.
///
/// The reply to a call must be read before later replies can arrive. So every call runs in a task of its own, see
/// [`crate::client::Client::ask`].
pub(crate) struct Link {
    pub(crate) client: tokio_postgres::Client,
    pub(crate) schema: Arc<str>,
    /// The id of the server's process that the server sent at the login.
    pub(crate) process: Option<i32>,
    /// Whether the server has a session for this connection alone. Otherwise there is a pooler in between.
    pub(crate) is_direct: bool,
    /// Whether each call must set its isolation level: the default is another one, and the session is shared.
    pub(crate) needs_begin: bool,
    /// Keeps the statements of one such call together.
    sending: Mutex<()>,
    /// See [`crate::client::Client::link_for_writes`].
    pub(crate) takes_writes: AtomicBool,
    /// Another server takes the writes now.
    is_left: AtomicBool,
    parsed: Mutex<HashMap<&'static str, Parsed>>,
    driver: AbortHandle,
    start: Instant,
    /// The number of calls without a reply yet.
    waiting: AtomicUsize,
    /// When the last reply arrived, or the first of the waiting calls was sent, in milliseconds after `start`.
    last_reply: AtomicU64,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Link").field("waiting", &self.waiting).finish_non_exhaustive()
    }
}

impl Link {
    /// Logs in. The notifications of the connection go to `signal`.
    pub(crate) async fn open(
        stream: Connection,
        tls: Option<Tls>,
        mut login: Config,
        schema: &str,
        signal: &Arc<Signal>,
    ) -> Result<Self, tokio_postgres::Error> {
        let stream = Plain(stream);
        let (client, driver) = match tls {
            None => {
                login.ssl_mode(config::SslMode::Disable);
                let (client, connection) = login.connect_raw(stream, NoTls).await?;
                (client, drive(connection, signal))
            }
            Some(tls) => {
                let (client, connection) = login.connect_raw(stream, tls).await?;
                (client, drive(connection, signal))
            }
        };
        let process = process(&client).await;
        Ok(Self {
            client,
            schema: Arc::from(schema),
            process,
            is_direct: false,
            needs_begin: false,
            sending: Mutex::default(),
            takes_writes: AtomicBool::new(false),
            is_left: AtomicBool::new(false),
            parsed: Mutex::default(),
            driver,
            start: Instant::now(),
            waiting: AtomicUsize::new(0),
            last_reply: AtomicU64::new(0),
        })
    }

    /// Runs a statement at the level `read committed`: a writer must see what was committed while it waited for its turn.
    /// Everything is sent when the future is first polled.
    async fn isolated<T>(
        &self,
        statement: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, tokio_postgres::Error> {
        const BEGIN: &str =
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL idle_in_transaction_session_timeout = '15s'";
        let _waiting = Waiting::new(self);
        if !self.needs_begin {
            return statement.await;
        }
        // `session::check_progress` looks for the comment. After an error, COMMIT rolls back.
        let commit = format!("-- \"{}\".commit()\nCOMMIT", self.schema);
        let mut all = pin!(join3(self.client.batch_execute(BEGIN), statement, self.client.batch_execute(&commit)));
        let (_, reply, committed) = poll_fn(|context| {
            let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
            all.as_mut().poll(context)
        })
        .await;
        reply.and_then(|reply| committed.map(|()| reply))
    }

    /// Runs a query that returns one row.
    pub(crate) async fn row(&self, sql: &str, arguments: &[(&(dyn ToSql + Sync), Type)]) -> Result<Row> {
        let rows = self.isolated(self.client.query_typed(sql, arguments)).await;
        rows.map_err(|source| error(Kind::Read, source))?.pop().ok_or_else(unexpected)
    }

    /// Runs a statement that may be repeated.
    pub(crate) async fn execute(&self, sql: &str) -> Result<()> {
        self.isolated(self.client.batch_execute(sql)).await.map_err(|source| error(Kind::Read, source))
    }

    /// Waits for work that may be repeated. If the connection falls silent, it gets no more calls.
    pub(crate) async fn promptly<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            done = work => done,
            () = self.falls_silent() => {
                self.leave();
                Err(Error::new(ErrorKind::Unavailable, "PostgreSQL does not reply").with_retry(Retry::Safe))
            }
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Calls a function of the store.
    pub(crate) async fn call(&self, call: Call) -> Result<Vec<ReplyRow>, tokio_postgres::Error> {
        self.parse(&call).await;
        self.run(call).await
    }

    /// Calls a function of the store. The call is sent when the future is first polled.
    pub(crate) async fn run(&self, call: Call) -> Result<Vec<ReplyRow>, tokio_postgres::Error> {
        const REPLICA: [SqlState; 2] = [SqlState::READ_ONLY_SQL_TRANSACTION, SqlState::FEATURE_NOT_SUPPORTED];
        let rows = self.isolated(self.send(call)).await;
        if rows.as_ref().is_err_and(|error| error.code().is_some_and(|code| REPLICA.contains(code))) {
            self.leave();
        }
        rows
    }

    async fn send(&self, call: Call) -> Result<Vec<ReplyRow>, tokio_postgres::Error> {
        let kept = match self.parsed().get(call.function) {
            Some(Parsed::Kept(statement)) => Some(statement.clone()),
            _ => None,
        };
        let rows = match kept {
            Some(statement) => {
                let arguments = call.arguments.into_iter().map(|(value, _)| value);
                self.client.query_raw(&statement, arguments).await?
            }
            None => self.client.query_typed_raw(&call.sql(&self.schema), call.arguments).await?,
        };
        rows.map(|row| ReplyRow::read(&row?)).try_collect().await
    }

    /// Makes the server keep the parsed statement of a function that is called a second time. Parsing it for each call
    /// takes 60 us.
    ///
    /// Does nothing behind a pooler: the next call can reach another session, which may have another statement with
    /// that name.
    pub(crate) async fn parse(&self, call: &Call) {
        if !self.is_direct {
            return;
        }
        match self.parsed().entry(call.function) {
            Entry::Vacant(entry) => {
                entry.insert(Parsed::NotYet);
                return;
            }
            Entry::Occupied(mut entry) if matches!(entry.get(), Parsed::NotYet) => entry.insert(Parsed::Begun),
            Entry::Occupied(_) => return,
        };
        let types: Vec<Type> = call.arguments.iter().map(|(_, r#type)| r#type.clone()).collect();
        let _waiting = Waiting::new(self);
        // If this fails, the call itself returns the error.
        if let Ok(statement) = self.client.prepare_typed(&call.sql(&self.schema), &types).await {
            self.parsed().insert(call.function, Parsed::Kept(statement));
        }
    }

    fn parsed(&self) -> MutexGuard<'_, HashMap<&'static str, Parsed>> {
        self.parsed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies all clients that watch. The notification does not wait for the disk, and is in a transaction of its own: it
    /// keeps a lock of the whole server until its commit, and every other application that notifies waits for that.
    pub(crate) async fn notify(&self, payload: String) -> Result<(), tokio_postgres::Error> {
        let sql = "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, $2)";
        self.isolated(self.client.query_typed(sql, &[(&&*self.schema, Type::TEXT), (&payload, Type::TEXT)]))
            .await
            .map(drop)
    }

    /// Starts or stops the notifications on this connection.
    pub(crate) async fn listen(&self, on: bool) -> Result<(), tokio_postgres::Error> {
        let _waiting = Waiting::new(self);
        let schema = &self.schema;
        self.client.batch_execute(&format!("{} \"{schema}\"", if on { "LISTEN" } else { "UNLISTEN" })).await?;
        self.run(Call::new(if on { "watch" } else { "unwatch" })).await.map(drop)
    }

    /// How many calls wait for their reply.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// How long the server has not replied although a call waits.
    pub(crate) fn silence(&self) -> Duration {
        match self.waiting() {
            0 => Duration::ZERO,
            _ => Duration::from_millis(self.now().saturating_sub(self.last_reply.load(Relaxed))),
        }
    }

    /// Returns when the server has not replied for so long that no new calls are sent here.
    pub(crate) async fn falls_silent(&self) {
        while let Some(left) = SILENT.checked_sub(self.silence()).filter(|left| !left.is_zero()) {
            sleep(left).await;
        }
    }

    /// How long the connection was not used.
    pub(crate) fn idle(&self) -> Duration {
        match self.waiting() {
            0 => Duration::from_millis(self.now().saturating_sub(self.last_reply.load(Relaxed))),
            _ => Duration::ZERO,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Sends no new calls here.
    pub(crate) fn leave(&self) {
        self.is_left.store(true, Relaxed);
    }

    /// Whether new calls can be sent here.
    pub(crate) fn takes_calls(&self) -> bool {
        !self.is_closed() && !self.is_left.load(Relaxed) && self.silence() < SILENT
    }

    /// Ends the connection at once. Calls that wait fail.
    pub(crate) fn abort(&self) {
        self.driver.abort();
    }
}

/// Reads a column of [`Link::row`].
pub(crate) fn column<'a, T: FromSql<'a>>(row: &'a Row, name: &str) -> Result<T> {
    row.try_get(name).map_err(|source| error(Kind::Read, source))
}

/// The statement of a function that was called on a connection.
enum Parsed {
    /// It was called once.
    NotYet,
    Begun,
    Kept(Statement),
}

/// Returns the id of the server's process that the server sent at the login.
async fn process(client: &tokio_postgres::Client) -> Option<i32> {
    // The client has no function for that, but a request to cancel a call contains it, before the last four bytes.
    let (near, mut far) = tokio::io::duplex(64);
    // If the connection has TLS, it first asks for that.
    far.write_all(b"S").await.ok()?;
    client.cancel_token().cancel_query_raw(Plain(Box::new(near)), AsIs).await.ok()?;
    let mut request = Vec::new();
    far.read_to_end(&mut request).await.ok()?;
    request.last_chunk::<8>()?.first_chunk().copied().map(i32::from_be_bytes)
}

/// Counts a call while it waits for its reply.
struct Waiting<'a>(&'a Link);

impl<'a> Waiting<'a> {
    fn new(link: &'a Link) -> Self {
        if link.waiting.fetch_add(1, Relaxed) == 0 {
            link.last_reply.store(link.now(), Relaxed);
        }
        Self(link)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.last_reply.store(self.0.now(), Relaxed);
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

/// Runs a connection until the client is dropped or the server ends it.
fn drive<T>(mut connection: tokio_postgres::Connection<Plain, T>, signal: &Arc<Signal>) -> AbortHandle
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let signal = Arc::clone(signal);
    let driver = tokio::spawn(async move {
        while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notification(notification) = message {
                signal.notified(notification.payload());
            }
        }
    });
    driver.abort_handle()
}
