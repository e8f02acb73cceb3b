//! Reads and writes of keys.

pub(crate) mod commit;
pub(crate) mod list;
pub(crate) mod prepare;
pub(crate) mod program;
pub(crate) mod read;
pub(crate) mod writer;
