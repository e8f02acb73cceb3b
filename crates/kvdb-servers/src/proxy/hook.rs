//! Lets a test inspect, change, delay or answer the messages that pass through a proxy.

/// Handles the messages of one connection through [`Proxy::with_hook`](super::Proxy::with_hook). By default, each chunk
/// that the proxy reads is one message, and is forwarded unchanged.
///
/// Requests and replies have a thread each. If a method blocks, it holds back only the later messages in its direction.
pub trait Hook: Send + Sync + 'static {
    /// Returns the port of 127.0.0.1 that gets this connection in place of the proxy's target.
    fn target(&self) -> Option<u16> {
        None
    }

    /// Returns the length of the request that `received` begins with, or `None` if it takes more bytes to tell.
    /// `received` is never empty, and the length must not be zero.
    fn request_length(&self, received: &[u8]) -> Option<usize> {
        Some(received.len())
    }

    /// Like [`request_length`](Self::request_length), but for a reply.
    fn reply_length(&self, received: &[u8]) -> Option<usize> {
        Some(received.len())
    }

    /// Decides what happens to a complete message from the client.
    fn request(&self, request: Vec<u8>) -> Verdict {
        Verdict::Forward(request)
    }

    /// Decides what happens to a complete message from the server.
    fn reply(&self, reply: Vec<u8>) -> Verdict {
        Verdict::Forward(reply)
    }
}

/// What a proxy does with a message that it has shown to a [`Hook`].
#[derive(Debug)]
pub enum Verdict {
    /// Forwards these bytes in place of the message. To drop the message, leave them empty.
    Forward(Vec<u8>),
    /// Drops the message, sends these bytes to the client, and closes the connection in an orderly way.
    Close(Vec<u8>),
}

/// The hook of a proxy that forwards everything.
pub(super) struct Transparent;

impl Hook for Transparent {}
