//! Opens the socket of a connection.

use std::io;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{ConnectError, Connection, Connector, Endpoint, invalid};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use crate::address::Address;

/// The options `keepalives*` and `tcp_user_timeout`. A zero leaves the default of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Keepalives {
    pub(crate) is_off: bool,
    pub(crate) idle: Duration,
    pub(crate) interval: Duration,
    pub(crate) count: u32,
    #[cfg_attr(not(any(target_os = "linux", target_os = "android")), expect(dead_code, reason = "only Linux has it"))]
    pub(crate) user_timeout: Duration,
}

impl Keepalives {
    fn apply(&self, socket: &SockRef<'_>) -> io::Result<()> {
        #[cfg(any(target_os = "linux", target_os = "android"))]
        if !self.user_timeout.is_zero() {
            socket.set_tcp_user_timeout(Some(self.user_timeout))?;
        }
        if self.is_off {
            return Ok(());
        }
        let mut probes = TcpKeepalive::new();
        if !self.idle.is_zero() {
            probes = probes.with_time(self.idle);
        }
        if !self.interval.is_zero() {
            probes = probes.with_interval(self.interval);
        }
        if self.count != 0 {
            probes = probes.with_retries(self.count);
        }
        socket.set_tcp_keepalive(&probes)
    }
}

/// Connects to a server. The IP addresses of a host get equal shares of `timeout`.
pub(crate) async fn open(address: &Address, keepalives: &Keepalives, timeout: Duration) -> Result<Connection> {
    match address.socket() {
        Some(path) => unix(&path).await.map_err(|error| {
            let path = path.replace('\0', "@");
            Error::new(
                ErrorKind::Unavailable,
                format!("the socket `{}` cannot be reached: {error}", path.escape_debug()),
            )
        }),
        None => Ok(Box::new(tcp(address, keepalives, timeout).await?)),
    }
}

#[cfg(unix)]
async fn unix(path: &str) -> io::Result<Connection> {
    Ok(Box::new(tokio::net::UnixStream::connect(path).await?))
}

#[cfg(not(unix))]
async fn unix(_path: &str) -> io::Result<Connection> {
    Err(io::ErrorKind::Unsupported.into())
}

async fn tcp(address: &Address, keepalives: &Keepalives, timeout: Duration) -> Result<TcpStream> {
    let endpoint = Endpoint { host: address.target(), port: address.port, tls: false };
    let stream = Connector { tls: None, server_name: None, timeout }.tcp(&endpoint).await?;
    keepalives.apply(&SockRef::from(&stream)).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidInput => {
            invalid("`keepalives_idle`, `keepalives_interval` or `keepalives_count` is too large for this system")
        }
        _ => ConnectError::Io(error).into(),
    })?;
    Ok(stream)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use kvdb_core::Options;

    use super::*;
    use crate::config::Extras;

    #[tokio::test]
    async fn the_options_reach_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = [listener.local_addr().unwrap().to_string()];
        let connect = async |options: &[(&str, u32)]| {
            let (config, extras) = Extras::read(&options.iter().copied().collect::<Options>()).unwrap();
            tcp(&Address::all(&endpoints, &extras.lists).unwrap()[0], &extras.keepalives, config.dial_timeout).await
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
        assert!(!SockRef::from(&connect(&[("keepalives", 0)]).await.unwrap()).keepalive().unwrap());
        assert_eq!(connect(&[("keepalives_count", 1000)]).await.unwrap_err(), ErrorKind::InvalidConfig);
    }
}
