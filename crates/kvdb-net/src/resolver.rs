//! Calls the system's resolver. A lookup can't be cancelled, and occupies a thread of the runtime's blocking pool until it
//! ends. The app needs that pool too, which has 512 threads by default, so pending lookups are limited.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

use tokio::net::lookup_host;
use tokio::runtime::{Handle, Id};
use tokio::sync::Notify;

use crate::mutex::locked;

/// The limit for one name. A busy Consul handle opens about 30 connections concurrently.
const PER_NAME: usize = 64;
/// The limit for all names together.
const PER_RUNTIME: usize = 128;
/// How many lookups a name may have even if other names have reached [`PER_RUNTIME`].
const RESERVED: usize = 4;

static PENDING: Mutex<Vec<Lookup>> = Mutex::new(Vec::new());
static ENDED: Notify = Notify::const_new();

#[derive(Clone, PartialEq)]
struct Lookup {
    runtime: Id,
    host: String,
}

/// Counts a lookup as pending until it is dropped.
struct Permit(Lookup);

impl Permit {
    fn try_acquire(host: &str) -> Option<Self> {
        let lookup = Lookup { runtime: Handle::current().id(), host: host.to_owned() };
        let mut pending = locked(&PENDING);
        let total = pending.iter().filter(|other| other.runtime == lookup.runtime).count();
        let limit = if total < PER_RUNTIME { PER_NAME } else { RESERVED };
        if pending.iter().filter(|other| **other == lookup).count() >= limit {
            return None;
        }
        pending.push(lookup.clone());
        Some(Self(lookup))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut pending = locked(&PENDING);
        if let Some(index) = pending.iter().position(|other| *other == self.0) {
            pending.swap_remove(index);
        }
        drop(pending);
        ENDED.notify_waiters();
    }
}

/// Returns a host's addresses in the system's order.
pub(crate) async fn system_addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let permit = loop {
        let ended = ENDED.notified();
        match Permit::try_acquire(host) {
            Some(permit) => break permit,
            None => ended.await,
        }
    };
    // The task keeps the permit if the caller gives up. Unlike a thread of our own, `lookup_host` stops a paused clock.
    let lookup = tokio::spawn(async move { lookup_host((permit.0.host.as_str(), port)).await.map(Vec::from_iter) });
    lookup.await?
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    fn exhaust(host: &str) -> Vec<Permit> {
        std::iter::from_fn(|| Permit::try_acquire(host)).take(1000).collect()
    }

    #[tokio::test]
    async fn silent_names_leave_lookups_for_the_others() {
        let permits = ["a", "b", "c", "d"].map(exhaust);
        assert_eq!(permits.each_ref().map(Vec::len), [64, 64, 4, 4]);
        assert!(!system_addresses("localhost", 1).await.unwrap().is_empty());
        drop(permits);
        assert_eq!(exhaust("d").len(), 64);
    }

    /// Makes the lookups of `localhost` hang until the result is dropped.
    pub(crate) fn silence_localhost() -> impl Sized {
        exhaust("localhost")
    }
}
