//! The reply of etcd v2 to `GET /v2/keys/?recursive=true`, or nodes that `jq` has cut out of it.

use kvdb::key_text;
use serde::Deserialize;

use super::Sink;
use crate::files::{Expiry, Item};
use crate::key;

/// A key, a directory, or the reply around them.
#[derive(Deserialize)]
struct Node {
    node: Option<Box<Node>>,
    nodes: Option<Vec<Node>>,
    #[serde(default)]
    key: String,
    value: Option<String>,
    #[serde(default)]
    dir: bool,
    expiration: Option<String>,
}

pub(super) fn read(text: &str, each: Sink<'_>) -> Result<Vec<String>, String> {
    let nodes = if text.trim_start().starts_with('[') {
        serde_json::from_str(text)
    } else {
        serde_json::from_str(text).map(|top: Node| vec![top])
    };
    let mut empty = Vec::new();
    for node in nodes.map_err(|error| format!("it is not a whole listing of etcd v2: {error}"))? {
        add(node, Expiry::Never, &mut *each, &mut empty)?;
    }
    Ok(Vec::from_iter(key::examples(&empty).map(|directories| {
        format!(
            "these directories are empty, or were listed without `?recursive=true`, and become no keys: {directories}"
        )
    })))
}

/// Adds a node and its descendants. `expires` is inherited, because keys expire with a directory that has a TTL.
fn add(node: Node, expires: Expiry, each: Sink<'_>, empty: &mut Vec<String>) -> Result<(), String> {
    let key = key_text::from_bytes(node.key.as_bytes()).into_owned();
    let expires = match (expires, node.expiration.as_deref().map(Expiry::parse)) {
        (Expiry::At(inherited), Some(Expiry::At(own))) => Expiry::At(inherited.min(own)),
        (Expiry::Unknown, _) | (_, None) => expires,
        (_, Some(own)) => own,
    };
    let below = Vec::from_iter(node.node.map(|node| *node).into_iter().chain(node.nodes.into_iter().flatten()));
    if !below.is_empty() {
        return below.into_iter().try_for_each(|node| add(node, expires, &mut *each, empty));
    }
    if node.dir {
        empty.extend((!key.is_empty()).then_some(key));
        return Ok(());
    }
    let value = node.value.ok_or_else(|| format!("`{}` has no value in this reply of etcd v2", key::short(&key)))?;
    each(Item::new(key, value.into(), expires));
    Ok(())
}
