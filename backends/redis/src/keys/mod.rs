//! Reads and writes of keys, and the log of their changes.

pub(crate) mod gets;
pub(crate) mod list;
pub(crate) mod log;
mod packed;
pub(crate) mod txn;
pub(crate) mod writes;
