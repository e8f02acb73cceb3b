use std::time::Duration;

/// A store's limits on request size and time to live (TTL). kvdb rejects oversized requests before sending them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum key length in bytes, including the domain.
    pub key_bytes: usize,
    /// The maximum value size in bytes.
    pub value_bytes: usize,
    /// The maximum number of conditions plus operations in a transaction. Each branch is counted separately.
    pub batch_ops: usize,
    /// The maximum total size of a transaction's keys and values, in bytes.
    pub batch_bytes: usize,
    /// The maximum number of leases that a transaction can attach keys to.
    pub leases_per_batch: usize,
    /// Whether `ttl_min` and `ttl_max` are the store's actual limits. On Consul and ZooKeeper, this is `false` if kvdb
    /// has not been able to read them from a server. In that case, both bounds are estimates, and the store itself
    /// rejects an unsupported TTL.
    pub ttl_known: bool,
    /// The shortest TTL.
    pub ttl_min: Duration,
    /// The longest TTL, if there is a limit.
    pub ttl_max: Option<Duration>,
    /// TTLs are rounded up to a multiple of this duration.
    pub ttl_granularity: Duration,
    /// How long a key may remain visible after its TTL has elapsed. On Consul, a key can remain for a whole second TTL,
    /// even if that is longer, and a lock is then [delayed further](crate::contract#8.2).
    pub ttl_slack: Duration,
}

impl Limits {
    /// Clamps `wanted` to the range of TTLs that the store supports. Use this if your application runs on several kinds
    /// of store.
    ///
    /// On etcd, the result can be 1 second, which a server with default settings rejects. A TTL must also be longer
    /// than the write that uses it takes.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// let ttl = kv.limits().nearest_ttl(Duration::from_secs(3)); // 10 s on Consul
    /// let lease = kv.lease(ttl).keep_alive().await?;
    /// # lease.close().await }
    /// ```
    #[must_use]
    pub fn nearest_ttl(&self, wanted: Duration) -> Duration {
        wanted.min(self.ttl_max.unwrap_or(wanted)).max(self.ttl_min)
    }
}
