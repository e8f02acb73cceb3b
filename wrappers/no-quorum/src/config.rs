use std::time::Duration;

/// Options for the `no-quorum` wrapper.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NoQuorumConfig {
    /// Whether to reject calls only while the store is unreachable or has no quorum. If this is `false`, the wrapper
    /// rejects calls until you remove it.
    pub auto: bool,
    /// In `auto` mode, how long the store must be unreachable before calls are rejected.
    #[serde(with = "kvdb_core::options::duration")]
    pub unreachable: Duration,
    /// In `auto` mode, how often to check whether the store has recovered.
    #[serde(with = "kvdb_core::options::duration")]
    pub probe: Duration,
}

impl Default for NoQuorumConfig {
    /// Disables `auto`, and sets `probe` to 1 second, because probes are cheap. Sets `unreachable` to 5 seconds, which
    /// is longer than a typical leader election.
    fn default() -> Self {
        Self { auto: false, unreachable: Duration::from_secs(5), probe: Duration::from_secs(1) }
    }
}
