//! Serializes a whole domain as a JSON dump, and parses such dumps (contract 9.7 to 9.10).

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::expiry::read_expiries;
use crate::types::OWN_FLAGS;
use crate::types::in_json::{from_base64, to_base64};
use crate::{
    Bytes, Error, ErrorKind, Info, KvAction, KvPair, Kvdb, LeaseId, ListOptions, Result, Revision, Target, key_text,
    text,
};

/// The value of `format` in each dump.
const FORMAT: &str = "kvdb-dump";
/// The format version that kvdb writes, which is also the newest one it can read.
const VERSION: u32 = 3;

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
    // Older dumps use the aliases as field names.
    #[serde(alias = "created_index")]
    created_revision: Revision,
    #[serde(alias = "modified_index")]
    modified_revision: Revision,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The TTL in milliseconds. It is present only if the listing reported a TTL for the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// When the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    /// The flags with which another program has written the key to Consul.
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<u64>,
}

/// A dump in kvdb's own format, as [`KvdbExt::serialize`](crate::KvdbExt::serialize) and `kvdb snapshot` write it. Pass it
/// to a `Restore`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Dump {
    /// The revision of the store at which the keys were read.
    pub revision: Revision,
    /// The domain that the keys came from. A dump of version 1 does not record it.
    pub domain: Option<String>,
    /// The directories that the dump was taken of. Each ends with a slash, except for `""`, which is the whole
    /// domain. A dump of version 1 does not record them.
    pub directories: Option<Vec<String>>,
    /// If this is set, the dump describes only these keys, and those that `pairs` lacks were absent. A restore's safety
    /// copy has it.
    pub keys: Option<Vec<String>>,
    /// The keys and their values.
    pub pairs: Vec<KvPair>,
    /// The version of the format that was parsed.
    pub(crate) version: u32,
}

impl Dump {
    /// Parses a whole dump.
    ///
    /// # Errors
    /// Returns `Serialization` if the dump is corrupt, is truncated or uses a newer format, or if the JSON is anything
    /// else, such as a dump of portworx/kvdb.
    pub fn parse(json: &[u8]) -> Result<Self> {
        if !is_own(text::without_mark(json)) {
            return Err(invalid_dump("this is not a snapshot of kvdb"));
        }
        parse(json)
    }

    /// Returns whether the dump has the keys that only a list for a backup returns.
    #[doc(hidden)]
    pub const fn has_unlisted_keys(&self) -> bool {
        self.version >= 3
    }
}

/// A pair in the format of portworx/kvdb, whose dump is an array of these pairs.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", expecting = "an object with `Key` and `Value`")]
struct PortworxPair {
    key: String,
    /// `None` if the field is missing.
    #[serde(serialize_with = "to_base64_or_empty", deserialize_with = "from_base64_or_null", default)]
    value: Option<Bytes>,
    #[serde(default)]
    action: u32,
    /// The TTL in seconds.
    #[serde(rename = "TTL", default)]
    ttl: i64,
    #[serde(rename = "KVDBIndex", default)]
    kvdb_index: Revision,
    #[serde(default)]
    created_index: Revision,
    #[serde(default)]
    modified_index: Revision,
    /// The key's lease, if the array came from Consul's HTTP API.
    #[serde(default, skip_serializing)]
    session: Option<String>,
    /// The key's flags, if the array came from Consul's HTTP API.
    #[serde(default, skip_serializing)]
    flags: Option<u64>,
    /// Unknown fields are accepted, because Consul's HTTP API returns a similar array with additional fields. `flatten`
    /// also keeps serde from reading an array such as `["env", "prod"]` as a pair.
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

/// Returns the whole domain as JSON. The dump reflects a single revision if the store has `ATOMIC_LIST`.
pub(crate) async fn serialize<K: Kvdb + ?Sized>(kv: &K) -> Result<Vec<u8>> {
    let options = ListOptions { for_backup: true, ..ListOptions::default() };
    let mut listing = kv.list_opts(Target::Tree(""), options).await?.collect().await?;
    read_expiries(kv, &mut listing.pairs).await?;
    let write = || {
        let mut dump = DumpWriter::of(kv, Vec::new(), listing.revision)?;
        listing.pairs.into_iter().try_for_each(|pair| dump.write(pair))?;
        dump.finish()
    };
    write().map_err(|source| invalid_dump("the dump cannot be written as JSON").with_source(source))
}

/// Writes a dump one pair at a time, for data that is too large to fit in memory.
///
/// The JSON is the same as that of [`KvdbExt::serialize`](crate::KvdbExt::serialize). Use a buffered writer, because
/// this type makes many small writes.
///
/// ```
/// use kvdb::recipes::{DumpWriter, deserialize_from};
///
/// let mut dump = DumpWriter::new(Vec::new(), 7.into())?;
/// dump.write(kvdb::KvPair::new("a", "1"))?;
/// let mut keys = Vec::new();
/// deserialize_from(dump.finish()?.as_slice(), |pair| keys.push(pair.key))?;
/// assert_eq!(keys, ["a"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct DumpWriter<W> {
    to: W,
    is_empty: bool,
}

impl<W: Write> DumpWriter<W> {
    /// Starts a dump of some pairs by writing its header, which records the store's `revision`.
    ///
    /// # Errors
    /// Returns an error if the underlying writer fails.
    pub fn new(to: W, revision: Revision) -> io::Result<Self> {
        Self::begin(to, &Dump { revision, ..Dump::default() })
    }

    /// Starts a dump of all keys in `source`, which is a handle or a snapshot. The header also records its domain and its
    /// directories, so a restore deletes every key there that you don't write. List the keys with [`ListOptions::for_backup`].
    ///
    /// # Errors
    /// Returns an error if the underlying writer fails.
    pub fn of<K: Kvdb + ?Sized>(source: &K, to: W, revision: Revision) -> io::Result<Self> {
        let Info { domain, directories, .. } = source.info();
        Self::begin(to, &Dump { revision, domain: Some(domain), directories, ..Dump::default() })
    }

    /// Writes everything of `header` but its pairs.
    #[doc(hidden)]
    pub fn begin(mut to: W, header: &Dump) -> io::Result<Self> {
        write!(to, r#"{{"format":"{FORMAT}","version":{VERSION},"revision":{}"#, header.revision.get())?;
        if let Some(domain) = &header.domain {
            write!(to, r#","domain":{}"#, serde_json::to_string(domain)?)?;
        }
        if let Some(directories) = &header.directories {
            write!(to, r#","directories":{}"#, serde_json::to_string(directories)?)?;
        }
        if let Some(keys) = &header.keys {
            to.write_all(br#","keys":"#)?;
            serde_json::to_writer(&mut to, keys)?;
        }
        to.write_all(br#","pairs":["#)?;
        Ok(Self { to, is_empty: true })
    }

    /// Appends a pair to the dump. Call [`read_expiries`](crate::read_expiries) first, or an import cannot
    /// tell how long a leased key has left.
    ///
    /// # Errors
    /// Returns an error if the underlying writer fails.
    pub fn write(&mut self, pair: KvPair) -> io::Result<()> {
        if !std::mem::take(&mut self.is_empty) {
            self.to.write_all(b",")?;
        }
        let pair = Pair {
            key: pair.key,
            value: pair.value,
            created_revision: pair.created_index,
            modified_revision: pair.modified_index,
            version: pair.version,
            ttl: pair.ttl.map(milliseconds),
            lease: pair.lease.map(|lease| lease.to_string()),
            expires_at: pair.expires_at.map(|time| milliseconds(time.duration_since(UNIX_EPOCH).unwrap_or_default())),
            flags: pair.flags,
        };
        Ok(serde_json::to_writer(&mut self.to, &pair)?)
    }

    /// Completes the dump and returns the underlying writer without flushing it. If you don't call this, the dump is
    /// rejected as truncated when it is read.
    ///
    /// # Errors
    /// Returns an error if the underlying writer fails.
    pub fn finish(mut self) -> io::Result<W> {
        self.to.write_all(b"]}")?;
        Ok(self.to)
    }
}

/// Converts a duration to whole milliseconds for JSON.
#[must_use]
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Serializes the pairs as the JSON array that portworx/kvdb's `Deserialize` reads.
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
        session: None,
        flags: None,
        others: BTreeMap::new(),
    });
    serde_json::to_vec(&pairs.collect::<Vec<_>>())
        .map_err(|source| invalid_dump("the dump cannot be written as JSON").with_source(source))
}

/// Parses a dump written by [`KvdbExt::serialize`](crate::KvdbExt::serialize) or portworx/kvdb. No store is needed.
///
/// ```
/// let pairs = kvdb::recipes::deserialize(br#"[{"Key": "a", "Value": "MQ=="}]"#)?;
/// assert_eq!((pairs[0].key.as_str(), pairs[0].text()), ("a", Some("1")));
/// # Ok::<(), kvdb::Error>(())
/// ```
///
/// # Errors
/// Returns `Serialization` if the dump is corrupt, is truncated or uses a newer format, or if a pair has an unknown
/// field instead of `Value`.
pub fn deserialize(dump: &[u8]) -> Result<Vec<KvPair>> {
    parse(dump).map(|dump| dump.pairs)
}

/// Returns whether a text begins like kvdb's own format, rather than like that of portworx/kvdb.
fn is_own(text: &[u8]) -> bool {
    text.trim_ascii_start().starts_with(b"{")
}

fn parse(json: &[u8]) -> Result<Dump> {
    let json = text::without_mark(json);
    let mut pairs = Vec::new();
    let is_own = is_own(json);
    // A tool may have reordered the JSON so that the header follows the pairs, so apply and check the header afterwards.
    let header = read(serde_json::Deserializer::from_slice(json), is_own, &mut |pair| pairs.push(pair));
    let header = header.map_err(|error| {
        let header = serde_json::from_slice::<Header>(json).ok().filter(|_| is_own);
        header.and_then(|header| header.check().err()).unwrap_or(error)
    })?;
    if is_own {
        pairs.iter_mut().for_each(|pair| pair.kvdb_index = header.revision);
    }
    Ok(Dump { pairs, ..header })
}

/// Like [`deserialize`], but streams the dump from a reader and calls `each` for every pair. Reads are buffered.
///
/// An error can occur after some pairs have been passed to `each`, so don't act on them until this function returns
/// `Ok`. [`KvPair::kvdb_index`] is zero if the JSON has been reordered so that the revision comes after the pairs.
///
/// # Errors
/// Returns the same errors as [`deserialize`]. If the reader fails, returns `Serialization` with the cause as its
/// source.
pub fn deserialize_from(dump: impl Read, mut each: impl FnMut(KvPair)) -> Result<()> {
    let failed = |source| invalid_dump("the dump cannot be read").with_source(source);
    let mut dump = BufReader::new(dump);
    let mut head = Vec::new();
    // No character of UTF-8 is longer than this, so the head includes any byte order mark.
    dump.by_ref().take(4).read_to_end(&mut head).map_err(failed)?;
    let mut head = text::without_mark(&head).to_vec();
    while head.iter().next_back().is_none_or(u8::is_ascii_whitespace) {
        let Some(byte) = dump.fill_buf().map_err(failed)?.first().copied() else { break };
        head.push(byte);
        dump.consume(1);
    }
    let is_own = is_own(&head);
    let dump = BufReader::new(head.as_slice().chain(dump));
    read(serde_json::Deserializer::from_reader(dump), is_own, &mut each).map(drop)
}

/// Parses a dump in kvdb's format if `is_own` is set, and in portworx/kvdb's format otherwise. Returns the dump without
/// its pairs, which is empty for portworx/kvdb's format.
fn read<'de, R: serde_json::de::Read<'de>>(
    mut json: serde_json::Deserializer<R>,
    is_own: bool,
    each: &mut dyn FnMut(KvPair),
) -> Result<Dump> {
    let mut reader = Reader { each, is_own, header: Dump::default(), refusal: None };
    let (read, message) = if is_own {
        (json.deserialize_map(&mut reader), "the dump is corrupt or truncated; make a new one")
    } else {
        let message = "this is neither a dump of kvdb nor an array of pairs; it may be truncated";
        (json.deserialize_option(Pairs(&mut reader)), message)
    };
    match read.and_then(|()| json.end()) {
        Ok(()) => Ok(reader.header),
        Err(source) => Err(reader.refusal.unwrap_or_else(|| invalid_dump(message).with_source(source))),
    }
}

impl Header {
    fn check(&self) -> Result<()> {
        if self.format != FORMAT {
            return Err(invalid_dump("this JSON is not a dump of kvdb"));
        }
        if self.version > VERSION {
            let message = format!(
                "the dump has format {}, but this version reads only up to {VERSION}; read it with a newer version",
                self.version
            );
            return Err(Error::new(ErrorKind::Serialization, message));
        }
        Ok(())
    }
}

/// Visits the fields of a dump.
struct Reader<'a> {
    each: &'a mut dyn FnMut(KvPair),
    is_own: bool,
    header: Dump,
    /// The reason why well-formed JSON was rejected. It is kept here because a serde error can only carry a string.
    refusal: Option<Error>,
}

impl Reader<'_> {
    fn accept<T, E: de::Error>(&mut self, result: Result<T>) -> Result<T, E> {
        result.map_err(|error| {
            self.refusal = Some(error);
            E::custom("refused")
        })
    }
}

impl<'de> Visitor<'de> for &mut Reader<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a dump")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        const REQUIRED: usize = 4;
        const FIELDS: &[&str] = &["format", "version", "revision", "pairs", "domain", "directories", "keys"];
        let mut header = Header { format: FORMAT.to_owned(), version: VERSION };
        let mut seen = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            let field = FIELDS.iter().find(|field| **field == name);
            let field = *field.ok_or_else(|| de::Error::unknown_field(&name, FIELDS))?;
            if seen.contains(&field) {
                return Err(de::Error::duplicate_field(field));
            }
            seen.push(field);
            match field {
                "format" => header.format = map.next_value()?,
                "version" => header.version = map.next_value()?,
                "revision" => self.header.revision = map.next_value()?,
                "domain" => self.header.domain = map.next_value()?,
                "directories" => self.header.directories = map.next_value()?,
                "keys" => self.header.keys = map.next_value()?,
                _ => map.next_value_seed(Pairs(&mut *self))?,
            }
            self.accept::<_, A::Error>(header.check())?;
        }
        self.header.version = header.version;
        match FIELDS.iter().take(REQUIRED).find(|field| !seen.contains(field)) {
            Some(missing) => Err(de::Error::missing_field(missing)),
            None => Ok(()),
        }
    }
}

/// Visits the array of pairs. Go serializes an empty array as `null`.
struct Pairs<'r, 'a>(&'r mut Reader<'a>);

impl<'de> DeserializeSeed<'de> for Pairs<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Pairs<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_none<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_seq(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut pairs: A) -> Result<(), A::Error> {
        let Self(reader) = self;
        loop {
            let pair = if reader.is_own {
                pairs.next_element()?.map(|pair| Ok(own_pair(pair, reader.header.revision)))
            } else {
                pairs.next_element()?.map(from_portworx)
            };
            let Some(pair) = pair else { return Ok(()) };
            let pair = reader.accept::<_, A::Error>(pair)?;
            (reader.each)(pair);
        }
    }
}

fn own_pair(dumped: Pair, revision: Revision) -> KvPair {
    let mut pair = KvPair::new(dumped.key, dumped.value);
    pair.action = KvAction::Get;
    pair.created_index = dumped.created_revision;
    pair.modified_index = dumped.modified_revision;
    pair.version = dumped.version;
    pair.kvdb_index = revision;
    pair.flags = dumped.flags;
    pair.ttl = dumped.ttl.map(Duration::from_millis);
    pair.expires_at =
        dumped.expires_at.and_then(|time| SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(time)));
    // Parsing the text of a lease cannot fail.
    pair.lease = dumped.lease.and_then(|lease| lease.parse::<LeaseId>().ok());
    pair
}

fn from_portworx(dumped: PortworxPair) -> Result<KvPair> {
    // `Lock` is the only portworx/kvdb field that kvdb ignores. Any other unknown field may be a misnamed `Value`.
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
    pair.flags = dumped.flags.filter(|flags| !OWN_FLAGS.contains(flags));
    pair.ttl = u64::try_from(dumped.ttl).ok().filter(|seconds| *seconds > 0).map(Duration::from_secs);
    pair.lease = dumped.session.filter(|session| !session.is_empty()).and_then(|session| session.parse().ok());
    Ok(pair)
}

fn invalid_dump(message: &'static str) -> Error {
    Error::new(ErrorKind::Serialization, message)
}
