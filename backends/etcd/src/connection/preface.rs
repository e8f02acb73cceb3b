//! Inspects the first bytes from a server (its preface) to check that it is alive and speaks HTTP/2.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;

use tokio::sync::oneshot;

/// The length of a frame header up to and including its type field.
const HEAD: usize = 4;

/// The type of the frame with which an HTTP/2 server begins (RFC 9113, 3.4 and 6.5).
const SETTINGS: u8 = 4;

/// The protocol detected from a server's first bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Preface {
    Http2,
    Http1,
    Tls,
    Closed,
    Other,
}

impl Preface {
    fn of(head: &[u8]) -> Self {
        match head {
            b"HTTP" => Self::Http1,
            [_, _, _, SETTINGS] => Self::Http2,
            // An alert record of TLS 1.x.
            [0x15, 3, ..] => Self::Tls,
            [] => Self::Closed,
            _ => Self::Other,
        }
    }
}

/// Observes a connection's reads, and reports the server's [`Preface`].
pub(crate) struct PrefaceDetector {
    listener: Option<oneshot::Sender<io::Result<Preface>>>,
    head: Vec<u8>,
    /// Set by each read after the preface.
    received: Arc<AtomicBool>,
}

impl PrefaceDetector {
    pub(crate) fn new(received: Arc<AtomicBool>) -> (Self, oneshot::Receiver<io::Result<Preface>>) {
        let (listener, preface) = oneshot::channel();
        (Self { listener: Some(listener), head: Vec::with_capacity(HEAD), received }, preface)
    }

    fn report(&mut self, preface: io::Result<Preface>) {
        if let Some(listener) = self.listener.take() {
            // The receiver is gone if connecting took too long.
            let _ = listener.send(preface);
        }
    }

    /// Defers a write error until the preface has been read. A server that rejects a connection sends the reason before
    /// closing it, and that reason is more useful than "broken pipe". The pending read wakes the task.
    pub(crate) fn after_preface<R>(&self, written: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if matches!(written, Poll::Ready(Err(_))) && self.listener.is_some() { Poll::Pending } else { written }
    }

    /// Notes the result of a read. No bytes mean that the server has closed the connection.
    pub(crate) fn note_read(&mut self, read: io::Result<&[u8]>) -> io::Result<()> {
        if self.listener.is_none() {
            self.received.store(true, Relaxed);
            return read.map(drop);
        }
        match read {
            Ok(bytes) => {
                self.head.extend(bytes.iter().take(HEAD.saturating_sub(self.head.len())));
                if bytes.is_empty() || self.head.len() == HEAD {
                    self.report(Ok(Preface::of(&self.head)));
                }
                Ok(())
            }
            Err(error) => {
                // Report the original error, with its source, to the code that is connecting. Hyper gets a copy.
                let copy = io::Error::new(error.kind(), error.to_string());
                self.report(Err(error));
                Err(copy)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::connection::socket::Socket;

    async fn preface_of(pieces: &[&[u8]]) -> Preface {
        let (mut server, client) = tokio::io::duplex(64);
        let (detector, preface) = PrefaceDetector::new(Arc::default());
        let mut client = Socket::new(client, detector);
        let mut read = Vec::new();
        for piece in pieces {
            server.write_all(piece).await.unwrap();
            let mut buffer = vec![0; piece.len()];
            client.read_exact(&mut buffer).await.unwrap();
            read.extend(buffer);
        }
        assert_eq!(read, pieces.concat(), "all bytes are passed on");
        drop(server);
        client.read_to_end(&mut read).await.unwrap();
        preface.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_preface_is_recognized_even_if_it_arrives_in_pieces() {
        let settings = [0, 0, 6, 4, 0, 0, 0, 0, 0];
        assert_eq!(preface_of(&[&settings]).await, Preface::Http2);
        assert_eq!(preface_of(&[&settings[..2], &settings[2..3], &settings[3..]]).await, Preface::Http2);
        assert_eq!(preface_of(&[b"HTTP/1.1 400 Bad Request"]).await, Preface::Http1);
        assert_eq!(preface_of(&[&[0x15, 3, 1, 0, 2, 2, 10]]).await, Preface::Tls);
        assert_eq!(preface_of(&[b"SSH-2.0"]).await, Preface::Other);
        assert_eq!(preface_of(&[]).await, Preface::Closed);
        assert_eq!(preface_of(&[b"SS"]).await, Preface::Other);
    }
}
