//! The stores that the simulator can act like. A test compares these values with those of the real backends.

use std::time::Duration;

use kvdb_core::{Capabilities, Limits};

/// The store that a [`Sim`](crate::Sim) acts like, with its default settings: capabilities, limits, the bounds and the
/// slack of TTLs, watches that skip states, and the lock delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Profile {
    /// `mem:`.
    #[default]
    Memory,
    /// A redb file.
    File,
    /// etcd v3.
    Etcd,
    /// Consul.
    Consul,
    /// ZooKeeper.
    ZooKeeper,
    /// PostgreSQL.
    Postgres,
}

impl Profile {
    /// Every profile.
    pub const ALL: &[Self] = &[Self::Memory, Self::File, Self::Etcd, Self::Consul, Self::ZooKeeper, Self::Postgres];

    /// Returns the name of the real backend, which handles report and errors show.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Memory => "mem",
            Self::File => "redb",
            Self::Etcd => "etcdv3",
            Self::Consul => "consul",
            Self::ZooKeeper => "zookeeper",
            Self::Postgres => "postgres",
        }
    }

    pub(crate) fn capabilities(self) -> Capabilities {
        use Capabilities as Can;
        let (index, server) = (kvdb_mvcc::CAPABILITIES, Can::SHARED | Can::DURABLE);
        let without_history = server | Can::LEASES | Can::ATOMIC_LIST | Can::LINEARIZABLE_READS | Can::MEMBERS;
        match self {
            Self::Memory => index,
            Self::File => index | Can::DURABLE | Can::BACKUP,
            Self::Etcd => index | server | Can::USERS | Can::MEMBERS | Can::ETCD_LOCKS | Can::PORTWORX_LOCKS,
            Self::Consul => without_history | Can::SHARED_LEASES | Can::TTL | Can::PORTWORX_LOCKS,
            Self::ZooKeeper => without_history | Can::KEY_VERSION,
            Self::Postgres => index | server,
        }
    }

    pub(crate) fn limits(self) -> Limits {
        let (index, seconds) = (kvdb_mvcc::limits(16 << 20), Duration::from_secs);
        let sizes = |key_bytes, value_bytes, batch_bytes, batch_ops| Limits {
            key_bytes,
            value_bytes,
            batch_bytes,
            batch_ops,
            leases_per_batch: batch_ops,
            ..index.clone()
        };
        match self {
            Self::Memory | Self::File => index,
            Self::Etcd => Limits {
                ttl_min: seconds(1),
                ttl_max: Some(seconds(9_000_000_000)),
                ttl_granularity: seconds(1),
                ttl_slack: seconds(3),
                ..sizes(65_536, 1_490_944, 1_556_480, 128)
            },
            Self::Consul => Limits {
                ttl_min: seconds(10),
                ttl_max: Some(seconds(24 * 3600)),
                ttl_slack: seconds(20),
                ..sizes(2048, 368_640, 370_688, 31)
            },
            Self::ZooKeeper => Limits {
                leases_per_batch: 1,
                ttl_min: seconds(4),
                ttl_max: Some(seconds(40)),
                ttl_slack: Duration::from_millis(4500),
                ..sizes(2048, 983_040, 985_088, 512)
            },
            Self::Postgres => Limits { ttl_slack: seconds(3), ..sizes(2560, 16 << 20, 17 << 20, 4096) },
        }
    }

    /// The longest lock delay.
    pub(crate) fn lock_delay(self) -> Option<Duration> {
        (self == Self::Consul).then_some(Duration::from_secs(60))
    }
}
