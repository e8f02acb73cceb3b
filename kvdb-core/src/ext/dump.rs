//! Writes a whole domain as JSON, and reads it back (contract 9.7 to 9.10).

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::types::in_json::{from_base64, to_base64};
use crate::{
    Bytes, CallOptions, Error, ErrorKind, KvAction, KvPair, Kvdb, LeaseId, ListOptions, Result, Revision, Target, Txn,
    TxnOp, key_text,
};

/// The value of `format` in each dump.
const FORMAT: &str = "kvdb-dump";
/// The newest format that this version reads, and the one it writes.
const VERSION: u32 = 1;
/// The most pairs in one transaction of an import. Fewer if the store takes less.
const IMPORT_PAIRS: usize = 1_000;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Dump {
    format: String,
    version: u32,
    revision: Revision,
    pairs: Vec<Pair>,
}

/// The first fields, which are the same in every version of the format.
#[derive(Deserialize)]
struct Header {
    format: String,
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    key: String,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    value: Bytes,
    // The aliases are the names in older dumps.
    #[serde(alias = "created_index")]
    created_revision: Revision,
    #[serde(alias = "modified_index")]
    modified_revision: Revision,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    version: Option<u64>,
    /// Milliseconds. Only for a key with a TTL that the list returned.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    ttl: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none", default)]
    lease: Option<String>,
}

/// A pair as portworx/kvdb writes it. Its dump is an array of them.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", expecting = "an object with `Key` and `Value`")]
struct PortworxPair {
    key: String,
    /// `None` if the field is missing.
    #[serde(serialize_with = "to_base64_or_empty", deserialize_with = "from_base64_or_null", default)]
    value: Option<Bytes>,
    #[serde(default)]
    action: u32,
    /// Seconds.
    #[serde(rename = "TTL", default)]
    ttl: i64,
    #[serde(rename = "KVDBIndex", default)]
    kvdb_index: Revision,
    #[serde(default)]
    created_index: Revision,
    #[serde(default)]
    modified_index: Revision,
    /// Other fields are allowed: Consul's HTTP API returns such an array, too. `flatten` also keeps serde from reading
    /// an array such as `["env", "prod"]` as a pair.
    #[serde(flatten, skip_serializing)]
    others: BTreeMap<String, IgnoredAny>,
}

fn to_base64_or_empty<S: Serializer>(value: &Option<Bytes>, to: S) -> Result<S::Ok, S::Error> {
    to_base64(value.as_ref().unwrap_or(&Bytes::new()), to)
}

fn from_base64_or_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Bytes>, D::Error> {
    let text = Option::<String>::deserialize(from)?;
    STANDARD.decode(text.unwrap_or_default()).map(|value| Some(value.into())).map_err(de::Error::custom)
}

/// Returns the whole domain as JSON. It shows one revision if the store has ATOMIC_LIST.
pub(crate) async fn serialize<K: Kvdb + ?Sized>(kv: &K) -> Result<Vec<u8>> {
    let listing = kv.list_opts(Target::Tree(""), ListOptions::default()).await?.collect().await?;
    let pairs = listing.pairs.into_iter().map(|pair| Pair {
        key: pair.key,
        value: pair.value,
        created_revision: pair.created_index,
        modified_revision: pair.modified_index,
        version: pair.version,
        ttl: pair.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
        lease: pair.lease.map(|lease| lease.to_string()),
    });
    let dump = Dump { format: FORMAT.to_owned(), version: VERSION, revision: listing.revision, pairs: pairs.collect() };
    serde_json::to_vec(&dump).map_err(|source| invalid_dump("the dump cannot be written as JSON").with_source(source))
}

/// Returns the pairs as the array that `Deserialize` of portworx/kvdb reads.
pub(crate) fn serialize_for_go(pairs: Vec<KvPair>) -> Result<Vec<u8>> {
    let pairs = pairs.into_iter().map(|pair| PortworxPair {
        key: pair.key,
        value: Some(pair.value),
        action: pair.action.number(),
        // Rounded up, because 0 means no TTL.
        ttl: pair.ttl.map_or(0, |ttl| i64::try_from(ttl.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX)),
        kvdb_index: pair.kvdb_index,
        created_index: pair.created_index,
        modified_index: pair.modified_index,
        others: BTreeMap::new(),
    });
    serde_json::to_vec(&pairs.collect::<Vec<_>>())
        .map_err(|source| invalid_dump("the dump cannot be written as JSON").with_source(source))
}

/// Reads the output of [`KvdbExt::serialize`](crate::KvdbExt::serialize), or that of portworx/kvdb. It needs no store.
///
/// ```
/// let pairs = kvdb::recipes::deserialize(br#"[{"Key": "a", "Value": "MQ=="}]"#)?;
/// assert_eq!((pairs[0].key.as_str(), pairs[0].text()), ("a", Some("1")));
/// # Ok::<(), kvdb::Error>(())
/// ```
///
/// # Errors
/// `Serialization` if the dump is damaged, cut short or of a newer format. Also if a pair has an unknown field in place of
/// `Value`.
pub fn deserialize(dump: &[u8]) -> Result<Vec<KvPair>> {
    // Editors on Windows add a byte order mark.
    let dump = dump.strip_prefix("\u{feff}".as_bytes()).unwrap_or(dump);
    let begin = dump.iter().find(|byte| !byte.is_ascii_whitespace());
    if begin != Some(&b'{') {
        let pairs: Option<Vec<PortworxPair>> = serde_json::from_slice(dump).map_err(|source| {
            invalid_dump("this is neither a dump of kvdb nor an array of pairs; it may be cut short")
                .with_source(source)
        })?;
        return pairs.unwrap_or_default().into_iter().map(from_portworx).collect();
    }
    let damaged = |source| invalid_dump("the dump is damaged or cut short; make a new one").with_source(source);
    let header: Header = serde_json::from_slice(dump).map_err(damaged)?;
    if header.format != FORMAT {
        return Err(invalid_dump("this JSON is not a dump of kvdb"));
    }
    if header.version > VERSION {
        let message = format!(
            "the dump has format {}, but this version reads only up to {VERSION}; read it with a newer version",
            header.version
        );
        return Err(Error::new(ErrorKind::Serialization, message));
    }
    let dump: Dump = serde_json::from_slice(dump).map_err(damaged)?;
    let revision = dump.revision;
    Ok(dump.pairs.into_iter().map(|pair| own_pair(pair, revision)).collect())
}

fn own_pair(dumped: Pair, revision: Revision) -> KvPair {
    let mut pair = KvPair::new(dumped.key, dumped.value);
    pair.action = KvAction::Get;
    pair.created_index = dumped.created_revision;
    pair.modified_index = dumped.modified_revision;
    pair.version = dumped.version;
    pair.kvdb_index = revision;
    pair.ttl = dumped.ttl.map(Duration::from_millis);
    // Parsing the text of a lease cannot fail.
    pair.lease = dumped.lease.and_then(|lease| lease.parse::<LeaseId>().ok());
    pair
}

fn from_portworx(dumped: PortworxPair) -> Result<KvPair> {
    // `Lock` is the only field of portworx/kvdb that is not read. Any other may hold the value.
    if let (None, Some(field)) = (&dumped.value, dumped.others.keys().find(|field| *field != "Lock")) {
        let [key, field] = [&dumped.key, field].map(|text| key_text::escape(&key_text::short(text)).into_owned());
        let message =
            format!("the pair `{key}` has a field `{field}` but no `Value`; put its value into `Value`, in base64");
        return Err(Error::new(ErrorKind::Serialization, message));
    }
    let mut pair = KvPair::new(dumped.key, dumped.value.unwrap_or_default());
    pair.action = KvAction::from_number(dumped.action);
    pair.created_index = dumped.created_index;
    pair.modified_index = dumped.modified_index;
    pair.kvdb_index = dumped.kvdb_index;
    pair.ttl = u64::try_from(dumped.ttl).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
    Ok(pair)
}

fn invalid_dump(message: &'static str) -> Error {
    Error::new(ErrorKind::Serialization, message)
}

/// Writes the values of the pairs and returns their number. Uses transactions that are as large as the store takes; each
/// is atomic. If a key occurs twice, its last value counts. Keys with a lease become permanent.
pub(crate) async fn import<K: Kvdb + ?Sized>(kv: &K, pairs: &[KvPair]) -> Result<u64> {
    let limits = kv.limits();
    let (ops, bytes) = (limits.batch_ops.min(IMPORT_PAIRS), limits.batch_bytes / 2);
    let last: BTreeMap<&str, &Bytes> = pairs.iter().map(|pair| (pair.key.as_str(), &pair.value)).collect();
    let mut rest = last.into_iter().peekable();
    let mut written = 0;
    while rest.peek().is_some() {
        let mut txn = Txn::default();
        let mut size = 0;
        while let Some((key, value)) = rest.next_if(|(key, value)| {
            txn.then.is_empty() || (txn.then.len() < ops && size + key.len() + value.len() <= bytes)
        }) {
            // The stored key is longer: it includes the domain.
            size += key.len() + value.len() + 64;
            txn.then.push(TxnOp::Put { key: key.to_owned(), value: value.clone(), ttl: None, lease: None });
        }
        written += txn.then.len() as u64;
        kv.txn_opts(txn, CallOptions::default()).await?.or_err()?;
    }
    Ok(written)
}
