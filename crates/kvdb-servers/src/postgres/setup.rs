//! The settings of a PostgreSQL server.

use crate::setup::{Common, common_setup};

/// Settings for [`Postgres::start`](super::Postgres::start). The default is one server that trusts every local client
/// and doesn't fsync. Additional nodes are read-only replicas of the first.
#[derive(Clone, Debug, Default)]
pub struct PostgresSetup {
    pub(super) common: Common,
    pub(super) fsync: bool,
    pub(super) auth: bool,
    pub(super) config: Vec<String>,
}

common_setup!(PostgresSetup);

impl PostgresSetup {
    /// Enables fsync, for benchmarks. Killing the process loses no data even without fsync.
    #[must_use]
    pub fn fsync(mut self) -> Self {
        self.fsync = true;
        self
    }

    /// Requires clients to log in with a password. The owner's is in [`Postgres::OWNER`](super::Postgres::OWNER).
    #[must_use]
    pub fn auth(mut self) -> Self {
        self.auth = true;
        self
    }

    /// One more line of `postgresql.conf`, such as `max_connections = 10`.
    #[must_use]
    pub fn config(mut self, line: &str) -> Self {
        self.config.push(line.to_owned());
        self
    }
}
