//! An open connection to a member, with its limits on calls and watches.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::client::conn::http2::SendRequest;
use tokio::sync::Semaphore;
use tonic::body::Body;

use crate::connection::failover::Patience;

/// The maximum number of calls awaiting a reply on one connection. Further calls queue in the client, where they use no
/// server memory and keep-alives can overtake them.
pub(super) const IN_FLIGHT: usize = 256;

/// The number of watches on a connection at which the next watch opens a new connection. Servers and proxies limit
/// concurrent streams per connection, often to 100 (RFC 9113, 6.5.2), and each watch occupies a stream. If watches used
/// up the limit, every other call would block until a watch ended.
const WATCHES: usize = 64;

/// An open connection. Each call uses a clone of the sender.
#[derive(Debug)]
pub(crate) struct Connection {
    /// A random number that identifies this connection.
    pub(super) number: u64,
    pub(crate) sender: SendRequest<Body>,
    pub(crate) address: SocketAddr,
    pub(super) patience: Patience,
    /// Counts open watches. Each holds a clone.
    pub(super) watches: Arc<()>,
    /// Counts pending calls. Each holds a clone until its reply starts to arrive.
    pub(crate) calls: Arc<()>,
    /// Has [`IN_FLIGHT`] permits.
    pub(super) budget: Semaphore,
}

impl Connection {
    pub(super) fn is_full(&self) -> bool {
        Arc::strong_count(&self.watches) > WATCHES
    }
}
