//! Parsers for the values of arguments. Keys are parsed by [`crate::key::parse`].

use std::time::Duration;

/// Parses a duration such as `500ms`, `10s` or `2m`; a bare number is seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    kvdb::options::duration::parse(text).map_err(|_| "write a duration such as 500ms, 10s or 2m".to_owned())
}

/// Parses a revision.
pub(crate) fn revision(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "write the number of a revision, as `kvdb ls --long` shows it".to_owned())
}
