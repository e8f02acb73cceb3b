//! Measures how the cost per job, waiter or moved shard changes as their number grows.

#[cfg(all(feature = "consul", feature = "etcd", feature = "postgres", feature = "redis", feature = "zookeeper"))]
mod count;
#[cfg(all(feature = "consul", feature = "etcd", feature = "postgres", feature = "redis", feature = "zookeeper"))]
mod member;

use serde::{Deserialize, Serialize};

#[cfg(all(feature = "consul", feature = "etcd", feature = "postgres", feature = "redis", feature = "zookeeper"))]
pub(crate) use count::count;

/// The maximum factor by which a cost may rise when the size grows tenfold.
pub(crate) const MOST_RISE: f64 = 1.5;

/// Curves that are drawn together.
#[derive(Debug)]
pub(crate) struct Plot {
    /// The plot's file name, which is also the prefix of its curves' names.
    pub(crate) name: &'static str,
    /// The description on the performance page.
    pub(crate) what: &'static str,
    pub(crate) unit: &'static str,
    /// What the sizes count.
    pub(crate) size: &'static str,
    /// Each is ten times the one before.
    pub(crate) sizes: [u32; 3],
    pub(crate) curves: &'static [&'static str],
}

pub(crate) const QUEUE: Plot = Plot {
    name: "queue",
    what: "One worker empties a queue of 200-byte jobs.",
    unit: "job",
    size: "jobs in the queue",
    sizes: [20, 200, 2_000],
    curves: &["etcd", "Consul", "ZooKeeper", "PostgreSQL", "Redis"],
};

pub(crate) const WAITERS: Plot = Plot {
    name: "waiters",
    what: "Waiters on etcd, each with its own handle, queue up behind a holder. Then each takes its turn and releases at once.",
    unit: "waiter",
    size: "waiters on etcd",
    sizes: [1, 10, 100],
    curves: &["lock", "semaphore"],
};

pub(crate) const SHARDS: Plot = Plot {
    name: "shards",
    what: "One member of `Shards` owns all shards. A second member joins, takes half of them, and stops again. The figures are for one\n\
           moved shard, and include the watches of both members. Consul and ZooKeeper are not counted above 256 shards.\n\
           `cargo run -p kvdb-bench -- --curve shards/etcd` counts one row.",
    unit: "moved shard",
    size: "shards in the set",
    sizes: [10, 100, 1_000],
    curves: QUEUE.curves,
};

/// The cost of one unit at one size.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Point {
    pub(crate) size: u32,
    /// Both directions together.
    pub(crate) bytes: f64,
    pub(crate) requests: f64,
}

/// The points of one line, from the smallest size.
#[derive(Debug)]
pub(crate) struct Curve {
    pub(crate) name: &'static str,
    pub(crate) points: Vec<Point>,
}

impl Curve {
    /// The largest factor by which bytes or requests rise from one size to the next.
    pub(crate) fn rise(&self) -> f64 {
        let steps = self.points.iter().zip(self.points.iter().skip(1));
        steps.flat_map(|(a, b)| [b.bytes / a.bytes, b.requests / a.requests]).fold(0.0, f64::max)
    }
}

#[cfg(not(all(feature = "consul", feature = "etcd", feature = "postgres", feature = "redis", feature = "zookeeper")))]
pub(crate) fn count(_: &str) -> Result<(), crate::rows::Failure> {
    Err("the plots need all servers; build with the default features".into())
}
