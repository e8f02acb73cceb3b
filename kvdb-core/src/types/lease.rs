use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

/// The id of a lease: a 64-bit number, on Consul a text.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum LeaseId {
    /// A number (memory, redb, etcd, ZooKeeper).
    Number(i64),
    /// A text (Consul).
    Text(Arc<str>),
}

impl LeaseId {
    /// Returns the number, if the id is one.
    #[must_use]
    pub const fn number(&self) -> Option<i64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(_) => None,
        }
    }
}

impl From<i64> for LeaseId {
    fn from(number: i64) -> Self {
        Self::Number(number)
    }
}

/// Writes a number in hexadecimal, as the tools of etcd do.
impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number:016x}"),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// Reads the output of `Display`: up to 16 hexadecimal digits are a number, anything else is text.
impl std::str::FromStr for LeaseId {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match u64::from_str_radix(text, 16) {
            Ok(number) if text.len() <= 16 => Self::Number(number.cast_signed()),
            _ => Self::Text(text.into()),
        })
    }
}

/// A granted lease: keys that are attached to it are deleted when it ends.
///
/// It ends after its time to live unless [`KvdbExt::keep_alive`](crate::KvdbExt::keep_alive) is called. Pass a lease
/// wherever a lease id is expected.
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
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The granted time to live.
    pub ttl: Duration,
}

impl Lease {
    /// Makes a lease of the values that the store granted.
    #[must_use]
    pub const fn new(id: LeaseId, ttl: Duration) -> Self {
        Self { id, ttl }
    }
}

/// Allows `kv.put("a", "1").lease(&lease)`.
impl Deref for Lease {
    type Target = LeaseId;

    fn deref(&self) -> &LeaseId {
        &self.id
    }
}

/// The state of a lease ([contract 6.10](crate::contract#6.10)).
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct LeaseInfo {
    /// The granted time to live.
    pub granted: Duration,
    /// The remaining time to live.
    pub remaining: Duration,
    /// The attached keys, sorted. A backend returns complete keys, a `Kvdb` keys relative to its domain.
    pub keys: Vec<String>,
}

impl LeaseInfo {
    /// Creates the information that a backend returns about a lease.
    #[must_use]
    pub const fn new(granted: Duration, remaining: Duration, keys: Vec<String>) -> Self {
        Self { granted, remaining, keys }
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
