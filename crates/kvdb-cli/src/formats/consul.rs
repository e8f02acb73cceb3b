//! The array that `consul kv export` writes and `consul kv import` reads.

use std::collections::BTreeMap;
use std::io::{BufReader, Read};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb::backend::{LOCK_FLAGS, OWN_FLAGS};
use kvdb::{KvPair, key_text};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::tree::quoted;
use super::{Sink, Unfit, array, key_as_text, value_from_base64};
use crate::files::{Expiry, Item};

#[derive(Deserialize)]
#[serde(expecting = "an object with `key`, `flags` and `value`")]
struct Entry {
    key: String,
    #[serde(default)]
    flags: u64,
    /// It may be null, but not missing.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<String>,
    /// Other fields, such as `namespace`. `flatten` also stops serde from accepting an array as an entry.
    #[serde(flatten)]
    _others: BTreeMap<String, IgnoredAny>,
}

pub(super) fn read(from: &mut dyn Read, each: Sink<'_>) -> Result<(), String> {
    let damaged = |error| format!("it is not a whole output of `consul kv export`: {error}");
    array::read(BufReader::new(from), damaged, &mut |Entry { key, flags, value, .. }| {
        let value = value_from_base64(&key, &value.unwrap_or_default())?;
        let key = key_text::from_bytes(key.as_bytes()).into_owned();
        // An export does not name sessions, so only the flags show that a key is a lock.
        let item = Item::new(key, value, Expiry::unknown_if(flags == LOCK_FLAGS));
        each(Item { flags: (!OWN_FLAGS.contains(&flags)).then_some(flags), ..item });
        Ok(())
    })
}

pub(super) const HEAD: &str = "[";
pub(super) const TAIL: &str = "\n]\n";

pub(super) fn write(pairs: &[KvPair], before: usize) -> Result<String, Unfit> {
    let mut text = String::new();
    for (index, pair) in (before..).zip(pairs) {
        let key = key_as_text(&pair.key)?;
        // In Consul 1.8.7, `consul kv import` aborts at such a key, after it has written the preceding keys.
        if key.strip_suffix('/').unwrap_or(&key).split('/').any(|name| matches!(name, "" | "." | "..")) {
            let why = "Consul refuses a slash at the start, two slashes in a row, and the names `.` and `..`";
            return Err(Unfit::new(&pair.key, why));
        }
        if key.chars().any(|char| char.is_control() || (char.is_whitespace() && char != ' ')) {
            return Err(Unfit::new(&pair.key, "Consul refuses characters that cannot be printed"));
        }
        let (comma, key, value) = (if index == 0 { "" } else { "," }, quoted(&key), STANDARD.encode(&pair.value));
        text.extend([
            comma,
            "\n\t{\n\t\t\"key\": ",
            &key,
            ",\n\t\t\"flags\": ",
            &pair.flags.unwrap_or_default().to_string(),
            ",\n\t\t\"value\": \"",
            &value,
            "\"\n\t}",
        ]);
    }
    Ok(text)
}
