//! Pairs that a format cannot hold.

use std::borrow::Cow;

use kvdb::{KvPair, key_text};

use crate::key;

#[derive(Debug)]
pub(super) struct Unfit {
    pub(super) key: String,
    pub(super) why: String,
}

impl Unfit {
    pub(super) fn new(key: &str, why: impl Into<String>) -> Self {
        Self { key: key::short(key), why: why.into() }
    }
}

/// The key as Unicode text, for formats that have no way to write other bytes.
pub(super) fn key_as_text(key: &str) -> Result<Cow<'_, str>, Unfit> {
    match key_text::to_bytes(key) {
        Ok(Cow::Borrowed(_)) => Some(key.into()),
        Ok(Cow::Owned(bytes)) => String::from_utf8(bytes).ok().map(Cow::Owned),
        Err(_) => None,
    }
    .ok_or_else(|| Unfit::new(key, "its name is not UTF-8"))
}

pub(super) fn value_as_text(pair: &KvPair) -> Result<&str, Unfit> {
    pair.text().ok_or_else(|| Unfit::new(&pair.key, "its value is binary"))
}
