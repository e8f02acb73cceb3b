//! Consul's key, duration and reply formats, and its default size limit. Nothing here sends a request.

pub(crate) mod duration;
pub(crate) mod key_path;
pub(crate) mod marker;
pub(crate) mod origin;

/// The default of `limits.txn_max_req_len` and of `limits.kv_max_value_size`.
pub(crate) const DEFAULT_BYTES: usize = 512 << 10;
