//! Connecting to one endpoint.

use std::error::Error as StdError;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kvdb_core::{Error, ErrorKind, Retry};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{self, Instant};
use tokio_rustls::TlsConnector;

use crate::addresses::{avoid, resolve};
use crate::endpoint::Endpoint;
use crate::error::root_cause;
use crate::tls::{tls_error, tls_problem};

/// How long to wait for an address before also trying the next one. RFC 8305, section 5, recommends 250 ms for TCP alone.
const HEAD_START: Duration = Duration::from_millis(500);

/// The time before the first TCP keepalive probe, and between probes. Load balancers forget a connection that is idle for a minute
/// or so, and the next write would be ambiguous.
const KEEPALIVE_PERIOD: Duration = Duration::from_secs(15);

/// The I/O traits that an open connection implements.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An open connection, with or without TLS.
pub type Connection = Box<dyn Io>;

/// The reason why connecting failed. No request was sent. The message includes the cause, so the error has no `source`.
#[derive(Debug, derive_more::Display)]
pub enum ConnectError {
    /// The host has no address, cannot be reached, or broke the connection.
    #[display("{}", root_cause(_0))]
    Io(io::Error),
    /// The TLS handshake failed, for example because one side rejected the other's certificate.
    #[display("TLS: {_0}")]
    Tls(rustls::Error),
    /// The server closed the connection instead of replying. The text is the likely reason.
    Closed(&'static str),
    /// The server speaks another protocol.
    Protocol(&'static str),
    /// The server did not reply in this time.
    #[display("no reply within {_0:?}")]
    Timeout(Duration),
    /// The DNS did not reply in time. The text names the hosts.
    DnsTimeout(String),
}

impl StdError for ConnectError {}

impl From<io::Error> for ConnectError {
    /// Extracts TLS errors, which arrive wrapped in I/O errors.
    fn from(error: io::Error) -> Self {
        match tls_error(&error) {
            Some(rustls::Error::InvalidMessage(_)) => {
                Self::Protocol("the server does not speak TLS: write http:// in front of the endpoint")
            }
            Some(tls) => Self::Tls(tls.clone()),
            None => Self::Io(error),
        }
    }
}

impl From<ConnectError> for Error {
    fn from(error: ConnectError) -> Self {
        if let Some((kind, advice)) = tls_problem(&error) {
            return Self::new(kind, advice).with_source(error);
        }
        match error {
            ConnectError::Protocol(message) => Self::new(ErrorKind::InvalidConfig, message),
            ConnectError::Timeout(limit) => {
                Self::new(ErrorKind::Timeout, format!("the server did not reply within {limit:?}"))
                    .with_retry(Retry::Safe)
            }
            ConnectError::DnsTimeout(message) => Self::new(ErrorKind::Timeout, message).with_retry(Retry::Safe),
            _ => Self::new(ErrorKind::Unavailable, format!("the server cannot be reached: {error}")),
        }
    }
}

/// How to connect to servers.
#[derive(Clone, Debug)]
pub struct Connector {
    /// The trusted CAs and the client's certificate, or `None` for plaintext connections.
    pub tls: Option<Arc<ClientConfig>>,
    /// The name to expect in the server's certificate. Defaults to the endpoint's host.
    pub server_name: Option<ServerName<'static>>,
    /// How long connecting may take, for all addresses of a host together.
    pub timeout: Duration,
}

impl Connector {
    /// Connects and performs the TLS handshake, if any.
    ///
    /// Wrap this call and the first request to the server in one [`within`], so that they share a timeout.
    ///
    /// # Errors
    /// Fails if none of the host's addresses can be used.
    ///
    /// # Cancel safety
    /// Dropping the future leaves no connection open.
    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, ConnectError> {
        self.reach(endpoint, |tcp| self.secure(endpoint, tcp)).await
    }

    /// Turns on TCP keepalive, and adds TLS if the connector has it.
    pub async fn secure(&self, endpoint: &Endpoint, tcp: TcpStream) -> Result<Connection, ConnectError> {
        let probes = TcpKeepalive::new().with_time(KEEPALIVE_PERIOD);
        #[cfg(not(any(target_os = "openbsd", target_os = "solaris")))]
        let probes = probes.with_interval(KEEPALIVE_PERIOD);
        // A system without these options still works.
        let _ = SockRef::from(&tcp).set_tcp_keepalive(&probes);
        let Some(tls) = &self.tls else { return Ok(Box::new(tcp)) };
        let name = match &self.server_name {
            Some(name) => name.clone(),
            None => ServerName::try_from(endpoint.host.clone())
                .map_err(|_| ConnectError::Protocol("no certificate can have the name of the endpoint's host"))?,
        };
        match TlsConnector::from(Arc::clone(tls)).connect(name, tcp).await {
            Ok(stream) => Ok(Box::new(stream)),
            // A server without TLS does not understand the handshake.
            Err(error) if is_closed(&error) => Err(ConnectError::Closed(
                "the server closed the connection in the TLS handshake: if it has no TLS, write http:// in front of the \
                 endpoint",
            )),
            Err(error) => Err(error.into()),
        }
    }

    /// Connects to the host's addresses in turn, runs `greet` on each connection, and returns the first successful result.
    ///
    /// If an address is slow, the next one is tried concurrently. Later connections avoid the addresses that came
    /// before the winner.
    ///
    /// # Errors
    /// Returns the last error from `greet`, or the last TCP error if no address accepted a connection.
    pub async fn reach<T, E: From<ConnectError>, F: Future<Output = Result<T, E>>>(
        &self,
        endpoint: &Endpoint,
        greet: impl Fn(TcpStream) -> F,
    ) -> Result<T, E> {
        let addresses = resolve(&endpoint.host, endpoint.port).await.map_err(ConnectError::from)?;
        self.reach_at(addresses, greet).await
    }

    /// Like [`Connector::reach`], for a host that has been resolved.
    pub async fn reach_at<T, E: From<ConnectError>, F: Future<Output = Result<T, E>>>(
        &self,
        addresses: Vec<SocketAddr>,
        greet: impl Fn(TcpStream) -> F,
    ) -> Result<T, E> {
        let head_start = HEAD_START.min(self.timeout / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX));
        let start = Instant::now();
        let greet = &greet;
        let attempt = |address| async move {
            let connecting = async { Ok::<_, ConnectError>(TcpStream::connect(address).await?) };
            let tcp = time::timeout(self.timeout.saturating_sub(start.elapsed()), connecting).await;
            let tcp = tcp.map_err(|_| ConnectError::Timeout(self.timeout))??;
            tcp.set_nodelay(true)?;
            Ok(greet(tcp).await.map(|greeted| (address, greeted)))
        };
        let mut untried = addresses.iter().copied();
        let mut attempts = FuturesUnordered::new();
        let mut unreached = ConnectError::Io(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
        let mut refused = None;
        loop {
            attempts.extend(untried.next().map(attempt));
            let ended = match untried.len() {
                0 => Ok(attempts.next().await),
                _ => time::timeout(head_start, attempts.next()).await,
            };
            match ended {
                Ok(Some(Ok(Ok((winner, greeted))))) => {
                    addresses.iter().copied().take_while(|address| *address != winner).for_each(avoid);
                    return Ok(greeted);
                }
                Ok(Some(Ok(Err(error)))) => refused = Some(error),
                Ok(Some(Err(error))) => unreached = error,
                Ok(None) => return Err(refused.unwrap_or_else(|| unreached.into())),
                Err(_) => {}
            }
        }
    }
}

/// Returns whether the server closed the connection. The client sees either EOF or a reset, depending on how much the
/// server had read.
pub(crate) fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

impl ConnectError {
    /// Returns whether the server ended the connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self, Self::Io(error) if is_closed(error))
    }

    /// Returns whether the server or the DNS did not reply in time.
    #[must_use]
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout(_) | Self::DnsTimeout(_))
    }
}

/// Runs a connection attempt with a time limit.
///
/// # Errors
/// Returns the attempt's error, or [`ConnectError::Timeout`] if the limit is exceeded.
pub async fn within<T, E: From<ConnectError>>(
    limit: Duration,
    attempt: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    time::timeout(limit, attempt).await.unwrap_or_else(|_| Err(ConnectError::Timeout(limit).into()))
}

/// Like [`within`], for a limit that users can raise.
///
/// # Errors
/// Returns the attempt's error, or a `Timeout` that names `option` if the limit is exceeded.
pub async fn within_option<T>(
    option: &str,
    limit: Duration,
    attempt: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let began = Instant::now();
    within(limit, attempt).await.map_err(|error| {
        if error != ErrorKind::Timeout || began.elapsed() < limit {
            return error;
        }
        let message = format!("{}; if it is only slow, raise {option}", error.message());
        Error::new(ErrorKind::Timeout, message).with_retry(error.retry())
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    async fn tcp(endpoint: &Endpoint) -> TcpStream {
        connector().reach(endpoint, |tcp| async { Ok::<_, ConnectError>(tcp) }).await.unwrap()
    }

    fn connector() -> Connector {
        Connector { tls: None, server_name: None, timeout: LIMIT }
    }

    async fn listen() -> (TcpListener, Endpoint) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, Endpoint { host: "localhost".to_owned(), port, tls: false })
    }

    #[tokio::test]
    async fn every_address_of_a_host_is_tried() {
        // `localhost` may be ::1 first.
        let (listener, endpoint) = listen().await;
        let connector = connector();
        let (connection, accepted) = tokio::join!(connector.connect(&endpoint), listener.accept());
        connection.unwrap().write_all(b"hello").await.unwrap();
        let mut read = [0; 5];
        accepted.unwrap().0.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"hello");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_idle_connection_sends_a_keepalive_probe_every_15_seconds() {
        let (_listener, endpoint) = listen().await;
        let tcp = tcp(&endpoint).await;
        let socket = SockRef::from(&tcp).try_clone().unwrap();
        let _connection = connector().secure(&endpoint, tcp).await.unwrap();
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(15));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(15));
    }

    /// Returns two servers that accept connections, and one name for both.
    async fn two_servers() -> ([TcpListener; 2], Endpoint) {
        let (first, endpoint) = listen().await;
        let servers = [first, listen().await.0];
        let addresses = servers.iter().map(|server| server.local_addr().unwrap()).collect();
        crate::set_addresses(&endpoint.host, endpoint.port, addresses);
        (servers, endpoint)
    }

    async fn reached(endpoint: &Endpoint) -> std::net::SocketAddr {
        tcp(endpoint).await.peer_addr().unwrap()
    }

    async fn read_greeting(mut tcp: TcpStream) -> Result<u8, ConnectError> {
        Ok(tcp.read_u8().await?)
    }

    #[tokio::test]
    async fn connections_stay_with_one_address_until_it_is_avoided() {
        let (servers, endpoint) = two_servers().await;
        for server in servers.iter().cycle().take(3) {
            let address = server.local_addr().unwrap();
            assert_eq!([reached(&endpoint).await, reached(&endpoint).await], [address; 2]);
            avoid(address);
            avoid(address);
        }
    }

    #[tokio::test]
    async fn a_frozen_server_is_overtaken_and_then_avoided() {
        let ([_frozen, healthy], endpoint) = two_servers().await;
        let connector = connector();
        let server = async { healthy.accept().await.unwrap().0.write_u8(2).await.unwrap() };
        let (greeting, ()) = tokio::join!(connector.reach(&endpoint, read_greeting), server);
        assert_eq!(greeting.unwrap(), 2);
        assert_eq!(reached(&endpoint).await, healthy.local_addr().unwrap());
    }

    #[tokio::test]
    async fn a_slow_server_stays_in_the_race() {
        let ([slow, frozen], endpoint) = two_servers().await;
        let connector = connector();
        let server = async {
            let _second_attempt = frozen.accept().await.unwrap();
            slow.accept().await.unwrap().0.write_u8(1).await.unwrap();
            std::future::pending().await
        };
        let greeting = tokio::select! {
            greeting = connector.reach(&endpoint, read_greeting) => greeting,
            never = server => never,
        };
        assert_eq!(greeting.unwrap(), 1);
    }

    #[tokio::test]
    async fn the_refusal_of_a_server_is_reported_before_an_address_without_a_server() {
        let ([_refusing, dead], endpoint) = two_servers().await;
        drop(dead);
        let refuse = |_| async { Err::<(), _>(ConnectError::Protocol("not this store")) };
        assert_eq!(connector().reach(&endpoint, refuse).await.unwrap_err().to_string(), "not this store");
    }

    #[tokio::test]
    async fn a_failed_attempt_has_a_kind_and_may_be_repeated() {
        let (listener, endpoint) = listen().await;
        drop(listener);
        let error = Error::from(connector().connect(&endpoint).await.err().unwrap());
        assert_eq!((error.kind(), error.retry()), (&ErrorKind::Unavailable, Retry::Safe), "{error:?}");
        let limit = Duration::from_millis(1);
        let silent = within(limit, std::future::pending::<Result<(), ConnectError>>()).await.unwrap_err();
        assert_eq!(silent.to_string(), "no reply within 1ms");
        assert_eq!(*Error::from(silent).kind(), ErrorKind::Timeout);
    }

    #[tokio::test]
    async fn a_server_without_tls_is_recognised_however_it_replies() {
        let options = crate::TlsOptions { insecure_skip_verify: true, ..Default::default() };
        let connector = Connector { tls: Some(Arc::new(options.client_config().unwrap())), ..connector() };
        for reply in [&b""[..], b"HTTP/1.1 400 Bad Request\r\n\r\n"] {
            let (listener, endpoint) = listen().await;
            let server = async {
                let mut connection = listener.accept().await.unwrap().0;
                connection.write_all(reply).await.unwrap();
            };
            let (connection, ()) = tokio::join!(connector.connect(&endpoint), server);
            let error = connection.err().unwrap();
            assert!(error.to_string().contains("write http://"), "{error}");
        }
    }
}
