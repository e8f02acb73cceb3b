//! Options and their defaults.

use std::time::Duration;

use kvdb_core::backend::{Error, ErrorKind, Limits, Result};
use kvdb_core::options::duration;
use kvdb_mvcc::Retention;
use serde::Deserialize;

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// Acknowledge a write once it is on disk. One sync per write is enough, because page checksums reveal incomplete
    /// writes after a crash.
    #[default]
    Full,
    /// Acknowledge a write once it is in memory. A process or machine crash loses about the last second of writes, and at
    /// most 1,024 transactions.
    None,
}

/// The options of a file store.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RedbConfig {
    /// Whether to create a missing file. If `false`, opening a missing file fails with `StoreNotFound`. Default `true`.
    pub create: bool,
    /// Opens a private, read-only copy of the file as it is now: a way to look into a store that another process has
    /// open. On Windows, an open file cannot be copied. Default `false`.
    pub copy: bool,
    /// When a write is acknowledged: `full` or `none`. Default `full`.
    pub durability: Durability,
    /// How many revisions of history to keep for watches and historical reads, subject to `history_bytes`. 0 means no
    /// limit. Default 10,000.
    pub history_revisions: u64,
    /// The maximum total size of replaced values in the history, regardless of the other limits. 0 means no limit. A watch
    /// that falls further behind gets `Compacted`. Default 64 MiB.
    pub history_bytes: u64,
    /// How long history is kept; older history may be dropped even within `history_revisions`. Off by default.
    #[serde(with = "duration::optional")]
    pub history_age: Option<Duration>,
    /// The largest value in bytes. Default 16 MiB.
    pub max_value_bytes: usize,
    /// How long an unfinished list protects its revision from compaction. Default 60 s.
    #[serde(with = "duration")]
    pub list_life: Duration,
    /// The size of the page cache in bytes. Default 128 MiB.
    pub cache_bytes: usize,
    /// How many small values (up to 512 bytes) stay in memory after they were read. Default 131,072; 0 turns the cache
    /// off.
    pub cached_rows: usize,
    /// Memory for waiting writes, in bytes. When it is full, further writers wait. Default 64 MiB.
    pub queue_bytes: usize,
}

impl Default for RedbConfig {
    fn default() -> Self {
        Self {
            create: true,
            copy: false,
            durability: Durability::Full,
            history_revisions: 10_000,
            history_bytes: 64 << 20,
            history_age: None,
            max_value_bytes: 16 << 20,
            list_life: Duration::from_secs(60),
            cache_bytes: 128 << 20,
            cached_rows: 128 << 10,
            queue_bytes: 64 << 20,
        }
    }
}

impl RedbConfig {
    pub(crate) fn limits(&self) -> Limits {
        // The index keeps the length of a value as 32 bits.
        let value_bytes = self.max_value_bytes.min(2 << 30);
        Limits { value_bytes, ..kvdb_mvcc::limits(self.max_value_bytes) }
    }

    pub(crate) fn retention(&self) -> Retention {
        Retention::new(self.history_revisions, self.history_age, self.history_bytes)
    }
}

/// The `shared` option. Adding it to [`RedbConfig`] would break programs that list all of that struct's fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sharing {
    Off,
    On,
    /// Like `On`, but falls back to exclusive access if sharing is not possible.
    IfPossible,
}

impl Sharing {
    pub(crate) fn read(option: Option<&str>, config: &RedbConfig) -> Result<Self> {
        let obstacle = if config.durability == Durability::None {
            Some("`durability=none` could lose writes that other processes have seen")
        } else if cfg!(not(unix)) {
            Some("sharing needs a Unix socket, which kvdb does not use on this system")
        } else {
            None
        };
        let invalid = |message: String| Err(Error::new(ErrorKind::InvalidConfig, message));
        match (option.map(str::to_ascii_lowercase).as_deref(), obstacle) {
            (Some("true" | "auto"), _) if config.copy => Ok(Self::Off),
            (None | Some("false"), _) | (Some("auto"), Some(_)) => Ok(Self::Off),
            (Some("auto"), None) => Ok(Self::IfPossible),
            (Some("true"), None) => Ok(Self::On),
            (Some("true"), Some(obstacle)) => {
                invalid(format!("the file cannot be shared: {obstacle}; remove `shared=true`"))
            }
            (Some(_), _) => invalid("`shared` is true, false or auto".to_owned()),
        }
    }
}
