//! The output of `kvdb ls --json`: one object per line, or an array of them as `jq -s` makes it.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read};

use kvdb::key_text;
use kvdb::prelude::*;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Sink, array, value_from_base64};
use crate::files::{Expiry, Item};
use crate::key;
use crate::output::pair_json;

#[derive(Deserialize)]
#[serde(expecting = "an object with `key` and `value`")]
struct Line {
    key: String,
    value: Option<String>,
    value_base64: Option<String>,
    expires_at: Option<String>,
    flags: Option<u64>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

pub(super) fn read(from: &mut dyn Read, each: Sink<'_>) -> Result<(), String> {
    let damaged = |error| format!("it is not a whole output of `kvdb ls --json`: {error}");
    let mut from = BufReader::new(from);
    let head = from.fill_buf().map_err(serde_json::Error::io).map_err(damaged)?;
    let mut each = |line: Line| {
        let is_leased = ["lease", "ttl_ms"].into_iter().any(|field| line.others.contains_key(field));
        let expiry = line.expires_at.as_deref().map_or(Expiry::unknown_if(is_leased), Expiry::parse);
        let flags = line.flags;
        pair(line).map(|(key, value)| each(Item { flags, ..Item::new(key, value, expiry) }))
    };
    if head.trim_ascii_start().starts_with(b"[") {
        return array::read(from, damaged, &mut each);
    }
    serde_json::Deserializer::from_reader(from).into_iter().try_for_each(|line| each(line.map_err(damaged)?))
}

fn pair(line: Line) -> Result<(String, Bytes), String> {
    let key = key_text::unescape(&line.key).into_owned();
    // Reject watch events, because a deletion would be imported as a value.
    if line.others.contains_key("event") {
        return Err(
            "it has the events of `kvdb watch` or `kvdb history`; import the output of `kvdb ls --json`".to_owned()
        );
    }
    let value = match (line.value, line.value_base64) {
        (Some(text), None) => text.into(),
        (None, Some(text)) => value_from_base64(&key, &text)?,
        _ => return Err(format!("`{}` needs either `value` or `value_base64`; list without --keys", key::short(&key))),
    };
    Ok((key, value))
}

pub(super) fn write(pairs: &[KvPair]) -> String {
    pairs.iter().map(|pair| pair_json(pair).to_string() + "\n").collect()
}
