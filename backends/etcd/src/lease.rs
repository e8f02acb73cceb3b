//! Leases. A grant, a keep-alive and a read of a lease are safe to repeat: an unused lease expires by itself.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etcd_client::LeaseTimeToLiveOptions;
use kvdb_core::{Error, ErrorKind, Key, LeaseId, LeaseInfo, Result};
use kvdb_net::Call;

use crate::client::Client;
use crate::convert::{lease_number, no_lease};
use crate::error::error;

/// How many leases' TTLs are remembered. With more, all are forgotten and read again.
const REMEMBERED: usize = 1024;

/// The TTLs that this handle knows.
#[derive(Debug)]
pub(crate) struct Leases {
    /// The shortest TTL that the server is known to grant, in seconds.
    shortest: AtomicU64,
    /// The TTLs of leases that were kept alive. The TTL of a lease never changes.
    known: Mutex<HashMap<i64, Duration>>,
}

impl Default for Leases {
    fn default() -> Self {
        Self { shortest: AtomicU64::new(1), known: Mutex::default() }
    }
}

impl Leases {
    pub(crate) fn shortest(&self) -> u64 {
        self.shortest.load(Ordering::Relaxed)
    }

    fn known(&self) -> MutexGuard<'_, HashMap<i64, Duration>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Grants a lease with a TTL of whole seconds, at least one. If the server returns a longer TTL, that is its
    /// minimum: 1.5 election timeouts, rounded up.
    pub(crate) async fn grant(&self, client: &Client, ttl: Duration) -> Result<(LeaseId, Duration)> {
        let whole = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0)).max(1);
        let seconds = i64::try_from(whole).unwrap_or(i64::MAX);
        let response = client.lease().grant(seconds, None).await.map_err(|source| error(Call::Read, source))?.0;
        let granted = u64::try_from(response.ttl).unwrap_or_default();
        if granted > whole {
            self.shortest.fetch_max(granted, Ordering::Relaxed);
        }
        Ok((LeaseId::Number(response.id), Duration::from_secs(granted)))
    }

    pub(crate) async fn keep_alive(&self, client: &Client, lease: &LeaseId) -> Result<Duration> {
        let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
        let kept = self.kept_alive(client, number).await;
        match kept {
            Ok(Some(ttl)) => Ok(ttl),
            Ok(None) => {
                self.known().remove(&number);
                Err(no_lease(lease))
            }
            Err(error) => Err(error),
        }
    }

    /// Keeps a lease alive and returns its TTL. The client does not return the first reply of a stream, which has the
    /// TTL. If the TTL is not known yet, this sends a second request.
    async fn kept_alive(&self, client: &Client, lease: i64) -> Result<Option<Duration>> {
        let broken = |source| error(Call::Read, source);
        let (mut requests, mut replies) = match client.lease().keep_alive(lease).await {
            Ok(stream) => stream,
            Err(etcd_client::Error::LeaseKeepAliveError(_)) => return Ok(None),
            Err(etcd_client::Error::WatchError(_)) => return Err(ended()),
            Err(source) => return Err(broken(source)),
        };
        if let Some(ttl) = self.known().get(&lease) {
            return Ok(Some(*ttl));
        }
        if requests.keep_alive().await.is_err() {
            return Err(ended());
        }
        let response = replies.message().await.map_err(broken)?.ok_or_else(ended)?;
        let ttl = u64::try_from(response.ttl()).ok().filter(|ttl| *ttl > 0).map(Duration::from_secs);
        if let Some(ttl) = ttl {
            let mut known = self.known();
            if known.len() >= REMEMBERED {
                known.clear();
            }
            known.insert(lease, ttl);
        }
        Ok(ttl)
    }

    pub(crate) async fn revoke(&self, client: &Client, lease: &LeaseId) -> Result<()> {
        let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
        client.lease().revoke(number).await.map_err(|source| error(Call::Write, source))?;
        self.known().remove(&number);
        Ok(())
    }
}

/// Returns the remaining time of a lease, and its keys.
pub(crate) async fn info(client: &Client, lease: &LeaseId) -> Result<LeaseInfo> {
    let number = lease_number(lease).ok_or_else(|| no_lease(lease))?;
    let options = LeaseTimeToLiveOptions::new().with_keys();
    let response = client.lease().time_to_live(number, Some(options)).await;
    let response = response.map_err(|source| error(Call::Read, source))?.0;
    // For a lease that does not exist, etcd returns the TTL -1 and a granted TTL of 0.
    if response.granted_ttl <= 0 {
        return Err(no_lease(lease));
    }
    let seconds = |ttl: i64| Duration::from_secs(u64::try_from(ttl).unwrap_or_default());
    let mut keys: Vec<Key> = response.keys.into_iter().map(Key::new).collect();
    keys.sort();
    let keys = keys.iter().map(Key::to_string).collect();
    Ok(LeaseInfo::new(seconds(response.granted_ttl), seconds(response.ttl), keys))
}

fn ended() -> Error {
    Error::new(ErrorKind::Unavailable, "etcd ended the keep-alive")
}
