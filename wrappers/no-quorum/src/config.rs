use std::time::Duration;

/// The options of the no-quorum wrapper.
#[derive(Clone, Debug, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NoQuorumConfig {
    /// Refuses calls only while the store is unreachable. Otherwise it refuses them until it is removed.
    pub auto: bool,
    /// How long a store must be unreachable before `auto` refuses calls.
    #[serde(with = "kvdb_core::options::duration")]
    pub unreachable: Duration,
    /// How often `auto` checks whether the store is back.
    #[serde(with = "kvdb_core::options::duration")]
    pub probe: Duration,
}

impl Default for NoQuorumConfig {
    /// A usual election takes less than 5 s. One probe a second costs nothing.
    fn default() -> Self {
        Self { auto: false, unreachable: Duration::from_secs(5), probe: Duration::from_secs(1) }
    }
}
