use std::sync::Arc;
use std::time::Duration;

use derive_more::{Deref, Display, From};

/// Identifies a [`Lease`]. The id is a string on Consul and a 64-bit integer on the other stores.
///
/// `Display` formats numeric ids in hexadecimal, as etcd's tools do. String ids are written unchanged.
#[derive(Clone, Debug, Display, From, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum LeaseId {
    /// A numeric id, as used by the in-memory store, redb, etcd, ZooKeeper, Redis and PostgreSQL.
    #[display("{_0:016x}")]
    #[from]
    Number(i64),
    /// A string id, as used by Consul.
    Text(Arc<str>),
}

impl LeaseId {
    /// Returns the numeric id, or `None` if the id is a string.
    #[must_use]
    pub const fn number(&self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(_) => None,
        }
    }
}

/// Parses the output of `Display`. Up to 16 hexadecimal digits yield a numeric id, and anything else a string id.
impl std::str::FromStr for LeaseId {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match u64::from_str_radix(text, 16) {
            Ok(number) if text.len() <= 16 => Self::Number(number.cast_signed()),
            _ => Self::Text(text.into()),
        })
    }
}

/// A lease granted by the store. When it expires or is revoked, all keys attached to it are deleted.
///
/// Use a lease for keys that should disappear if your process dies. The lease expires after its time to live (TTL)
/// unless you renew it with [`KvdbExt::keep_alive`](crate::KvdbExt::keep_alive). Dropping this value does not revoke
/// the lease.
///
/// `Lease` dereferences to [`LeaseId`], so you can pass `&lease` wherever a `&LeaseId` is expected.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let lease = kv.lease(std::time::Duration::from_secs(60)).await?;
/// kv.put("workers/7", "10.0.0.7").lease(&lease).await?;
/// kv.revoke(&lease).await?;
/// assert_eq!(kv.get("workers/7").await?, None);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Deref, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The lease's id.
    #[deref]
    pub id: LeaseId,
    /// The time to live that the store granted.
    pub ttl: Duration,
}

impl Lease {
    /// Creates a `Lease` from an id and TTL that the store has already granted. Does not contact the store.
    #[must_use]
    pub const fn new(id: LeaseId, ttl: Duration) -> Self {
        Self { id, ttl }
    }
}

/// The state of a lease ([contract 6.10](crate::contract#6.10)).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// The time to live that the store granted.
    pub granted: Duration,
    /// The remaining time to live.
    pub remaining: Duration,
    /// The keys attached to the lease, in sorted order. A `Kvdb` returns them relative to its domain, whereas a backend
    /// returns absolute keys.
    pub keys: Vec<String>,
    /// Whether another program uses the lease to lock its keys, as every Consul session does that isn't kvdb's. This field is not
    /// serialized.
    #[serde(skip)]
    pub is_foreign_lock: bool,
}

impl LeaseInfo {
    /// Creates the information that a backend returns about a lease.
    #[must_use]
    pub const fn new(granted: Duration, remaining: Duration, keys: Vec<String>) -> Self {
        Self { granted, remaining, keys, is_foreign_lock: false }
    }
}

#[cfg(test)]
mod tests {
    use super::LeaseId;

    #[test]
    fn a_lease_id_reads_back_from_its_text() {
        for id in [LeaseId::Number(1), LeaseId::Number(-5), LeaseId::Text("8f7a-aa".into())] {
            assert_eq!(id.to_string().parse(), Ok(id));
        }
    }
}
