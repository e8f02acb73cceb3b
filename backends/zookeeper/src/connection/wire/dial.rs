//! Finds a server that opens or resumes a session, and makes short connections to single servers.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, TryFutureExt as _};
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{ConnectError, Connector, Endpoint, Lookups, avoid, invalid, within, within_option};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::link::{Hello, Link};
use super::session::Pace;
use crate::connection::login::Login;
use crate::error::unreached;

/// The next endpoint is dialled, too, if the earlier ones haven't granted a session within this time.
const NEXT_ENDPOINT: Duration = Duration::from_millis(200);

/// The limit on the reply to a four-letter command.
const COMMAND_REPLY_BYTES: u64 = 64 << 10;

/// How to reach a handle's servers and log in.
pub(crate) struct Dialer {
    endpoints: Mutex<Vec<Endpoint>>,
    connector: Connector,
    pub(crate) lookups: Lookups,
    pub(crate) login: Option<Login>,
    /// The index of the endpoint to dial first. It starts at random, so that handles spread over the servers.
    preferred: AtomicUsize,
    /// Where the last session has connected, and a hash of that server's address, which is 0 until then.
    last: Mutex<Option<Place>>,
    last_server: AtomicU64,
}

/// The server of a connection.
#[derive(Clone)]
pub(super) struct Place {
    index: usize,
    endpoint: Endpoint,
    peer: SocketAddr,
    /// All addresses of the endpoint.
    addresses: Vec<SocketAddr>,
}

pub(super) struct Dialed {
    pub(super) link: Link,
    pub(super) place: Place,
}

/// An endpoint, or one of its addresses.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) endpoint: Endpoint,
    pub(crate) address: Option<SocketAddr>,
    /// Whether the last session has connected to it.
    pub(crate) is_current: bool,
}

impl From<Endpoint> for Target {
    fn from(endpoint: Endpoint) -> Self {
        Self { endpoint, address: None, is_current: false }
    }
}

impl Dialer {
    pub(crate) fn new(endpoints: Vec<Endpoint>, connector: Connector, login: Option<Login>) -> Self {
        Self {
            preferred: AtomicUsize::new(rand::random_range(0..endpoints.len().max(1))),
            endpoints: Mutex::new(endpoints),
            lookups: Lookups::new(connector.timeout),
            connector,
            login,
            last: Mutex::default(),
            last_server: AtomicU64::new(0),
        }
    }

    /// Returns `dial_timeout`.
    pub(crate) const fn timeout(&self) -> Duration {
        self.connector.timeout
    }

    pub(crate) const fn uses_tls(&self) -> bool {
        self.connector.tls.is_some()
    }

    pub(crate) fn endpoints(&self) -> Vec<Endpoint> {
        self.endpoints.lock().clone()
    }

    /// Open sessions keep their endpoints.
    pub(crate) fn set_endpoints(&self, endpoints: Vec<Endpoint>) {
        *self.endpoints.lock() = endpoints;
    }

    /// Returns a number that differs between servers, for the one that a session has last connected to.
    pub(crate) fn last_server(&self) -> u64 {
        self.last_server.load(Relaxed)
    }

    /// Returns the endpoints. The one in use is replaced by its addresses, because each may be another server.
    pub(crate) fn servers(&self) -> Vec<Target> {
        let last = self.last.lock().clone();
        let mut targets = Vec::new();
        for endpoint in self.endpoints() {
            let Some(Place { peer, addresses, .. }) = last.as_ref().filter(|last| last.endpoint == endpoint) else {
                targets.push(endpoint.into());
                continue;
            };
            // One server often has an address of each IP version.
            for address in addresses.iter().filter(|address| address.is_ipv4() == peer.is_ipv4()) {
                targets.push(Target {
                    endpoint: endpoint.clone(),
                    address: Some(*address),
                    is_current: address == peer,
                });
            }
        }
        targets
    }

    /// Makes the next dial try this server last.
    pub(super) fn leave(&self, place: &Place) {
        avoid(place.peer);
        // Another session may have moved on already.
        let _ = self.preferred.compare_exchange(place.index, place.index + 1, Relaxed, Relaxed);
    }

    /// Dials each endpoint once, until one has granted the session and accepted the login.
    ///
    /// # Errors
    /// Returns `LeaseNotFound` if the session to resume has expired, and `Unauthenticated` if a certificate or the login is refused.
    pub(super) async fn dial(&self, endpoints: &[Endpoint], hello: &Hello) -> Result<Dialed> {
        let turn = tokio::sync::Mutex::new(());
        let first = self.preferred.load(Relaxed);
        let mut untried = endpoints.iter().enumerate().cycle().skip(first).take(endpoints.len()).peekable();
        let mut pending = FuturesUnordered::new();
        let mut failure: Option<Error> = None;
        loop {
            pending.extend(untried.next().map(|(index, endpoint)| self.dial_endpoint(index, endpoint, hello, &turn)));
            let names = pending.len();
            let ended = tokio::select! {
                biased;
                ended = pending.next() => ended,
                () = sleep(NEXT_ENDPOINT), if untried.peek().is_some() => continue,
                // A name without an answer must not hide another server's error, or delay the next attempt.
                () = self.lookups.until_stuck(names), if failure.is_some() => None,
            };
            match ended {
                Some(Ok(dialed)) => {
                    self.choose(&dialed.place);
                    return Ok(dialed);
                }
                Some(Err(expired)) if expired == ErrorKind::LeaseNotFound => return Err(expired),
                Some(Err(error)) => failure = failure.into_iter().chain([error]).max_by_key(significance),
                None => return Err(failure.unwrap_or_else(|| invalid("there is no endpoint"))),
            }
        }
    }

    fn choose(&self, place: &Place) {
        let mut hasher = DefaultHasher::new();
        place.peer.hash(&mut hasher);
        self.preferred.store(place.index, Relaxed);
        *self.last.lock() = Some(place.clone());
        self.last_server.store(hasher.finish(), Relaxed);
    }

    /// A server that resumes a session takes it from any other, so only the dial that has the `turn` may ask for that.
    async fn dial_endpoint(
        &self,
        index: usize,
        endpoint: &Endpoint,
        hello: &Hello,
        turn: &tokio::sync::Mutex<()>,
    ) -> Result<Dialed> {
        let addresses = self.lookups.resolve(endpoint).await?;
        let limit = hello.resumes().map_or(self.timeout(), |timeout| Pace::new(self.timeout(), timeout).silence);
        let greet = async |tcp: TcpStream| {
            // The system has no address for a connection that the server has reset.
            let peer = tcp.peer_addr().map_err(|_| unreached(ConnectError::Closed("the connection was reset")))?;
            let securing = async { self.connector.secure(endpoint, tcp).await.map_err(unreached) };
            let stream = within_option("`dial_timeout`", self.timeout(), securing).await?;
            let _turn = if hello.resumes().is_some() { Some(turn.lock().await) } else { None };
            let opening = async {
                let mut link = Link::greet(stream, hello).await?;
                link.log_in(self.login.as_ref()).await?;
                Ok(link)
            };
            let link = within_option("`dial_timeout`", limit, opening).await?;
            Ok(Dialed { link, place: Place { index, endpoint: endpoint.clone(), peer, addresses: addresses.clone() } })
        };
        let password = self.login.as_ref().map(Login::password);
        match self.reach(addresses.clone(), &greet).await {
            Err(error)
                if self.login.as_ref().zip(password).is_some_and(|(login, old)| login.has_replaced(&old, &error)) =>
            {
                self.reach(addresses.clone(), &greet).await
            }
            dialed => dialed,
        }
    }

    /// Like [`Connector::reach_at`]. A full server can close a connection before TCP reports it as open.
    async fn reach<T, F: Future<Output = Result<T>>>(
        &self,
        addresses: Vec<SocketAddr>,
        greet: impl Fn(TcpStream) -> F,
    ) -> Result<T> {
        let greet = |tcp| greet(tcp).map_err(Unreached);
        self.connector.reach_at(addresses, greet).await.map_err(|Unreached(error)| error)
    }

    /// Opens a session on one server, without logging in. The caller must close it.
    ///
    /// # Errors
    /// Returns `Timeout` if the server takes longer than `limit`, not counting the DNS lookup.
    pub(crate) async fn open_link(&self, target: &Target, timeout: Duration, limit: Duration) -> Result<Link> {
        self.greet(target, &Hello::new(timeout), limit).await
    }

    /// Returns whether a session of one server can move to the other, which is possible only within an ensemble.
    ///
    /// # Errors
    /// Same as [`Dialer::open_link`].
    pub(crate) async fn share_sessions(&self, one: &Target, other: &Target) -> Result<bool> {
        let limit = self.timeout();
        let first = self.open_link(one, limit, limit).await?;
        match self.greet(other, &Hello::resume(first.greeting.clone(), 0), limit).await {
            Ok(moved) => {
                moved.close().await;
                Ok(true)
            }
            Err(error) => {
                first.close().await;
                if error == ErrorKind::LeaseNotFound { Ok(false) } else { Err(error) }
            }
        }
    }

    async fn greet(&self, target: &Target, hello: &Hello, limit: Duration) -> Result<Link> {
        let greet = async |tcp| {
            Link::greet(self.connector.secure(&target.endpoint, tcp).await.map_err(unreached)?, hello).await
        };
        let addresses = match target.address {
            Some(address) => vec![address],
            None => self.lookups.resolve(&target.endpoint).await?,
        };
        within_option("`dial_timeout`", limit, self.reach(addresses, greet)).await
    }

    /// Sends a four-letter command, and returns the reply.
    ///
    /// # Errors
    /// Same as [`Dialer::open_link`].
    pub(crate) async fn command(&self, endpoint: &Endpoint, command: &str, limit: Duration) -> Result<String> {
        let ask = |tcp| async move {
            let mut stream = self.connector.secure(endpoint, tcp).await?;
            stream.write_all(command.as_bytes()).await?;
            let mut reply = Vec::new();
            // It does not matter how the server ends the connection after its reply.
            match stream.take(COMMAND_REPLY_BYTES).read_to_end(&mut reply).await {
                Err(error) if reply.is_empty() => Err(error.into()),
                _ => Ok::<_, ConnectError>(String::from_utf8_lossy(&reply).into_owned()),
            }
        };
        let addresses = self.lookups.resolve(endpoint).await?;
        within(limit, self.connector.reach_at(addresses, ask)).await.map_err(unreached)
    }
}

/// An error that names the likely causes of a closed connection.
struct Unreached(Error);

impl From<ConnectError> for Unreached {
    fn from(error: ConnectError) -> Self {
        Self(unreached(error))
    }
}

/// Ranks the errors of different servers. One that will repeat says more than a refusal, and that says more than silence.
fn significance(error: &Error) -> u8 {
    match error.retry() {
        Retry::Never => 2,
        _ => u8::from(*error != ErrorKind::Timeout),
    }
}
