//! Free loopback ports.

use crate::wait::lock;
use rand::RngExt;
use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::Mutex;

/// The ports that this process can still hand out, and all the blocks that it has reserved.
static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { blocks: Vec::new(), left: Vec::new() });

struct Reserved {
    blocks: Vec<UdpSocket>,
    left: Vec<u16>,
}

const LOWEST: u16 = 10_000;
/// The first local port that the kernel uses for outgoing connections, by default.
const EPHEMERAL: u16 = 32_768;
/// Ports are reserved in blocks of this size: a reservation costs an open file.
const BLOCK: u16 = 64;
const TRIES: usize = 10_000;

/// `n` distinct ports of 127.0.0.1 that nothing listens on.
///
/// The ports are below the kernel's ephemeral range, so a restarted server can bind its port again. No port is handed
/// out twice, even across processes that use this function. Only an unrelated program can take a port before the server
/// binds it.
///
/// # Errors
/// If there are not enough of them.
pub fn free(n: usize) -> io::Result<Vec<u16>> {
    let mut reserved = lock(&RESERVED);
    let mut ports = Vec::with_capacity(n);
    while ports.len() < n {
        match reserved.left.pop() {
            Some(port) if is_taken(port) => {}
            Some(port) => ports.push(port),
            None => reserved.add_block()?,
        }
    }
    Ok(ports)
}

impl Reserved {
    /// Reserves a block by binding its first port for UDP. The kernel gives that port to one process at a time, and takes
    /// it back when the process ends. No server gets the first port, because Consul also listens for UDP.
    fn add_block(&mut self) -> io::Result<()> {
        let end = match ephemeral_begin() {
            end if end > LOWEST + 1000 => end,
            _ => EPHEMERAL,
        };
        for _ in 0..TRIES {
            let first = LOWEST + BLOCK * rand::rng().random_range(0..(end - LOWEST) / BLOCK);
            if let Ok(reservation) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) {
                self.blocks.push(reservation);
                self.left.extend(first + 1..first + BLOCK);
                return Ok(());
            }
        }
        Err(io::Error::other("no free ports: other processes have reserved all of them"))
    }
}

/// Whether some process listens on this port of 127.0.0.1.
pub(crate) fn is_taken(port: u16) -> bool {
    let probe = TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    if let Ok(probe) = &probe {
        // Closing isn't enough, because a child forked by another thread holds a copy of the socket until it calls
        // exec.
        rustix::net::shutdown(probe, rustix::net::Shutdown::Both).ok();
    }
    probe.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn ephemeral_begin() -> u16 {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    text.split_whitespace().next().and_then(|low| low.parse().ok()).unwrap_or(EPHEMERAL)
}
