//! Direct connections that bypass `zookeeper-client` to get what it does not report: the session timeout bounds, the reason
//! for a failed connection, and an individual server's status.

use std::io;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{ConnectError, Connection, Connector, Endpoint, within, within_option};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::NOWHERE;

const REPLY_BYTES: u64 = 64 << 10;

/// An empty session password.
const PASSWORD: [u8; 16] = [0; 16];

/// A short-lived session for a single query.
struct Probe {
    stream: Connection,
    timeout: Duration,
    id: u64,
}

impl Probe {
    async fn open(connector: &Connector, endpoint: &Endpoint, wanted: Duration) -> Result<Self, ConnectError> {
        connector
            .reach(endpoint, |tcp| async move { Self::greet(connector.secure(endpoint, tcp).await?, wanted).await })
            .await
    }

    async fn greet(mut stream: Connection, wanted: Duration) -> Result<Self, ConnectError> {
        let wanted = i32::try_from(wanted.as_millis()).unwrap_or(i32::MAX);
        // Version and last zxid, timeout, session id, password, read only.
        stream.write_all(&sized(&[&[0; 12], &wanted.to_be_bytes(), &[0; 8], &sized(&[&PASSWORD]), &[0]])).await?;
        let (length, version, granted) = (stream.read_u32().await?, stream.read_u32().await?, stream.read_u32().await?);
        if !(20..=256).contains(&length) || version != 0 {
            return Err(io::Error::other("the reply is not from ZooKeeper: check the endpoints and any gateway").into());
        }
        if granted == 0 {
            // The session expired before the busy server could reply.
            return Err(ConnectError::Closed("the server ended the new session immediately"));
        }
        let id = stream.read_u64().await?;
        stream.read_exact(&mut vec![0; length as usize - 16]).await?;
        Ok(Self { stream, timeout: Duration::from_millis(granted.into()), id })
    }

    /// Sends closeSession, with the transaction id 2. If it gets lost, the session times out.
    async fn close(&mut self) {
        if self.stream.write_all(&[8_i32, 2, -11].map(i32::to_be_bytes).concat()).await.is_ok() {
            let _ = self.stream.flush().await;
        }
    }
}

/// Concatenates `parts` and prepends their total length.
fn sized(parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    [&i32::try_from(bytes.len()).unwrap_or_default().to_be_bytes()[..], &bytes].concat()
}

/// Opens a session with this timeout and closes it. Returns the timeout that the server grants.
///
/// # Errors
/// `Timeout` if the server does not reply in time, `Unauthenticated` if one side does not accept the other's
/// certificate.
pub(crate) async fn granted_timeout(connector: &Connector, endpoint: &Endpoint, wanted: Duration) -> Result<Duration> {
    let opening = async { Probe::open(connector, endpoint, wanted).await.map_err(explain) };
    let mut probe = within_option("`dial_timeout`", connector.timeout, opening).await?;
    probe.close().await;
    Ok(probe.timeout)
}

/// Returns the low byte of a server's id, taken from the high byte of a session id. `srvr` does not report the id.
pub(crate) async fn server_id(connector: &Connector, endpoint: &Endpoint, limit: Duration) -> Option<u64> {
    let mut probe = within(limit, Probe::open(connector, endpoint, limit)).await.ok()?;
    probe.close().await;
    Some(probe.id >> 56)
}

/// Returns a server's zxid after the refused write of [`crate::client::Sessions::catch_up`].
pub(crate) async fn present_zxid(connector: &Connector, endpoint: &Endpoint) -> Result<i64, ConnectError> {
    const NO_NODE: i32 = -101;
    let asking = async {
        let mut probe = Probe::open(connector, endpoint, connector.timeout).await?;
        // setData with the transaction id 1: path, data, version.
        let header = [1, 5].map(i32::to_be_bytes).concat();
        let request = sized(&[&header, &sized(&[NOWHERE.as_bytes()]), &sized(&[]), &i32::MAX.to_be_bytes()]);
        let stream = &mut probe.stream;
        stream.write_all(&request).await?;
        // Length and transaction id, zxid, error.
        let (_, zxid, error) = (stream.read_i64().await?, stream.read_i64().await?, stream.read_i32().await?);
        probe.close().await;
        let _ = probe.stream.read_i32().await;
        if error == NO_NODE { Ok(zxid) } else { Err(ConnectError::Closed("the server reports no zxid")) }
    };
    within(connector.timeout, asking).await
}

/// Adds likely causes to a connection error, because a server at its connection limit closes connections without a reason.
fn explain(error: ConnectError) -> Error {
    // The default advice mentions `server_name`, which this store does not support.
    if let Some((kind, advice)) = kvdb_net::tls_problem(&error)
        && advice.contains("`server_name`")
    {
        let advice = "the server's certificate is for other names: use one of them as the endpoint's host";
        return Error::new(kind, advice).with_source(error);
    }
    if !error.is_closed() && !matches!(error, ConnectError::Closed(_)) {
        return error.into();
    }
    let message = format!(
        "the server closed the new connection: it is not serving, its port expects TLS (`zk+https://`), or this host has all \
         connections that its `maxClientCnxns` allows, 60 by default ({error})"
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// Sends a four-letter command and returns the reply.
///
/// # Errors
/// Same as [`granted_timeout`], but times out after `limit`.
pub(crate) async fn command(
    connector: &Connector,
    endpoint: &Endpoint,
    command: &str,
    limit: Duration,
) -> Result<String> {
    let ask = |tcp| async move {
        let mut stream = connector.secure(endpoint, tcp).await?;
        stream.write_all(command.as_bytes()).await?;
        let mut reply = Vec::new();
        // It does not matter how the server ends the connection after its reply.
        match stream.take(REPLY_BYTES).read_to_end(&mut reply).await {
            Err(error) if reply.is_empty() => Err(error.into()),
            _ => Ok::<_, ConnectError>(String::from_utf8_lossy(&reply).into_owned()),
        }
    };
    within(limit, connector.reach(endpoint, ask)).await.map_err(explain)
}

#[cfg(test)]
mod tests {
    use kvdb_core::{ErrorKind, Retry};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_session_that_expires_before_the_reply_can_be_asked_for_again() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint =
            Endpoint { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port(), tls: false };
        let connector = Connector { tls: None, server_name: None, timeout: Duration::from_secs(60) };
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&[37_i32, 0, 0].map(i32::to_be_bytes).concat()).await.unwrap();
            stream
        };
        let (granted, _stream) = tokio::join!(granted_timeout(&connector, &endpoint, Duration::from_millis(1)), server);
        let error = granted.unwrap_err();
        assert_eq!((error.kind(), error.retry()), (&ErrorKind::Unavailable, Retry::Safe));
    }
}

#[cfg(test)]
mod advice_tests {
    use super::*;

    #[test]
    fn the_advice_for_a_wrong_name_needs_no_option_that_this_store_rejects() {
        let error = explain(ConnectError::Tls(rustls::CertificateError::NotValidForName.into()));
        assert_eq!(error, ErrorKind::Unauthenticated);
        assert!(error.message().contains("other names") && !error.message().contains("server_name"), "{error}");
    }
}
