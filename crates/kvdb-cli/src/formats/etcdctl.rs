//! The output of `etcdctl get -w json`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvdb::{KvPair, Revision, key_text};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{Sink, Unfit, value_from_base64};
use crate::files::{Expiry, Item};

/// etcdctl leaves out every field that is empty or zero. Unknown fields are refused, because a value under another name
/// would be read as empty.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Reply<'a> {
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default, borrow)]
    kvs: Vec<Entry<'a>>,
    #[serde(default)]
    more: bool,
    count: Option<serde_json::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry<'a> {
    key: String,
    #[serde(rename = "create_revision")]
    _created: Option<IgnoredAny>,
    #[serde(rename = "mod_revision")]
    _modified: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
    #[serde(default, borrow)]
    value: Cow<'a, str>,
    lease: Option<serde_json::Value>,
}

pub(super) fn read(text: &str, each: Sink<'_>) -> Result<Vec<String>, String> {
    // A bare array is the output of `jq .kvs`.
    let reply = if text.trim_start().starts_with('[') {
        serde_json::from_str(text).map(|kvs| Reply { kvs, ..Reply::default() })
    } else {
        serde_json::from_str(text)
    };
    let reply = reply.map_err(|error| format!("it is not a whole output of `etcdctl get -w json`: {error}"))?;
    if reply.kvs.is_empty() && reply.count.is_some_and(|count| count != 0) {
        return Err("it has a count but no keys; run `etcdctl get` without --count-only".to_owned());
    }
    let mut notes = Vec::new();
    if reply.more {
        notes.push("etcd has more keys than the file: `etcdctl get` stopped at its --limit".to_owned());
    }
    for (index, entry) in reply.kvs.into_iter().enumerate() {
        let key = STANDARD.decode(entry.key).map_err(|_| format!("the key of entry {} is not base64", index + 1))?;
        let key = key_text::from_bytes(&key).into_owned();
        let value = value_from_base64(&key, &entry.value)?;
        each(Item::new(key, value, Expiry::unknown_if(entry.lease.is_some_and(|lease| lease != 0))));
    }
    Ok(notes)
}

pub(super) fn head(revision: Revision) -> String {
    format!(r#"{{"header":{{"revision":{revision}}},"kvs":["#)
}

pub(super) fn tail(keys: usize) -> String {
    format!("],\"count\":{keys}}}\n")
}

pub(super) fn write(pairs: &[KvPair], before: usize) -> Result<String, Unfit> {
    let mut text = String::new();
    for (index, pair) in (before..).zip(pairs) {
        let key = key_text::to_bytes(&pair.key).map_err(|error| Unfit::new(&pair.key, error.to_string()))?;
        let entry = json!({
            "key": STANDARD.encode(key),
            "create_revision": pair.created_index,
            "mod_revision": pair.modified_index,
            "version": pair.version.unwrap_or_default(),
            "value": STANDARD.encode(&pair.value),
        });
        text.extend([if index == 0 { "" } else { "," }, &entry.to_string()]);
    }
    Ok(text)
}
