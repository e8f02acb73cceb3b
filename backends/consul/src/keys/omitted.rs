//! Makes sure that a key which a list omits is absent. Consul silently omits keys that the token may not read, and lists names
//! that are not UTF-8 in a form that cannot be read or told apart.

use std::ops::Bound;

use futures_util::future::try_join_all;
use kvdb_core::{Error, ErrorKind, Key, KeyRange, Result, key_text};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::connection::Reply;
use crate::connection::api::{KvOp, TxnReply};
use crate::error::is_forbidden;
use crate::protocol::key_path::{common_prefix, is_mangled, name};
use crate::state::Cluster;

impl Cluster {
    /// Checks the reply to a list of `range`, of which the caller uses the `wanted` parts.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if Consul reports hidden keys that may be wanted, and `Serialization` if a wanted name is not
    /// UTF-8.
    pub(crate) async fn check_list(&self, range: &KeyRange, wanted: &[KeyRange], reply: &Reply) -> Result<()> {
        let sent = self.client.paths.part(common_prefix(range));
        for part in wanted {
            if reply.filtered && Box::pin(self.hides_keys_in(part, sent)).await? {
                return Err(hidden());
            }
        }
        check_names(wanted, reply)
    }

    /// Returns whether the range may have hidden keys, given that the wider or equal prefix `filtered` has some.
    async fn hides_keys_in(&self, range: &KeyRange, filtered: &str) -> Result<bool> {
        if let Some(key) = range.as_single() {
            return self.item(key, "consistent").await.map(|_| false);
        }
        let prefix = common_prefix(range);
        let Some(parts) = covering_prefixes(range, prefix) else {
            return Ok(prefix == filtered || self.is_any_filtered(&[prefix.to_owned()]).await?);
        };
        if !prefix.is_empty() && range.contains(prefix.as_bytes()) {
            self.item(&Key::from(prefix), "consistent").await?;
        }
        self.is_any_filtered(&parts).await
    }

    /// Returns whether Consul hides a key that begins with one of these prefixes.
    async fn is_any_filtered(&self, prefixes: &[String]) -> Result<bool> {
        let mut others = Vec::new();
        for prefix in prefixes {
            // A transaction takes many prefixes, but returns their values too, so it gets only those that seldom have keys.
            let is_usual = prefix.ends_with(|last: char| last.is_alphanumeric() || last == '/');
            match if is_usual { self.is_list_filtered(prefix).await? } else { None } {
                Some(true) => return Ok(true),
                Some(false) => {}
                None => others.push(prefix),
            }
        }
        for prefixes in others.chunks(self.client.config.max_txn_ops) {
            let trees = Vec::from_iter(prefixes.iter().map(|prefix| KvOp::new("get-tree", *prefix)));
            let is_filtered = match self.read_in_txn(&trees, "consistent").await {
                // A gateway may allow only plain reads, and an agent may reject some of the prefixes.
                Err(error) if is_forbidden(&error) || error == ErrorKind::InvalidArgument => {
                    let mut is_filtered = false;
                    for prefix in prefixes {
                        is_filtered = is_filtered || self.is_list_filtered(prefix).await?.unwrap_or(true);
                    }
                    is_filtered
                }
                reply => reply.map(|reply| reply.is_filtered || !reply.errors.is_empty())?,
            };
            if is_filtered {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns `None` if no URL can contain the prefix.
    async fn is_list_filtered(&self, prefix: &str) -> Result<Option<bool>> {
        Ok(self.read_key(prefix, "keys&separator=/&consistent", None).await?.map(|reply| reply.filtered))
    }

    /// Checks keys that were in a watch's previous list. Before Consul 1.11, and for a request without a token, a list
    /// doesn't say that it hides keys.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if one of the keys exists, but the token may no longer read it.
    pub(crate) async fn check_deleted(&self, keys: &[Key]) -> Result<()> {
        if keys.is_empty() || !self.acls.may_be_enabled(&self.client).await {
            return Ok(());
        }
        for keys in keys.chunks(self.client.config.max_txn_ops) {
            let gets = Vec::from_iter(keys.iter().map(|key| KvOp::new("get", name(key))));
            let reply = match self.read_in_txn(&gets, "consistent").await {
                // A gateway may allow only plain reads.
                Err(error) if is_forbidden(&error) => TxnReply::default(),
                reply => reply?,
            };
            reply.check()?;
            // Reading an absent key fails. Any other key is hidden, or was created again.
            let is_absent = |index: usize| reply.errors.iter().any(|refusal| refusal.op_index == index);
            let doubtful = keys.iter().enumerate().filter(|(index, _)| !is_absent(*index));
            let reads = Vec::from_iter(doubtful.map(|(_, key)| self.item(key, "consistent")));
            try_join_all(reads).await?;
        }
        Ok(())
    }
}

fn hidden() -> Error {
    Error::new(
        ErrorKind::PermissionDenied,
        "the token may not read all of these keys: choose a narrower domain or prefix, or extend its key_prefix rules",
    )
}

/// Returns prefixes that together cover a range more closely than `prefix`, except for the key `prefix` itself. That
/// is possible if the range's end continues `prefix` with an ASCII character.
fn covering_prefixes(range: &KeyRange, prefix: &str) -> Option<Vec<String>> {
    let next = |bound: &Bound<Key>| match bound {
        Bound::Included(key) | Bound::Excluded(key) => match key.as_bytes().strip_prefix(prefix.as_bytes())? {
            [] => Some('\0'),
            [next @ ..=b'~', ..] => Some(char::from(*next)),
            _ => None,
        },
        Bound::Unbounded => None,
    };
    let parts = (next(&range.start)?..=next(&range.end)?).map(|next| format!("{prefix}{next}"));
    // The last prefix is outside the range if it is the excluded end itself.
    Some(
        parts.filter(|part| !matches!(&range.end, Bound::Excluded(end) if end.as_bytes() == part.as_bytes())).collect(),
    )
}

fn check_names(wanted: &[KeyRange], reply: &Reply) -> Result<()> {
    #[derive(Deserialize)]
    struct Named<'a> {
        #[serde(rename = "Key", borrow)]
        name: &'a RawValue,
    }

    if !std::str::from_utf8(&reply.body).is_ok_and(|body| body.contains(r"\ufffd")) {
        return Ok(());
    }
    for listed in reply.list::<Box<RawValue>>()? {
        let json = serde_json::from_str::<Named<'_>>(listed.get()).map_or(listed.get(), |entry| entry.name.get());
        let name: String = serde_json::from_str(json).unwrap_or_default();
        if is_mangled(json) && wanted.iter().any(|range| range.contains(name.as_bytes())) {
            let message = format!(
                "another program has stored a key that is not UTF-8, which Consul lists as `{}`; rename or delete it with \
                 `consul kv`, or choose a narrower prefix",
                key_text::escape(&key_text::short(&name))
            );
            return Err(Error::new(ErrorKind::Serialization, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_between_two_ascii_characters_is_covered_by_their_prefixes() {
        let cover = |start: &str, end: &str| {
            let range = KeyRange { start: Bound::Included(start.into()), end: Bound::Excluded(end.into()) };
            covering_prefixes(&range, common_prefix(&range)).map(|parts| parts.join(" "))
        };
        assert_eq!(cover("d/a1", "d/c1").as_deref(), Some("d/a d/b d/c"));
        assert_eq!(cover("d/a1", "d/c").as_deref(), Some("d/a d/b"));
        assert!(cover("d", "d0").is_some_and(|parts| parts.starts_with("d\0 ") && parts.ends_with("d. d/")));
        assert_eq!(cover("d/", "d0"), None);
        assert_eq!(cover("d/a", "d0"), None);
        assert_eq!(cover("d/a", "d/ü"), None);
    }
}
