//! Consul's key, duration and reply formats, and its size limits. Nothing here sends a request.

pub(crate) mod duration;
pub(crate) mod key_path;
pub(crate) mod marker;
pub(crate) mod origin;
pub(crate) mod sizes;
