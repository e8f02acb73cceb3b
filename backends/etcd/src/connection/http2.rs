//! Opens HTTP/2 connections to a member.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::Request;
use http::header::{CONTENT_TYPE, TE};
use http_body_util::Full;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioIo, TokioTimer};
use kvdb_net::{ConnectError, Connector, Endpoint, within};
use tokio::net::TcpStream;
use tonic::body::Body;

use crate::connection::executor::{Calls, ConnectionExecutor};
use crate::connection::preface::{Preface, PrefaceDetector};
use crate::connection::socket::Socket;

/// How connections are opened and checked.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionOptions {
    pub(crate) connector: Connector,
    /// How long a connection with open calls may be silent before a ping is sent.
    pub(crate) keep_alive_time: Duration,
    /// How long the reply to the ping may take.
    pub(crate) keep_alive_timeout: Duration,
}

/// What a connection's task shares with its owner.
#[derive(Default)]
pub(crate) struct Activity {
    pub(crate) calls: Calls,
    /// Set by each read after the server's preface.
    pub(crate) received: Arc<AtomicBool>,
}

pub(crate) struct Opened {
    pub(crate) sender: SendRequest<Body>,
    /// Drives the connection until it ends.
    pub(crate) driver: BoxFuture<'static, ()>,
    pub(crate) address: SocketAddr,
}

/// Connects and waits for the server's first frame. Only that frame shows that the connection is usable: a suspended
/// process accepts connections but never replies, and a server that requires a client certificate rejects the
/// connection only at this point.
///
/// # Cancel safety
/// This function is cancel safe.
pub(crate) async fn connect(
    addresses: Vec<SocketAddr>,
    endpoint: &Endpoint,
    options: &ConnectionOptions,
    activity: &Activity,
) -> Result<Opened, ConnectError> {
    let greet = |tcp| greet(tcp, endpoint, options, activity);
    within(options.connector.timeout, options.connector.reach_at(addresses, greet)).await
}

async fn greet(
    tcp: TcpStream,
    endpoint: &Endpoint,
    options: &ConnectionOptions,
    activity: &Activity,
) -> Result<Opened, ConnectError> {
    // This fails if the server has reset the connection. Defer the error, because the handshake reports a more useful one.
    let address = tcp.peer_addr();
    let io = options.connector.secure(endpoint, tcp).await?;
    match start_http2(io, options, activity).await {
        // A server that wants TLS does not understand plain HTTP/2.
        Err(error) if !endpoint.tls && error.is_closed() => Err(ConnectError::Closed(
            "the server closed the connection immediately: if it wants TLS, write https:// in front of the endpoint",
        )),
        Err(error) => Err(error),
        Ok((sender, driver)) => Ok(Opened { sender, driver, address: address? }),
    }
}

/// Builds a raw gRPC request for checking a connection. `message` must include the gRPC framing.
pub(crate) fn own_call(path: &str, message: &'static [u8]) -> Option<Request<Body>> {
    let request = Request::post(path).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
    request.body(Body::new(Full::new(Bytes::from_static(message)))).ok()
}

/// The largest flow-control window that HTTP/2 allows.
const MOST_WINDOW: u32 = (1 << 31) - 1;

async fn start_http2(
    io: kvdb_net::Connection,
    options: &ConnectionOptions,
    activity: &Activity,
) -> Result<(SendRequest<Body>, BoxFuture<'static, ()>), ConnectError> {
    let (detector, mut preface) = PrefaceDetector::new(Arc::clone(&activity.received));
    let executor = ConnectionExecutor::default();
    let (sender, connection) = Builder::new(executor.clone())
        .timer(TokioTimer::new())
        .keep_alive_interval(options.keep_alive_time)
        .keep_alive_timeout(options.keep_alive_timeout)
        // etcd closes the connections of clients that ping while no call is open.
        .keep_alive_while_idle(false)
        // Flow control already limits each stream. A connection-wide limit would let unread pages and events block all
        // other calls.
        .initial_connection_window_size(MOST_WINDOW)
        .handshake(TokioIo::new(Socket::new(io, detector)))
        .await
        .map_err(io_error)?;
    let connection = async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a connection to etcd ended");
        }
    };
    let mut driver = executor.drive(connection, activity.calls.clone()).boxed();
    let (preface, is_open) = tokio::select! {
        biased;
        preface = &mut preface => (preface.ok(), true),
        // The connection may have read the preface in the same poll in which it ended.
        () = &mut driver => (preface.try_recv().ok(), false),
    };
    match preface {
        Some(Ok(Preface::Http2)) if is_open => Ok((sender, driver)),
        Some(Ok(Preface::Http2)) => Err(ConnectError::Closed("the server closed the connection immediately")),
        Some(Ok(Preface::Http1)) => {
            Err(ConnectError::Protocol("the server speaks HTTP/1 only: is it etcd's client port?"))
        }
        Some(Ok(Preface::Tls)) => {
            Err(ConnectError::Protocol("the server wants TLS: write https:// in front of the endpoint"))
        }
        Some(Ok(Preface::Closed)) | None => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        Some(Ok(Preface::Other)) => Err(ConnectError::Protocol("the server that replies is not etcd")),
        Some(Err(error)) => Err(error.into()),
    }
}

/// Converts a hyper error to an I/O error, preserving the kind of any underlying I/O error.
fn io_error(error: hyper::Error) -> io::Error {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    let kind = causes.find_map(|cause| cause.downcast_ref::<io::Error>()).map_or(io::ErrorKind::Other, io::Error::kind);
    io::Error::new(kind, error)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{AsyncWrite, AsyncWriteExt};
    use tokio::sync::mpsc;

    use super::*;

    /// Sends each write to a channel.
    struct Writes(mpsc::UnboundedSender<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(self.0.send(bytes.to_vec()).map(|()| bytes.len()).map_err(io::Error::other))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    fn options() -> ConnectionOptions {
        let timeout = Duration::from_mins(1);
        let connector = Connector { tls: None, server_name: None, timeout };
        ConnectionOptions { connector, keep_alive_time: timeout, keep_alive_timeout: timeout }
    }

    #[tokio::test]
    async fn the_last_bytes_of_a_server_explain_the_error_also_if_a_write_fails_first() {
        let ((reader, mut server), writer) = (tokio::io::duplex(64), mpsc::unbounded_channel().0);
        tokio::spawn(async move { server.write_all(b"HTTP/1.1 400 Bad Request").await });
        let io = Box::new(tokio::io::join(reader, Writes(writer)));
        let started = start_http2(io, &options(), &Activity::default()).await;
        let error = started.err().unwrap().to_string();
        assert!(error.contains("HTTP/1 only"), "{error}");
    }

    #[tokio::test]
    async fn the_headers_and_the_body_of_a_call_are_one_write() {
        let ((reader, mut server), (writer, mut writes)) = (tokio::io::duplex(64), mpsc::unbounded_channel());
        let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        server.write_all(&empty_settings).await.unwrap();
        let io = Box::new(tokio::io::join(reader, Writes(writer)));
        let (mut sender, driver) = start_http2(io, &options(), &Activity::default()).await.unwrap();
        tokio::spawn(driver);
        while writes.try_recv().is_ok() {}
        let mut open = Vec::new();
        for body in ["x".repeat(10), "x".repeat(2_000)] {
            let request = http::Request::post("http://etcd/put").body(Body::new(body.clone())).unwrap();
            open.push(sender.send_request(request));
            assert!(writes.recv().await.unwrap().ends_with(body.as_bytes()), "{} bytes", body.len());
        }
    }
}
