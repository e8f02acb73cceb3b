//! The settings of a Redis server.

use crate::setup::{Common, common_setup};

/// Settings for [`Redis::start`](super::Redis::start). The default is one server with default settings, which loses its
/// data when killed. Additional nodes are replicas of the first. They replicate through its
/// [`Member::peer_proxy`](crate::Member::peer_proxy), so a test can make them lag.
#[derive(Clone, Debug, Default)]
pub struct RedisSetup {
    pub(super) common: Common,
    pub(super) auth: bool,
    pub(super) user_rules: Option<String>,
    pub(super) unix_socket: bool,
    pub(super) without_recovery_delay: bool,
    pub(super) sentinels: usize,
    pub(super) sentinel_config: Vec<String>,
    pub(super) is_cluster: bool,
    pub(super) config: Vec<String>,
}

common_setup!(RedisSetup);

impl RedisSetup {
    /// With an append-only file and `appendfsync always`: a killed server loses no acknowledged write.
    #[must_use]
    pub fn fsync(self) -> Self {
        self.config("appendonly yes").config("appendfsync always")
    }

    /// The default user needs the password [`Redis::PASSWORD`](super::Redis::PASSWORD).
    #[must_use]
    pub fn auth(mut self) -> Self {
        self.auth = true;
        self
    }

    /// Adds the user [`Redis::USER`](super::Redis::USER) with these ACL rules, such as `~kvdb:* +@all -@dangerous`. The
    /// cluster's URI logs in as that user. Implies [`auth`](Self::auth).
    #[must_use]
    pub fn user(mut self, rules: &str) -> Self {
        self.user_rules = Some(rules.to_owned());
        self.auth()
    }

    /// Each server also listens on [`Cluster::redis_socket`](crate::Cluster::redis_socket).
    #[must_use]
    pub fn unix_socket(mut self) -> Self {
        self.unix_socket = true;
        self
    }

    /// The cluster's URI has `recovery_delay=0s`, so its clients get their first lock at once.
    #[must_use]
    pub fn without_recovery_delay(mut self) -> Self {
        self.without_recovery_delay = true;
        self
    }

    /// Starts `count` [`Redis::sentinels`](super::Redis::sentinels). They monitor the first server through its
    /// [`Member::peer_proxy`](crate::Member::peer_proxy), and consider it down after 3 s without a reply. Requires at
    /// least two nodes.
    #[must_use]
    pub fn sentinels(mut self, count: usize) -> Self {
        self.sentinels = count;
        self
    }

    /// Adds a line to each Sentinel's configuration. [`Cluster::redis`](crate::Cluster::redis) logs in as the default
    /// user with [`Redis::PASSWORD`](super::Redis::PASSWORD), so create another user if you need a different password.
    #[must_use]
    pub fn sentinel_config(mut self, line: &str) -> Self {
        self.sentinel_config.push(line.to_owned());
        self
    }

    /// The nodes form a Redis Cluster. The first three are primaries, and further ones are replicas of the first. The second and
    /// the third have one slot each, and the first has all others. [`Cluster::partition`](crate::Cluster::partition) cuts the
    /// cluster bus, but not the replication.
    #[must_use]
    pub fn cluster(mut self) -> Self {
        self.is_cluster = true;
        self
    }

    /// One more line of `redis.conf`, such as `maxmemory 8mb`.
    #[must_use]
    pub fn config(mut self, line: &str) -> Self {
        self.config.push(line.to_owned());
        self
    }

    /// Returns whether the servers advertise their peer port to clients. If so, peers must use TLS whenever clients do.
    pub(super) fn peers_use_client_port(&self) -> bool {
        self.is_cluster || self.sentinels > 0
    }
}
