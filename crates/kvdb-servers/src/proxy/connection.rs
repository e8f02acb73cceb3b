//! One connection through a proxy.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long a write may block before it checks whether the connection is dead.
const WRITE_STEP: Duration = Duration::from_millis(50);

/// The client and server sockets, shared by the copying threads. They close when the last thread drops its reference.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) id: u64,
    pub(super) tag: Option<usize>,
    pub(super) client: TcpStream,
    pub(super) server: TcpStream,
    /// Bytes of replies that were forwarded.
    pub(super) replied: AtomicU64,
    dead: AtomicBool,
    lost: AtomicBool,
    closed: AtomicBool,
    half_closed: AtomicBool,
    swallowed: AtomicBool,
}

impl Connection {
    pub(super) fn new(id: u64, tag: Option<usize>, client: TcpStream, server: TcpStream) -> io::Result<Self> {
        for end in [&client, &server] {
            end.set_nodelay(true)?;
            end.set_write_timeout(Some(WRITE_STEP))?;
        }
        Ok(Self {
            id,
            tag,
            client,
            server,
            replied: AtomicU64::new(0),
            dead: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            half_closed: AtomicBool::new(false),
            swallowed: AtomicBool::new(false),
        })
    }

    pub(super) fn is_dead(&self) -> bool {
        self.dead.load(Ordering::SeqCst)
    }

    /// Ends both threads. The sockets are then closed with a reset on both sides.
    pub(super) fn kill(&self) {
        self.dead.store(true, Ordering::SeqCst);
        for end in [&self.client, &self.server] {
            rustix::net::sockopt::set_socket_linger(end, Some(Duration::ZERO)).ok();
            // Wakes the thread that reads. Sends nothing to the other side.
            end.shutdown(Shutdown::Read).ok();
        }
    }

    pub(super) fn lose(&self) {
        self.lost.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::SeqCst)
    }

    /// Closes both sides without a reset. The threads drop what they still read, and end when their peers close.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        self.half_close();
        self.server.shutdown(Shutdown::Write).ok();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    pub(super) fn half_close(&self) {
        self.half_closed.store(true, Ordering::SeqCst);
        self.client.shutdown(Shutdown::Write).ok();
    }

    pub(super) fn is_half_closed(&self) -> bool {
        self.half_closed.load(Ordering::SeqCst)
    }

    /// Records that a reply was dropped. Returns true the first time.
    pub(super) fn swallow(&self) -> bool {
        !self.swallowed.swap(true, Ordering::SeqCst)
    }

    pub(super) fn has_swallowed(&self) -> bool {
        self.swallowed.load(Ordering::SeqCst)
    }
}

/// Closes a connection that was never forwarded, with a reset.
pub(super) fn refuse(client: TcpStream) {
    rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).ok();
    drop(client);
}
