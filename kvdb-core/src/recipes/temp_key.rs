//! A key that shows that its owner is alive (contract 13.3).
//!
//! Keys: the named one with the value `1`, held by a [`super::PersistentLease`] with a TTL of 10 s, or the nearest one that
//! the store grants. Timing and loss are those of a persistent lease.

use std::time::Duration;

use super::{PersistentLease, PersistentLeaseOptions, PersistentState};
use crate::{Handle, Kvdb, Result};

/// The value and TTL of hmetcd.
const VALUE: &str = "1";
const TTL: Duration = Duration::from_secs(10);

/// Keeps a key with the value `1` at the store until it is closed or dropped, or until its handle is closed.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let alive = kvdb::recipes::TempKey::new(&kv, "alive/node-7").await?;
/// assert!(kv.get("alive/node-7").await?.is_some());
/// println!("{} is {:?}", alive.key(), alive.state());
/// alive.close().await
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the key is deleted when this is dropped"]
pub struct TempKey(PersistentLease);

impl TempKey {
    /// Writes the key. Returns when the store has it.
    ///
    /// # Errors
    /// The errors of [`PersistentLease::new`] and [`PersistentLease::ready`]. It waits as long as the store is unreachable; add
    /// a timeout if you need one.
    ///
    /// # Cancel safety
    /// If the future is dropped, the key is deleted.
    pub async fn new(kv: &Handle, key: &str) -> Result<Self> {
        let ttl = kv.limits().nearest_ttl(TTL);
        let lease = PersistentLease::new(kv, key, VALUE, PersistentLeaseOptions::default().ttl(ttl)).await?;
        lease.ready().await?;
        Ok(Self(lease))
    }

    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &str {
        self.0.key()
    }

    /// Returns its state, as far as this process knows.
    #[must_use]
    pub fn state(&self) -> PersistentState {
        self.0.state()
    }

    /// Deletes the key, as [`PersistentLease::close`] does.
    ///
    /// # Errors
    /// As [`PersistentLease::close`].
    ///
    /// # Cancel safety
    /// As [`PersistentLease::close`].
    pub async fn close(&self) -> Result<()> {
        self.0.close().await
    }
}
