//! One connection to a server: its login, its calls, and whether it has fallen silent.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result, Secret};
use kvdb_net::{Call, ConnectError, invalid, tls_problem};
use parking_lot::Mutex;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, Pipeline, RedisConnectionInfo, ServerError, Value, cmd};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::config::{Address, Settings};
use crate::connection::inspected::Inspected;
use crate::error::{SILENT_HANDSHAKE, broken, no_tls, refused, refused_by_sentinel, unconnected};
use crate::script::text;

/// How long a connection may send nothing while a reply is due, before another connection is tried.
pub(crate) const SILENCE: Duration = Duration::from_secs(2);

/// A large request gets one extra second per this many bytes.
const SLOWEST_RATE: usize = 16 << 10;

/// The wait for the next byte from the server.
#[derive(Debug)]
struct Awaited {
    since: Instant,
    /// The size of the largest pending request. Smaller ones may be queued behind it.
    bytes: usize,
}

/// A multiplexed connection. Each call gets its own reply, even if other calls are dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) address: Address,
    /// Whether each command needs ASKING: the server has the store's keys, but the migration of their slot has not ended.
    pub(crate) is_asking: bool,
    /// The resolved address that this connection uses.
    pub(crate) peer: Option<SocketAddr>,
    is_sentinel: bool,
    calls: MultiplexedConnection,
    driver: JoinHandle<()>,
    /// Cleared whenever the server sends data.
    awaited: Arc<Mutex<Option<Awaited>>>,
    /// The TLS error that has ended the connection. The client crate drops an error that arrives while no call is waiting.
    tls_error: Arc<Mutex<Option<Error>>>,
    /// The fields of the reply to HELLO.
    hello: HashMap<String, String>,
}

impl Connection {
    /// Connects and logs in. If the host has several addresses, returns the first server that passes `accept`.
    pub(crate) async fn open(settings: &Settings, address: &Address, accept: fn(&Self) -> Result<()>) -> Result<Self> {
        let db = settings.config.db;
        let connection = Self::connect(settings, address, false, accept).await?;
        if db != 0
            && let Value::ServerError(error) =
                settings.within_dial(connection.send(cmd("SELECT").arg(db), Call::Read)).await?
        {
            let details = error.details().unwrap_or_default();
            let names_database = ["DB", "SELECT", "DATABASE"].iter().any(|word| details.to_uppercase().contains(word));
            if error.code() == "ERR" && names_database {
                return Err(invalid(format!("database {db} cannot be used: {details}")));
            }
            return Err(connection.refusal(&error));
        }
        Ok(connection)
    }

    /// Like [`Connection::open`], for an address that a server has announced. Errors name the address, because the user did
    /// not configure it.
    pub(crate) async fn to_announced(
        settings: &Settings,
        address: &Address,
        accept: fn(&Self) -> Result<()>,
    ) -> Result<Self> {
        let context = format!("the primary is announced at {address}, which this host must be able to reach");
        *settings.silence.lock() = Some(format!("{context}; if it is only slow, raise `dial_timeout`"));
        Self::open(settings, address, accept).await.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => Error::new(ErrorKind::Unavailable, format!("{context}; {}", error.message())),
            _ => error,
        })
    }

    pub(crate) async fn to_sentinel(settings: &Settings, address: &Address) -> Result<Self> {
        let accept = |server: &Self| match server.field("mode") {
            "sentinel" => Ok(()),
            _ => Err(invalid(format!("{} is not a Sentinel: name the Sentinels, or write redis://", server.address))),
        };
        Self::connect(settings, address, true, accept).await
    }

    async fn connect(
        settings: &Settings,
        address: &Address,
        is_sentinel: bool,
        accept: fn(&Self) -> Result<()>,
    ) -> Result<Self> {
        let greet = async |stream, peer| {
            let mut connection = Self::start(address, stream).await?;
            connection.peer = peer;
            connection.is_sentinel = is_sentinel;
            // With TLS 1.3, a server rejects the client's certificate after the handshake. No write is in flight yet.
            connection.log_in(settings).await.map_err(|error| connection.tls_error.lock().take().unwrap_or(error))?;
            accept(&connection).map(|()| connection)
        };
        let connector = &settings.connector;
        let lookups = if is_sentinel { &settings.sentinel_lookups } else { &settings.lookups };
        let connected = match address {
            Address::Tcp(endpoint) => {
                let addresses = lookups.resolve(endpoint).await.inspect_err(|_| *settings.silence.lock() = None)?;
                let secure = async |tcp: TcpStream| {
                    let peer = tcp.peer_addr().ok();
                    *settings.silence.lock() = connector.tls.as_ref().map(|_| SILENT_HANDSHAKE.to_owned());
                    let stream = connector.secure(endpoint, tcp).await;
                    *settings.silence.lock() = None;
                    greet(stream.map_err(no_tls)?, peer).await
                };
                settings.within_dial(connector.reach_at(addresses, secure)).await
            }
            #[cfg(unix)]
            Address::Unix(path) => {
                let open = async { tokio::net::UnixStream::connect(path).await.map_err(ConnectError::from) };
                settings.within_dial(async { greet(Box::new(open.await?), None).await }).await
            }
            #[cfg(not(unix))]
            Address::Unix(_) => Err(ConnectError::Protocol("this system has no Unix sockets: name a host").into()),
        };
        let silence = settings.silence.lock().take();
        connected.map_err(|error| match error.kind() {
            ErrorKind::Timeout => silence.map_or(error, unconnected),
            _ => error,
        })
    }

    async fn start(address: &Address, stream: kvdb_net::Connection) -> Result<Self> {
        let awaited = Arc::new(Mutex::new(None));
        let cleared = Arc::clone(&awaited);
        let tls_error = Arc::new(Mutex::new(None));
        let noted = Arc::clone(&tls_error);
        let on_read = move |read: &std::io::Result<()>| match read.as_ref().map_err(|error| tls_problem(error)) {
            Ok(()) => *cleared.lock() = None,
            Err(Some((kind, advice))) => *noted.lock() = Some(Error::new(kind, advice)),
            Err(None) => {}
        };
        let stream = Inspected { stream, on_read };
        // Configure the `redis` crate to send no commands by itself, and to leave all timeouts to the caller.
        let info = RedisConnectionInfo::default().set_skip_set_lib_name();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let started = MultiplexedConnection::new_with_config(&info, stream, config).await;
        let (calls, driver) = started.map_err(|error| broken(&error, Call::Read))?;
        Ok(Self {
            address: address.clone(),
            is_asking: false,
            peer: None,
            is_sentinel: false,
            calls,
            driver: tokio::spawn(driver),
            awaited,
            tls_error,
            hello: HashMap::new(),
        })
    }

    async fn log_in(&mut self, settings: &Settings) -> Result<()> {
        let config = &settings.config;
        let own = settings.sentinel_password.as_ref().filter(|_| self.is_sentinel);
        if let Some(credential) = own.or(settings.password.as_ref()) {
            let user = if own.is_some() { &config.sentinel_username } else { &config.username };
            let user = user.as_deref().filter(|name| !name.is_empty()).unwrap_or("default");
            let authenticate = async |password: &Secret| {
                self.greet(settings, cmd("AUTH").arg(user).arg(password.reveal())).await.map(drop)
            };
            let password = credential.current();
            match authenticate(&password).await {
                Err(error) if error == ErrorKind::Unauthenticated && credential.reload(&password) => {
                    authenticate(&credential.current()).await?;
                }
                // A Sentinel may need no login.
                Err(error) if error == ErrorKind::Unauthenticated && self.is_sentinel && own.is_none() => {}
                result => result?,
            }
        }
        let hello = self.greet(settings, cmd("HELLO").arg(2).arg("SETNAME").arg("kvdb")).await?;
        let fields = hello.into_map_iter().into_iter().flatten();
        self.hello = fields.filter_map(|(name, value)| text(name).ok().zip(text(value).ok())).collect();
        let version = self.field("version");
        if version.split('.').next().and_then(|major| major.parse::<u32>().ok()).is_none_or(|major| major < 7) {
            return Err(too_old(&format!("has version {version}")));
        }
        Ok(())
    }

    async fn greet(&self, settings: &Settings, command: &Cmd) -> Result<Value> {
        let reply = self.send(command, Call::Read).await.map_err(|error| match settings.connector.tls {
            None => Error::new(
                ErrorKind::Unavailable,
                format!("{}; if the server needs TLS, write rediss://", error.message()),
            ),
            Some(_) => error,
        })?;
        let Value::ServerError(error) = reply else { return Ok(reply) };
        let details = error.details().unwrap_or_default();
        Err(match self.refusal(&error) {
            known if known != ErrorKind::Internal => known,
            _ if details.starts_with("unknown command") || details.starts_with("wrong number of arguments") => {
                too_old("does not know HELLO, or AUTH with a user")
            }
            // The text of an unknown error can repeat the password.
            _ => Error::new(ErrorKind::Internal, "the login failed with an unknown error: see the log of the server"),
        })
    }

    fn refusal(&self, error: &ServerError) -> Error {
        if self.is_sentinel { refused_by_sentinel(error) } else { refused(error, Call::Read) }
    }

    /// Returns a field of the reply to HELLO, such as `role`.
    pub(crate) fn field(&self, name: &str) -> &str {
        self.hello.get(name).map_or("", String::as_str)
    }

    /// Sends a command once. An error reply of the server is returned as a value.
    pub(crate) async fn send(&self, command: &Cmd, call: Call) -> Result<Value> {
        let mut calls = self.calls.clone();
        let reply = if self.is_asking {
            let mut both = redis::pipe();
            both.cmd("ASKING").add_command(command.clone());
            calls.send_packed_commands(&both, 0, 2).await.map(|mut replies| replies.pop().unwrap_or_default())
        } else {
            calls.send_packed_command(command).await
        };
        reply.map_err(|error| broken(&error, call))
    }

    /// Sends a command that is safe to repeat.
    pub(crate) async fn ask(&self, command: &Cmd) -> Result<Value> {
        self.checked(self.send(command, Call::Read).await?)
    }

    /// Sends commands that are safe to repeat, in their order and in one round trip. Error replies are returned as values.
    pub(crate) async fn ask_all(&self, commands: &Pipeline) -> Result<Vec<Value>> {
        let replies = self.calls.clone().send_packed_commands(commands, 0, commands.len()).await;
        replies.map_err(|error| broken(&error, Call::Read))
    }

    pub(crate) fn checked(&self, reply: Value) -> Result<Value> {
        match reply {
            Value::ServerError(error) => Err(self.refusal(&error)),
            value => Ok(value),
        }
    }

    /// Records that a request of this size is awaiting its reply.
    pub(crate) fn expect_reply(&self, bytes: usize) {
        let mut awaited = self.awaited.lock();
        let awaited = awaited.get_or_insert_with(|| Awaited { since: Instant::now(), bytes });
        awaited.bytes = awaited.bytes.max(bytes);
    }

    pub(crate) fn is_silent(&self) -> bool {
        let patience = |bytes| SILENCE + Duration::from_secs((bytes / SLOWEST_RATE) as u64);
        self.awaited.lock().as_ref().is_some_and(|awaited| awaited.since.elapsed() >= patience(awaited.bytes))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.driver.is_finished()
    }

    /// Closes the connection. Calls that wait for a reply fail.
    pub(crate) fn close(&self) {
        self.driver.abort();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.close();
    }
}

fn too_old(what: &str) -> Error {
    invalid(format!("the server {what}; kvdb needs Redis 7.0 or later, or Valkey"))
}
