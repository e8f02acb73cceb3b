//! The agents' size limits. Reading them needs a special permission, so the user sets them as options.

use std::ops::RangeInclusive;

use kvdb_core::Result;
use kvdb_net::invalid;

use crate::config::ConsulConfig;
use crate::protocol::DEFAULT_BYTES;

/// The maximum number of operations per transaction up to Consul 1.13. Later versions allow 128.
pub(crate) const DEFAULT_OPS: usize = 64;

/// The bytes reserved per operation for keys and JSON. A key can appear four times, fully escaped.
const OP_ROOM: usize = 512;

pub(crate) const KEY_BYTES: usize = 2 << 10;

impl ConsulConfig {
    /// Rejects limits that are too small for a lock's writes, or that no agent can have.
    pub(crate) fn check_sizes(&self) -> Result<()> {
        let within = |name: &str, value: usize, range: RangeInclusive<usize>| match range.contains(&value) {
            true => Ok(()),
            false => Err(invalid(format!("`{name}` is from {} to {}", range.start(), range.end()))),
        };
        within("max_value_bytes", self.max_value_bytes, 4 << 10..=1 << 30)?;
        within("max_request_bytes", self.request_bytes(), 128 << 10..=1 << 30)?;
        within("max_txn_ops", self.max_txn_ops, DEFAULT_OPS..=2 * DEFAULT_OPS)
    }

    /// Returns the maximum size of a transaction's body. Raising the value limit [raises this one, too][1].
    ///
    /// [1]: https://github.com/hashicorp/consul/blob/057ff9d91b8fe2a715d2a081fbf9f1b1eff5a0ac/agent/txn_endpoint.go
    pub(crate) fn request_bytes(&self) -> usize {
        self.max_request_bytes.unwrap_or(self.max_value_bytes.max(DEFAULT_BYTES))
    }

    /// Returns the maximum total size of a transaction's values, allowing for base64 encoding.
    pub(crate) fn payload_bytes(&self) -> usize {
        (self.request_bytes() - self.max_txn_ops * OP_ROOM) / 4 * 3
    }

    pub(crate) fn value_bytes(&self) -> usize {
        self.payload_bytes().min(self.max_value_bytes)
    }
}
