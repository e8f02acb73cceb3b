//! Finds the format of a text.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::Format;

/// The message for a file of no known format.
pub(super) fn unknown() -> String {
    "it is not a dump of kvdb, Consul or etcd, and its name shows no format. For Java's properties, add --format \
     properties. If it is in one of these formats, add --format json, yaml, toml or env; `kvdb put KEY --file FILE` \
     stores any other file as one value"
        .to_owned()
}

/// Returns whether `head` is cut off inside the pairs of a possible dump. The identifying fields may come later.
pub(super) fn may_hide_dump(head: &str) -> bool {
    let fields = Fields::of(head);
    fields.is("pairs", Kind::Broken) || fields.is("kvs", Kind::Broken)
}

/// Returns the format in which to read `text`. The content takes precedence over the file name, because `export` writes
/// a dump under any name.
pub(super) fn format(text: &str, asked: Option<Format>, by_name: Option<Format>) -> Result<Format, String> {
    if let Some(asked) = asked.filter(|asked| !asked.is_document()) {
        return Ok(asked);
    }
    let text = text.trim_start();
    let (listed, first) = text.strip_prefix('[').map_or((false, text), |rest| (true, rest));
    let fields = Fields::of(first);
    if let Some(refusal) = fields.refusal() {
        return Err(refusal.to_owned());
    }
    let dump = if listed { fields.dump_in_array() } else { fields.dump() };
    match (dump, asked, by_name) {
        (Some(dump), Some(asked), _) => Err(format!(
            "it is a dump in the format `{}`, which --format {} would take apart; leave out --format",
            dump.name(),
            asked.name()
        )),
        (Some(Format::Etcdctl), ..) if fields.text("kvs").or(listed.then_some(text)).is_some_and(has_only_keys) => {
            Err("no key in it has a value, as after `etcdctl get --keys-only`; --format etcdctl imports them as empty"
                .to_owned())
        }
        (Some(format), ..) | (None, Some(format), _) => Ok(format),
        _ if listed && fields.is("key", Kind::Text) => Err(
            "its pairs do not show how their values are written. If their keys are plain text, add --format consul for \
             base64, or --format ls for text"
                .to_owned(),
        ),
        // An empty dump of portworx/kvdb.
        _ if matches!(text.trim_end(), "null" | "[]") => Ok(Format::Kvdb),
        (.., None | Some(Format::Json)) if listed && first.trim() == "]" => Ok(Format::Kvdb),
        (.., None) if serde_json::from_str::<&RawValue>(text).is_err_and(|error| error.is_eof()) => {
            Err("it is empty or truncated; check the program that wrote it".to_owned())
        }
        (.., by_name) => by_name.ok_or_else(unknown),
    }
}

fn has_only_keys(entries: &str) -> bool {
    entries.contains(r#""key""#) && !entries.contains(r#""value""#)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Number,
    Array,
    Other,
    /// The text ends, or is damaged, within the value.
    Broken,
}

/// The JSON fields that distinguish the dump formats. Their types matter too: in a document that `export` wrote, a
/// field can have any name, but is a string or an object.
#[derive(Default)]
struct Fields<'a>(BTreeMap<String, Option<&'a str>>);

const NAMES: &str = "format version revision pairs header kvs key Key flags action modified_revision modified_index \
                     mod_revision node nodes dir modifiedIndex errorCode index content acls";

/// Stands for the first field whose name is a path.
const FIRST_PATH: &str = "/";

impl<'a> Fields<'a> {
    /// Reads the object at the start of a text, as far as it is valid.
    fn of(text: &'a str) -> Self {
        let mut fields = Self::default();
        // Ignore errors here. The format's own reader reports them.
        let _ = serde_json::Deserializer::from_str(text).deserialize_map(&mut fields);
        fields
    }

    fn text(&self, name: &str) -> Option<&'a str> {
        self.0.get(name).copied().flatten()
    }

    fn is(&self, name: &str, kind: Kind) -> bool {
        self.0.get(name).is_some_and(|value| {
            kind == match value.and_then(|text| text.bytes().next()) {
                Some(b'"') => Kind::Text,
                Some(b'0'..=b'9') => Kind::Number,
                Some(b'[') => Kind::Array,
                Some(_) => Kind::Other,
                None => Kind::Broken,
            }
        })
    }

    fn is_own_dump(&self) -> bool {
        let named = self.text("format") == Some(r#""kvdb-dump""#);
        let [version, revision] = ["version", "revision"].map(|name| self.is(name, Kind::Number));
        let pairs = self.is("pairs", Kind::Array) || self.is("pairs", Kind::Broken);
        (named && (version || pairs)) || (version && revision && pairs)
    }

    fn is_line_of_ls(&self) -> bool {
        // A saved listing can have either name.
        let has_revision = self.is("modified_revision", Kind::Number) || self.is("modified_index", Kind::Number);
        // Require `action`: without it, the object is a pair from a dump, whose value is base64.
        self.is("key", Kind::Text) && self.is("action", Kind::Text) && has_revision
    }

    fn is_node_of_etcd_v2(&self) -> bool {
        let is_directory = self.text("dir") == Some("true");
        let has_nodes = self.is("nodes", Kind::Array) || self.is("nodes", Kind::Broken);
        (is_directory && has_nodes) || (self.is("key", Kind::Text) && self.is("modifiedIndex", Kind::Number))
    }

    fn is_reply_of_etcd_v2(&self) -> bool {
        let node = Fields::of(self.text("node").unwrap_or_default());
        // The node of an empty store has no other field than `dir`.
        let is_get = self.is("node", Kind::Broken) || node.text("dir") == Some("true");
        node.is_node_of_etcd_v2() || (is_get && self.text("action") == Some(r#""get""#))
    }

    /// Returns an error message if the text comes from a tool whose output kvdb recognizes but cannot import.
    fn refusal(&self) -> Option<&'static str> {
        let node = Fields::of(self.text(FIRST_PATH).unwrap_or_default());
        if node.is("content", Kind::Text) && node.is("acls", Kind::Array) {
            return Some("it is a dump of zk-shell; restore it with zk-shell, and read that server with `kvdb mirror`");
        }
        let is_error = self.is("errorCode", Kind::Number) && self.is("index", Kind::Number);
        is_error.then_some("it is an error of etcd v2 and has no keys; check the path of the request")
    }

    fn dump(&self) -> Option<Format> {
        // Without keys, etcdctl prints only its header.
        let header = self.text("header").is_some_and(|header| {
            let numbered = serde_json::from_str::<BTreeMap<String, &RawValue>>(header).is_ok_and(|header| {
                let is_number = |raw: &&RawValue| raw.get().starts_with(|char: char| char.is_ascii_digit());
                header.get("raft_term").is_some_and(is_number)
            });
            numbered || self.is("kvs", Kind::Array) || self.is("kvs", Kind::Broken)
        });
        let entries =
            self.is("kvs", Kind::Array) && self.text("kvs").is_some_and(|kvs| kvs.contains(r#""mod_revision""#));
        let formats = [
            (self.is_own_dump(), Format::Kvdb),
            (
                header || entries || (self.is("key", Kind::Text) && self.is("mod_revision", Kind::Number)),
                Format::Etcdctl,
            ),
            (self.is_reply_of_etcd_v2() || self.is_node_of_etcd_v2(), Format::EtcdV2),
            (self.is_line_of_ls(), Format::Ls),
        ];
        formats.into_iter().find_map(|(found, format)| found.then_some(format))
    }

    fn dump_in_array(&self) -> Option<Format> {
        let consul = self.is("key", Kind::Text) && self.0.contains_key("flags");
        let formats = [
            (self.0.contains_key("Key"), Format::Kvdb),
            (consul, Format::Consul),
            (self.0.contains_key("mod_revision"), Format::Etcdctl),
            (self.is_node_of_etcd_v2(), Format::EtcdV2),
            (self.is_line_of_ls(), Format::Ls),
        ];
        formats.into_iter().find_map(|(found, format)| found.then_some(format))
    }
}

impl<'a> Visitor<'a> for &mut Fields<'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key::<String>()? {
            let value = map.next_value::<&RawValue>();
            let text = value.as_ref().ok().map(|raw| raw.get());
            if name.starts_with('/') {
                self.0.entry(FIRST_PATH.to_owned()).or_insert(text);
            } else if NAMES.split(' ').any(|known| known == name) {
                self.0.insert(name, text);
            }
            value?;
            // Stop early to avoid a pass over all pairs.
            if self.is_own_dump() {
                break;
            }
        }
        Ok(())
    }
}
