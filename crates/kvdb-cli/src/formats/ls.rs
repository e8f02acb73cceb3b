//! The output of `kvdb ls --json`: one object per line, or an array of them as `jq -s` makes it.

use std::collections::BTreeMap;

use kvdb::key_text;
use kvdb::prelude::*;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{Content, value_from_base64};
use crate::key;
use crate::output::pair_json;

#[derive(Deserialize)]
#[serde(expecting = "an object with `key` and `value`")]
struct Line {
    key: String,
    value: Option<String>,
    value_base64: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

pub(super) fn read(text: &str) -> Result<Content, String> {
    let damaged = |error| format!("it is not a whole output of `kvdb ls --json`: {error}");
    let pairs: Result<_, String> = if text.trim_start().starts_with('[') {
        serde_json::from_str::<Vec<Line>>(text).map_err(damaged)?.into_iter().map(pair).collect()
    } else {
        serde_json::Deserializer::from_str(text).into_iter().map(|line| pair(line.map_err(damaged)?)).collect()
    };
    Ok(Content { pairs: pairs?, notes: Vec::new() })
}

fn pair(line: Line) -> Result<(String, Bytes), String> {
    let key = key_text::unescape(&line.key).into_owned();
    // A deletion would be imported as a value.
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
