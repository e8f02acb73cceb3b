//! Reads and writes of keys.

mod check;
pub(crate) mod commit;
mod gets;
pub(crate) mod omitted;
pub(crate) mod read;
pub(crate) mod transaction;
