//! This crate's own connections. They find out what the client does not report: the bounds of a session's timeout, why
//! no server accepts a session, and the status of one server.

use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{ConnectError, Connector, Endpoint, within};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The most bytes that are read of the reply to a command.
const REPLY_BYTES: u64 = 64 << 10;

/// The length of a session's password.
const PASSWORD: [u8; 16] = [0; 16];

/// Opens a session with this timeout and closes it. Returns the timeout that the server grants.
///
/// # Errors
/// `Timeout` if the server does not reply in time, `Unauthenticated` if one side does not accept the other's
/// certificate.
pub(crate) async fn granted_timeout(connector: &Connector, endpoint: &Endpoint, wanted: Duration) -> Result<Duration> {
    let opening = async {
        let mut stream = connector.connect(endpoint).await?;
        let wanted = i32::try_from(wanted.as_millis()).unwrap_or(i32::MAX);
        let mut request = Vec::with_capacity(49);
        // Version, last zxid, timeout, session id, password, read only.
        request.extend([0; 12]);
        request.extend(wanted.to_be_bytes());
        request.extend([0; 8]);
        request.extend(16_i32.to_be_bytes());
        request.extend(PASSWORD);
        request.push(0);
        let length = i32::try_from(request.len()).unwrap_or_default();
        stream.write_all(&length.to_be_bytes()).await?;
        stream.write_all(&request).await?;
        // Length, version, timeout.
        let (_, _, granted) = (stream.read_i32().await?, stream.read_i32().await?, stream.read_i32().await?);
        // closeSession, with the transaction id 1. If it gets lost, the session times out.
        let close = [8_i32, 1, -11].map(i32::to_be_bytes).concat();
        if stream.write_all(&close).await.is_ok() {
            let _ = stream.flush().await;
        }
        match u64::try_from(granted) {
            // The session has expired before a busy server replied.
            Ok(0) => Err(ConnectError::Closed("the server ended the new session at once")),
            Ok(granted) => Ok(Duration::from_millis(granted)),
            Err(_) => Err(ConnectError::Protocol("the server that replies is not ZooKeeper: check the endpoints")),
        }
    };
    within(connector.timeout, opening).await.map_err(explain)
}

/// A server gives no reason when it closes a connection that is above its limit.
fn explain(error: ConnectError) -> Error {
    if !error.is_closed() && !matches!(error, ConnectError::Closed(_)) {
        return error.into();
    }
    let message = format!(
        "the server closed the new connection: it is not serving, or this host has all connections that its `maxClientCnxns` \
         allows, 60 by default ({error})"
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// Sends a command of four letters and returns the reply.
///
/// # Errors
/// As [`granted_timeout`], but with `limit` as the time limit.
pub(crate) async fn command(
    connector: &Connector,
    endpoint: &Endpoint,
    command: &str,
    limit: Duration,
) -> Result<String> {
    let asking = async {
        let mut stream = connector.connect(endpoint).await?;
        stream.write_all(command.as_bytes()).await?;
        let mut reply = Vec::new();
        // It does not matter how the server ends the connection after its reply.
        match stream.take(REPLY_BYTES).read_to_end(&mut reply).await {
            Err(error) if reply.is_empty() => Err(error.into()),
            _ => Ok::<_, ConnectError>(String::from_utf8_lossy(&reply).into_owned()),
        }
    };
    within(limit, asking).await.map_err(explain)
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
