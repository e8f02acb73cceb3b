//! Opens the socket of a connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::{ConnectError, Connection, Connector, Endpoint, Lookups, SharedError, invalid, within_option};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::config::PostgresConfig;
use crate::config::address::Address;

/// Where the connections of one login go. A login can take several attempts, and all of them go to the same IP address.
pub(crate) enum Route {
    /// The path of a unix socket.
    Unix(String),
    Tcp {
        peer: SocketAddr,
        /// Whether the host has other addresses of the same IP version, which may be other servers.
        has_siblings: bool,
        /// The connection for the first attempt.
        unused: Option<TcpStream>,
    },
}

impl Route {
    /// Returns the next connection.
    pub(crate) async fn open(&mut self, config: &PostgresConfig) -> Result<Connection> {
        match self {
            Self::Unix(path) => unix(path).await.map_err(|error| {
                let path = path.replace('\0', "@");
                let message = format!("the socket `{}` cannot be reached: {error}", path.escape_debug());
                Error::new(ErrorKind::Unavailable, message)
            }),
            Self::Tcp { peer, unused, .. } => {
                let stream = match unused.take() {
                    Some(stream) => stream,
                    None => TcpStream::connect(*peer).await.map_err(ConnectError::Io)?,
                };
                configure(&stream, config)?;
                Ok(Box::new(stream))
            }
        }
    }

    pub(crate) const fn has_siblings(&self) -> bool {
        matches!(self, Self::Tcp { has_siblings: true, .. })
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        match self {
            Self::Unix(_) => None,
            Self::Tcp { peer, .. } => Some(*peer),
        }
    }
}

/// Runs a step of a connection attempt within `dial_timeout`.
pub(crate) async fn within_dial<T>(dial_timeout: Duration, step: impl Future<Output = Result<T>>) -> Result<T> {
    within_option("`dial_timeout` or `connect_timeout`", dial_timeout, step).await
}

/// Runs `greet` on the host's IP addresses, and returns the first success. `timeout` starts after the lookup.
///
/// # Errors
/// If all addresses fail, prefers a permanent error, such as a missing store, to a replica's rejection.
pub(crate) async fn reach<T, F: Future<Output = Result<T>>>(
    address: &Address,
    lookups: &Lookups,
    timeout: Duration,
    greet: impl Fn(Route) -> F,
) -> Result<T> {
    if let Some(path) = address.socket() {
        return within_dial(timeout, greet(Route::Unix(path))).await;
    }
    let addresses = &resolve(address, lookups).await?;
    let lasting = &Mutex::new(None);
    let greet = &greet;
    let greet = |tcp: TcpStream| async move {
        let peer = tcp.peer_addr().map_err(ConnectError::Io)?;
        let has_siblings = addresses.iter().any(|other| *other != peer && other.is_ipv4() == peer.is_ipv4());
        greet(Route::Tcp { peer, has_siblings, unused: Some(tcp) }).await.map_err(|error| match error.retry() {
            Retry::Never => lasting.lock().insert(SharedError::new(error)).error(),
            _ => error,
        })
    };
    let connector = Connector { tls: None, server_name: None, timeout };
    let reached = within_dial(timeout, connector.reach_at(addresses.clone(), greet)).await;
    reached.map_err(|error| lasting.lock().as_ref().map_or(error, SharedError::error))
}

pub(crate) async fn resolve(address: &Address, lookups: &Lookups) -> Result<Vec<SocketAddr>> {
    Ok(lookups.resolve(&Endpoint { host: address.target(), port: address.port, tls: false }).await?)
}

#[cfg(unix)]
async fn unix(path: &str) -> io::Result<Connection> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
async fn unix(_path: &str) -> io::Result<Connection> {
    Err(io::ErrorKind::Unsupported.into())
}

fn configure(stream: &TcpStream, config: &PostgresConfig) -> Result<()> {
    stream.set_nodelay(true).map_err(ConnectError::Io)?;
    set_keepalives(&SockRef::from(stream), config).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => {
            invalid("`keepalives_idle`, `keepalives_interval` or `keepalives_count` is too large for this system")
        }
        _ => ConnectError::Io(error).into(),
    })
}

/// Applies the options `keepalives*` and `tcp_user_timeout`. A zero leaves the default of the operating system.
fn set_keepalives(socket: &SockRef<'_>, config: &PostgresConfig) -> io::Result<()> {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    if !config.tcp_user_timeout.is_zero() {
        socket.set_tcp_user_timeout(Some(config.tcp_user_timeout))?;
    }
    if !config.keepalives {
        return Ok(());
    }
    let mut keepalive = TcpKeepalive::new();
    if cfg!(windows) {
        // Windows sets both durations together, and socket2 passes a missing one as zero. These are the system's defaults:
        // see <https://learn.microsoft.com/en-us/windows/win32/winsock/sio-keepalive-vals>.
        keepalive = keepalive.with_time(Duration::from_hours(2)).with_interval(Duration::from_secs(1));
    }
    if !config.keepalives_idle.is_zero() {
        keepalive = keepalive.with_time(config.keepalives_idle);
    }
    if !config.keepalives_interval.is_zero() {
        keepalive = keepalive.with_interval(config.keepalives_interval);
    }
    if config.keepalives_count != 0 {
        keepalive = keepalive.with_retries(config.keepalives_count);
    }
    socket.set_tcp_keepalive(&keepalive)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use kvdb_core::Options;

    use super::*;

    #[tokio::test]
    async fn the_options_reach_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let connect = async |options: &[(&str, u32)]| {
            let config = PostgresConfig::read(&options.iter().copied().collect::<Options>()).unwrap();
            let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            configure(&stream, &config).map(|()| stream)
        };
        let all =
            [("keepalives_idle", 7), ("keepalives_interval", 8), ("keepalives_count", 3), ("tcp_user_timeout", 9000)];
        let stream = connect(&all).await.unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(7));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(8));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(9)));
        let stream = connect(&[]).await.unwrap();
        let socket = SockRef::from(&stream);
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(15));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(15));
        assert!(!SockRef::from(&connect(&[("keepalives", 0)]).await.unwrap()).keepalive().unwrap());
        assert_eq!(connect(&[("keepalives_count", 1000)]).await.unwrap_err(), ErrorKind::InvalidConfig);
    }
}
