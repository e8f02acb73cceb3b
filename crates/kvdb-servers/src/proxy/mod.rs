//! A TCP proxy that simulates faults of the network.

mod acceptor;
mod connection;
mod copy;
mod hook;
mod requests;
mod rules;

use crate::wait::{self, lock};
use connection::Connection;
use hook::Transparent;
pub use hook::{Hook, Verdict};
use requests::Requests;
use rules::Rules;
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long the listener may take to close or to come back.
const REBIND: Duration = Duration::from_secs(10);

/// Returns the member that a connection comes from, by the addresses of its source and its destination.
type Whose = Box<dyn Fn(SocketAddr, SocketAddr) -> Option<usize> + Send + Sync>;

/// Makes the hook of a new connection.
type NewHook = Box<dyn FnMut() -> Box<dyn Hook> + Send>;

/// Listens on a free loopback port and forwards every connection to a server, until a fault is switched on.
///
/// Each fault applies to present and future connections, in addition to the other faults, and lasts until
/// [`heal`](Self::heal). Dropping the proxy resets every connection.
#[derive(Debug)]
pub struct Proxy {
    board: Arc<Switchboard>,
    acceptor: Option<JoinHandle<()>>,
}

/// What the threads share. `routing` is the only lock that is held while another is taken.
pub(super) struct Switchboard {
    address: SocketAddr,
    target: Mutex<SocketAddr>,
    whose: Whose,
    routing: Mutex<Routing>,
    changed: Condvar,
    count: Count,
    requests: Requests,
}

#[derive(Debug, Default)]
struct Routing {
    rules: Rules,
    refusing: bool,
    listening: bool,
    ended: bool,
    denied: HashSet<usize>,
    connections: HashMap<u64, Arc<Connection>>,
}

#[derive(Debug, Default)]
struct Count {
    connections: AtomicU64,
    up: AtomicU64,
    down: AtomicU64,
    swallowed: AtomicU64,
}

impl Proxy {
    /// Starts a proxy to this port of 127.0.0.1.
    ///
    /// # Errors
    /// If there is no free port, or no thread can be started.
    pub fn start(target: u16) -> io::Result<Self> {
        Self::start_reporting(target, Box::new(|_, _| None))
    }

    /// Like [`start`](Self::start), but passes the messages of each connection through its own [`Hook`]. The proxy calls
    /// `new_hook` in the order in which it accepts the connections.
    ///
    /// # Errors
    /// If there is no free port, or no thread can be started.
    pub fn with_hook<H: Hook>(target: u16, mut new_hook: impl FnMut() -> H + Send + 'static) -> io::Result<Self> {
        Self::start_with(
            acceptor::bind_somewhere()?,
            target,
            Box::new(|_, _| None),
            Box::new(move || Box::new(new_hook())),
        )
    }

    /// Like [`start`](Self::start), but `whose` tags each accepted connection for [`deny`](Self::deny).
    pub(crate) fn start_reporting(target: u16, whose: Whose) -> io::Result<Self> {
        Self::start_with(acceptor::bind_somewhere()?, target, whose, Box::new(|| Box::new(Transparent)))
    }

    /// Like [`start`](Self::start), but listens on `address`.
    ///
    /// # Errors
    /// If the address is taken, or no thread can be started.
    pub fn start_at(address: SocketAddr, target: u16) -> io::Result<Self> {
        Self::start_with(TcpListener::bind(address)?, target, Box::new(|_, _| None), Box::new(|| Box::new(Transparent)))
    }

    fn start_with(listener: TcpListener, target: u16, whose: Whose, new_hook: NewHook) -> io::Result<Self> {
        let board = Arc::new(Switchboard {
            address: listener.local_addr()?,
            target: Mutex::new(SocketAddr::from((Ipv4Addr::LOCALHOST, target))),
            whose,
            routing: Mutex::new(Routing { listening: true, ..Routing::default() }),
            changed: Condvar::new(),
            count: Count::default(),
            requests: Requests::default(),
        });
        let acceptor = acceptor::start(Arc::clone(&board), listener, new_hook)?;
        Ok(Self { board, acceptor: Some(acceptor) })
    }

    /// The port it listens on.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.board.address.port()
    }

    /// Returns the address that it listens on, such as `127.0.0.1:10001`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.board.address.to_string()
    }

    /// Forwards new connections to another port of 127.0.0.1, and resets the open ones.
    pub fn redirect(&self, target: u16) {
        lock(&self.board.target).set_port(target);
        self.reset();
    }

    /// Refuses new connections and resets the open ones.
    ///
    /// # Errors
    /// If the listener is not closed within 10 s.
    pub fn cut(&self) -> io::Result<()> {
        self.board.change(|routing| routing.refusing = true);
        self.reset();
        self.board.wake_acceptor();
        self.board.until_listening(false)
    }

    /// Accepts new connections and keeps existing ones open, but forwards nothing, not even a close.
    pub fn stall(&self) {
        self.board.change(|routing| routing.rules.stalled = true);
    }

    /// Stalls the open connections permanently, as a firewall does that has forgotten them. New connections work, even
    /// after a [`stall`](Self::stall). [`heal`](Self::heal) doesn't revive the lost connections.
    pub fn lose_connections(&self) {
        self.board.change(|routing| {
            for connection in routing.connections.values() {
                connection.lose();
            }
            routing.rules.stalled = false;
        });
    }

    /// Delays each chunk (at most 16 KiB) by `by`. Chunks are forwarded sequentially, so the delays add up.
    pub fn delay(&self, by: Duration) {
        self.board.change(|routing| routing.rules.delay = by);
    }

    /// Limits each direction of each connection to `bytes_per_second`, with a minimum of 1.
    pub fn limit(&self, bytes_per_second: u64) {
        self.board.change(|routing| routing.rules.rate = Some(bytes_per_second.max(1)));
    }

    /// Resets a connection once it has carried `bytes` bytes of replies, counted from its beginning; none beyond them
    /// are forwarded.
    pub fn reset_after(&self, bytes: u64) {
        self.board.change(|routing| routing.rules.reset_after = Some(bytes));
    }

    /// Forwards requests but drops replies. A connection is reset `hold` after its first dropped byte, so `hold` should
    /// be longer than the server needs to apply a request.
    pub fn drop_replies(&self, hold: Duration) {
        self.board.change(|routing| routing.rules.swallow = Some(hold));
    }

    /// Half-closes the open connections, so clients see the server close its side. Their requests are still forwarded,
    /// but replies are dropped. [`heal`](Self::heal) doesn't reopen these connections.
    pub fn half_close(&self) {
        for connection in self.board.connections() {
            connection.half_close();
        }
    }

    /// Resets all open connections.
    pub fn reset(&self) {
        for connection in self.board.connections() {
            self.board.reset(&connection);
        }
    }

    /// Ends every fault. Connections that have lost replies are reset, others go on.
    ///
    /// # Errors
    /// If the port cannot be listened on again within 10 s.
    pub fn heal(&self) -> io::Result<()> {
        self.board.change(|routing| {
            routing.rules = Rules::default();
            routing.refusing = false;
            routing.denied.clear();
        });
        for connection in self.board.connections() {
            if connection.has_swallowed() {
                self.board.reset(&connection);
            }
        }
        self.board.until_listening(true)
    }

    /// Resets current and future connections with this tag. Untagged connections are reset too, because they may come
    /// from the same member, and a single open link would defeat a partition.
    pub(crate) fn deny(&self, tag: usize) {
        self.board.change(|routing| {
            routing.denied.insert(tag);
        });
        for connection in self.board.connections() {
            if connection.tag.is_none_or(|own| own == tag) {
                self.board.reset(&connection);
            }
        }
    }

    /// How many connections were forwarded so far.
    #[must_use]
    pub fn connections(&self) -> u64 {
        self.board.count.connections.load(Ordering::SeqCst)
    }

    /// Returns the number of open connections.
    #[must_use]
    pub fn open(&self) -> usize {
        lock(&self.board.routing).connections.len()
    }

    /// How many bytes of requests were forwarded.
    #[must_use]
    pub fn bytes_up(&self) -> u64 {
        self.board.count.up.load(Ordering::SeqCst)
    }

    /// How many bytes of replies were forwarded.
    #[must_use]
    pub fn bytes_down(&self) -> u64 {
        self.board.count.down.load(Ordering::SeqCst)
    }

    /// How many bytes of replies were swallowed.
    #[must_use]
    pub fn bytes_swallowed(&self) -> u64 {
        self.board.count.swallowed.load(Ordering::SeqCst)
    }

    /// Returns how many HTTP/1.1 requests were forwarded with this method and path prefix. Query strings are ignored.
    #[must_use]
    pub fn requests(&self, method: &str, path_prefix: &str) -> u64 {
        self.board.requests.count(method, path_prefix)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.board.change(|routing| routing.ended = true);
        self.reset();
        self.board.wake_acceptor();
        if let Some(acceptor) = self.acceptor.take() {
            acceptor.join().ok();
        }
    }
}

impl Switchboard {
    fn change(&self, how: impl FnOnce(&mut Routing)) {
        how(&mut lock(&self.routing));
        self.changed.notify_all();
    }

    fn connections(&self) -> Vec<Arc<Connection>> {
        lock(&self.routing).connections.values().cloned().collect()
    }

    fn reset(&self, connection: &Connection) {
        connection.kill();
        self.change(|routing| {
            routing.connections.remove(&connection.id);
        });
    }

    /// Wakes the acceptor with a connection: it checks the state after each one.
    fn wake_acceptor(&self) {
        TcpStream::connect(self.address).ok();
    }

    fn until_listening(&self, wanted: bool) -> io::Result<()> {
        let routing = lock(&self.routing);
        let waited = self.changed.wait_timeout_while(routing, REBIND, |routing| routing.listening != wanted);
        let (routing, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        drop(routing);
        match timeout.timed_out() {
            false => Ok(()),
            true => {
                Err(wait::timed_out(format!("the proxy's port {} did not open or close in time", self.address.port())))
            }
        }
    }
}

impl std::fmt::Debug for Switchboard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Switchboard")
            .field("address", &self.address)
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn a_connection_of_unknown_origin_does_not_cross_a_partition() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let proxy = Proxy::start(server.local_addr().unwrap().port()).unwrap();
        std::thread::spawn(move || {
            for stream in server.incoming().flatten().take(2) {
                io::copy(&mut &stream, &mut &stream).ok();
            }
        });
        let connect = || TcpStream::connect((Ipv4Addr::LOCALHOST, proxy.port()));
        let echo = |mut stream: &TcpStream| stream.write_all(b"x").and_then(|()| stream.read_exact(&mut [0]));
        let open = connect().unwrap();
        echo(&open).unwrap();

        proxy.deny(0);
        echo(&open).unwrap_err();
        connect().and_then(|new| echo(&new)).unwrap_err();

        proxy.heal().unwrap();
        echo(&connect().unwrap()).unwrap();
    }
}
