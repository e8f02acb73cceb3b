//! Resolves a host and orders its addresses, because one name often resolves to all servers of a cluster. An address is
//! *avoided*, that is, tried last, once it has failed or been too slow.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;

use parking_lot::Mutex;

use crate::resolver::system_addresses;

/// How many avoided addresses the process remembers. That covers dozens of clusters of 3 to 7 servers each.
const REMEMBERED: usize = 256;

/// The avoided addresses, oldest first. All handles share them, because a server that fails for one handle fails for all.
static AVOIDED: Mutex<VecDeque<SocketAddr>> = Mutex::new(VecDeque::new());

/// The overrides from [`set_addresses`], indexed by `host:port`.
static OVERRIDES: Mutex<BTreeMap<String, Vec<SocketAddr>>> = Mutex::new(BTreeMap::new());

/// Returns the addresses of a host in the system's order, but with avoided ones last.
///
/// # Errors
/// Fails if the system's resolver fails.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let overridden = OVERRIDES.lock().get(&format!("{host}:{port}")).cloned();
    let mut addresses = match overridden {
        Some(addresses) => addresses,
        None => system_addresses(host, port).await?,
    };
    let avoided = AVOIDED.lock();
    addresses.sort_by_key(|address| avoided.iter().position(|other| other == address));
    Ok(addresses)
}

/// Makes new connections try `address` after the other addresses of its host.
pub fn avoid(address: SocketAddr) {
    let mut avoided = AVOIDED.lock();
    avoided.retain(|other| *other != address);
    if avoided.len() == REMEMBERED {
        avoided.pop_front();
    }
    avoided.push_back(address);
}

/// Replaces the system's resolver for one host and port in this process. It is for tests, which cannot change the DNS.
pub fn set_addresses(host: &str, port: u16, addresses: Vec<SocketAddr>) {
    OVERRIDES.lock().insert(format!("{host}:{port}"), addresses);
}
