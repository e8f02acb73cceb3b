//! The JSON of Consul's HTTP API: entries, transactions and sessions.

use std::borrow::Cow;

use base64::Engine as _;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kvdb_core::backend::LOCK_FLAGS;
use kvdb_core::{Entry, Error, ErrorKind, LeaseId, Revision};
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize, Serializer};

use crate::config::scope::Scope;
use crate::error::operation_refused;
use crate::protocol::key_path;

/// A stored key.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Item {
    pub(crate) key: String,
    #[serde(default, deserialize_with = "from_base64")]
    pub(crate) value: Option<Bytes>,
    pub(crate) flags: u64,
    /// How many times the key has been locked.
    #[serde(default)]
    pub(crate) lock_index: u64,
    #[serde(default)]
    pub(crate) session: Option<String>,
    pub(crate) create_index: u64,
    pub(crate) modify_index: u64,
}

impl Item {
    /// Returns whether the key is a lock from Consul's Go client that nobody holds. Data keys have different flags or
    /// have never been locked.
    pub(crate) fn is_abandoned_lock(&self) -> bool {
        self.flags == LOCK_FLAGS && self.lock_index > 0 && self.holder().is_none()
    }

    /// The session that holds the key.
    pub(crate) fn holder(&self) -> Option<&str> {
        self.session.as_deref().filter(|session| !session.is_empty())
    }

    pub(crate) fn entry(self) -> Entry {
        let lease = self.holder().map(|session| LeaseId::Text(session.into()));
        Entry {
            key: key_path::key(self.key),
            value: self.value.unwrap_or_default(),
            created: Revision::new(self.create_index),
            modified: Revision::new(self.modify_index),
            version: None,
            lease,
            ttl: None,
        }
    }
}

fn from_base64<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
    /// Lets serde borrow from the reply, which it does not do for a bare `Cow`.
    #[derive(Deserialize)]
    struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

    let Some(Text(text)) = Option::deserialize(from)? else { return Ok(None) };
    // The source of this error would show a part of the value, so it is left out.
    STANDARD.decode(&*text).map(|bytes| Some(bytes.into())).map_err(|_| de::Error::custom("the value is not base64"))
}

/// One operation of a transaction.
#[derive(Debug, Serialize)]
struct TxnOp<'a> {
    #[serde(rename = "KV")]
    kv: Scoped<'a>,
}

#[derive(Debug, Serialize)]
struct Scoped<'a> {
    #[serde(flatten)]
    op: &'a KvOp<'a>,
    #[serde(flatten)]
    scope: &'a Scope,
}

pub(crate) fn txn_body(ops: &[KvOp<'_>], scope: &Scope) -> kvdb_core::Result<Vec<u8>> {
    let ops: Vec<_> = ops.iter().map(|op| TxnOp { kv: Scoped { op, scope } }).collect();
    serde_json::to_vec(&ops)
        .map_err(|source| Error::new(ErrorKind::Internal, "a transaction has no JSON form").with_source(source))
}

/// An operation on a key. Fields that the verb does not use are left out.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct KvOp<'a> {
    pub(crate) verb: &'static str,
    pub(crate) key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) flags: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) session: Option<&'a str>,
}

impl<'a> KvOp<'a> {
    pub(crate) fn new(verb: &'static str, key: impl Into<Cow<'a, str>>) -> Self {
        Self { verb, key: key.into(), value: None, flags: None, index: None, session: None }
    }
}

/// Bytes, written to JSON as base64.
#[derive(derive_more::Debug)]
#[debug("{} bytes", _0.len())]
pub(crate) struct Base64<'a>(pub(crate) &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

/// The reply to a transaction, committed or not.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct TxnReply {
    #[serde(skip)]
    pub(crate) is_committed: bool,
    #[serde(deserialize_with = "or_empty")]
    results: Vec<TxnResult>,
    #[serde(deserialize_with = "or_empty")]
    pub(crate) errors: Vec<TxnError>,
    /// Whether results were omitted that the token may not read. Reported since Consul 1.11.
    #[serde(rename = "ResultsFilteredByACLs")]
    pub(crate) is_filtered: bool,
}

impl TxnReply {
    /// Returns the entries that the operations wrote or read.
    pub(crate) fn into_items(self) -> Vec<Item> {
        self.results.into_iter().map(|result| result.kv).collect()
    }

    /// Fails if an operation was refused for another reason than the state of its key.
    pub(crate) fn check(&self) -> kvdb_core::Result<()> {
        self.errors.iter().find_map(|refusal| operation_refused(&refusal.what)).map_or(Ok(()), Err)
    }
}

/// Go writes an empty list as `null`.
fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

/// The entry that one operation wrote or read. Deletions and failed conditions have none.
#[derive(Debug, Deserialize)]
struct TxnResult {
    #[serde(rename = "KV")]
    kv: Item,
}

/// Why one operation was refused.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TxnError {
    pub(crate) op_index: usize,
    pub(crate) what: String,
}

/// A request to create a session whose keys are deleted when it ends. The session lasts as long as it is renewed.
/// `NodeChecks` must be empty, or the session would also end when its agent fails.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NewSession<'a> {
    pub(crate) name: &'a str,
    #[serde(rename = "TTL")]
    pub(crate) ttl: String,
    pub(crate) behavior: &'a str,
    pub(crate) lock_delay: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<&'a str>,
    pub(crate) node_checks: [&'a str; 0],
}

#[derive(Debug, Deserialize)]
pub(crate) struct Session {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    #[serde(rename = "TTL", default)]
    pub(crate) ttl: String,
    #[serde(rename = "Name", default)]
    pub(crate) name: String,
}

#[cfg(test)]
mod tests {
    use kvdb_core::Key;

    use super::*;

    #[test]
    fn an_item_is_read_whole() {
        let text = r#"{"LockIndex":1,"Key":"h\"x","Flags":18446744073709551615,"Value":"/wA=","Session":"s",
            "CreateIndex":15,"ModifyIndex":17}"#;
        let item: Item = serde_json::from_str(text).unwrap();
        assert_eq!((item.flags, item.holder()), (u64::MAX, Some("s")));
        let entry = item.entry();
        assert_eq!((entry.key, entry.value), (Key::from("h\"x"), Bytes::from_static(&[0xff, 0])));
        assert_eq!((entry.created.get(), entry.modified.get(), entry.version), (15, 17, None));
        assert_eq!(entry.lease, Some(LeaseId::Text("s".into())));
        let empty = r#"{"Key":"a","Flags":0,"Value":null,"CreateIndex":1,"ModifyIndex":1}"#;
        let entry = serde_json::from_str::<Item>(empty).unwrap().entry();
        assert_eq!((entry.value, entry.lease), (Bytes::new(), None));
    }

    #[test]
    fn a_value_that_is_not_base64_is_an_error_that_does_not_show_it() {
        let bad = r#"{"Key":"a","Flags":0,"Value":"hunter2!","CreateIndex":1,"ModifyIndex":1}"#;
        let error = serde_json::from_str::<Item>(bad).unwrap_err().to_string();
        assert!(error.contains("not base64") && !error.contains("hunter2"), "{error}");
    }

    #[test]
    fn an_operation_contains_only_the_fields_of_its_verb() {
        let op = KvOp { value: Some(Base64(b"v1")), index: Some(0), ..KvOp::new("cas", "a\"b") };
        let text = String::from_utf8(txn_body(&[op], &Scope::default()).unwrap()).unwrap();
        assert_eq!(text, r#"[{"KV":{"Verb":"cas","Key":"a\"b","Value":"djE=","Index":0}}]"#);
    }
}
