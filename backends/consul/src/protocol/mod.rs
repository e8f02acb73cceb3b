//! Consul's forms of keys, durations and replies, and its limits. Nothing here sends a request.

pub(crate) mod duration;
pub(crate) mod key_path;
pub(crate) mod marker;
pub(crate) mod origin;
pub(crate) mod sizes;
