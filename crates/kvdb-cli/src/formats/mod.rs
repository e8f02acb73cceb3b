//! The formats of the files that `import` reads and `export` writes, one module each.
//!
//! A dump is a list of keys with their values, and is recognized by its content. A document is a file of settings, and is
//! recognized by its name: nearly any text is valid YAML.

mod array;
mod consul;
mod detect;
mod env;
mod etcdctl;
mod json;
mod keys;
mod ls;
mod source;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod yaml;

use std::borrow::Cow;
use std::collections::HashSet;
use std::error::Error as _;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use kvdb::prelude::*;
use kvdb::recipes::{self, DumpWriter};
use kvdb::{ListOptions, Revision, key_text};

use self::keys::Keys;
pub(crate) use self::source::Limits;
use crate::failure::Failure;
use crate::files::Leased;
use crate::key;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// The dump of `kvdb snapshot`
    Kvdb,
    /// As `consul kv export`
    Consul,
    /// As `etcdctl get -w json`
    Etcdctl,
    /// As `kvdb ls --json`
    Ls,
    /// Nested objects: {"db": {"host": "h1"}} is the key db/host
    Json,
    /// Nested mappings
    Yaml,
    /// Nested tables
    Toml,
    /// Lines of NAME=value
    Env,
}

impl Format {
    /// The document that a file name stands for.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        let name = name.strip_suffix(".gz").unwrap_or(&name);
        match name.rsplit_once('.')?.1 {
            "json" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "env" => Some(Self::Env),
            _ => name.starts_with(".env.").then_some(Self::Env),
        }
    }

    /// The word for `--format`.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    const fn is_document(self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Toml | Self::Env)
    }

    /// Writes all pairs of a snapshot, and returns their number. A dump is written page by page. `failed` describes an
    /// error of the writer.
    ///
    /// # Errors
    /// For the first pair that the format cannot hold; nothing is written then.
    pub(crate) async fn write(
        self,
        snapshot: &Snapshot,
        leased: &mut Leased,
        to: impl Write,
        failed: &impl Fn(io::Error) -> Failure,
    ) -> Result<u64, Failure> {
        let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
        let unfit = |Unfit { key, why }| {
            let message = format!(
                "--format {} cannot hold the key `{key}`: {why}; nothing was written. Choose other keys with --prefix, \
                 or leave out --format",
                self.name()
            );
            Failure::Refused { kind: "BadNames", message }
        };
        let keys = if self == Self::Kvdb {
            let mut dump = DumpWriter::new(&mut to, snapshot.revision()).map_err(failed)?;
            let write = |pairs: Vec<KvPair>, _| pairs.into_iter().try_for_each(|pair| dump.write(pair)).map_err(failed);
            let keys = each_page(snapshot, leased, write).await?;
            dump.finish().map_err(failed)?;
            keys
        } else if self.is_document() {
            let mut pairs = snapshot.list("").await?;
            leased.retain(&mut pairs);
            to.write_all(self.body(&pairs, 0).map_err(unfit)?.as_bytes()).map_err(failed)?;
            pairs.len()
        } else {
            if self == Self::Consul {
                // Stdout cannot be taken back, so all keys are checked first.
                each_page(snapshot, &mut leased.clone(), |pairs, before| {
                    self.body(&pairs, before).map(drop).map_err(unfit)
                })
                .await?;
            }
            let mut write = |text: String| to.write_all(text.as_bytes()).map_err(failed);
            write(self.head(snapshot.revision()))?;
            let keys =
                each_page(snapshot, leased, |pairs, before| write(self.body(&pairs, before).map_err(unfit)?)).await?;
            write(self.tail(keys))?;
            keys
        };
        to.flush().map_err(failed)?;
        Ok(keys as u64)
    }

    /// The text before the first pair.
    fn head(self, revision: Revision) -> String {
        match self {
            Self::Consul => consul::HEAD.to_owned(),
            Self::Etcdctl => etcdctl::head(revision),
            _ => String::new(),
        }
    }

    /// The text of pairs that follow `before` others. A document takes all pairs at once.
    fn body(self, pairs: &[KvPair], before: usize) -> Result<String, Unfit> {
        match self {
            Self::Consul => consul::write(pairs, before),
            Self::Etcdctl => etcdctl::write(pairs, before),
            Self::Json => json::write(pairs),
            Self::Yaml => yaml::write(pairs),
            Self::Toml => toml::write(pairs),
            Self::Env => env::write(pairs),
            // The library writes kvdb's dump, so only `ls` gets here.
            Self::Ls | Self::Kvdb => Ok(ls::write(pairs)),
        }
    }

    /// The text after the last pair.
    fn tail(self, keys: usize) -> String {
        match self {
            Self::Consul => consul::TAIL.to_owned(),
            Self::Etcdctl => etcdctl::tail(keys),
            _ => String::new(),
        }
    }
}

const BUFFER_BYTES: usize = 64 << 10;

/// Calls `each` with the pairs of each page and the number of pairs before them. Returns the number of all.
pub(crate) async fn each_page(
    snapshot: &Snapshot,
    leased: &mut Leased,
    mut each: impl FnMut(Vec<KvPair>, usize) -> Result<(), Failure>,
) -> Result<usize, Failure> {
    let mut pages = snapshot.list_opts(Target::Tree(""), ListOptions::default()).await?;
    let mut keys = 0;
    while let Some(mut page) = pages.next().await.transpose()? {
        leased.retain(&mut page.pairs);
        let count = page.pairs.len();
        each(page.pairs, keys)?;
        keys += count;
        // Signals are handled here, between two pages.
        tokio::task::yield_now().await;
    }
    Ok(keys)
}

/// Takes the key and the value of each pair of a file, and whether the key had a lease or a TTL.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(String, Bytes, bool);

/// What a file holds.
#[derive(Debug, Default)]
struct Content {
    pairs: Vec<(String, Bytes)>,
    /// The keys that had a lease or a TTL.
    leased: HashSet<String>,
    /// What the file has and the pairs do not.
    notes: Vec<String>,
}

/// Reads a whole file; `-` is stdin. Without `format`, detects it. Returns notes on what the file has and the pairs do not.
///
/// # Errors
/// If any part of the file cannot be read, or it is beyond the limits. `each` may have got pairs by then.
pub(crate) fn read(
    path: &Path,
    format: Option<Format>,
    limits: Limits,
    each: Sink<'_>,
) -> Result<Vec<String>, Failure> {
    let name = if path.as_os_str() == "-" { "stdin".to_owned() } else { crate::files::shown(path) };
    let mut read = || {
        let by_name = Format::of_name(path);
        let mut input = source::open(path, format, by_name, limits)?;
        let detected = input.head_of_large_text()?.and_then(|head| detect::format(&head, format, by_name).ok());
        if let Some(format @ (Format::Kvdb | Format::Consul | Format::Ls)) = detected {
            return input.stream(&mut *each, |from, each| read_dump(format, from, each));
        }
        let text = input.text()?;
        let text = text.trim_start_matches('\u{feff}');
        let format = detect::format(text, format, by_name)?;
        limits.check(format, text)?;
        let mut content = parse(format, text, limits)?;
        if text.trim().is_empty() {
            content.notes.push(format!("{name} is empty; check the program that wrote it"));
        }
        for (key, value) in content.pairs {
            let is_leased = content.leased.contains(&key);
            each(key, value, is_leased);
        }
        Ok(content.notes)
    };
    read().map_err(|problem| {
        let (kind, why) = match problem {
            Problem::Io(error) => return Failure::Io(format!("cannot read {name}"), error),
            Problem::TooLarge(why) => ("TooLarge", why),
            Problem::Invalid(why) => ("Serialization", why),
        };
        Failure::Refused { kind, message: format!("cannot import {name}: {}", printable(&why)) }
    })
}

fn parse(format: Format, text: &str, limits: Limits) -> Result<Content, String> {
    // The YAML parser would take a NUL for the end of the file, and drop the rest.
    if let Some(at) = text.find('\0') {
        return Err(format!("line {} has a NUL byte, so the file is binary or damaged", line_at(text, at)));
    }
    let mut keys = Keys::new(limits);
    match format {
        Format::Kvdb | Format::Consul | Format::Ls => {
            let (mut pairs, mut leased) = (Vec::new(), HashSet::new());
            let notes = read_dump(format, &mut text.as_bytes(), &mut |key, value, is_leased| {
                leased.extend(is_leased.then(|| key.clone()));
                pairs.push((key, value));
            })?;
            return Ok(Content { pairs, leased, notes });
        }
        Format::Etcdctl => return etcdctl::read(text),
        Format::Json => json::read(text, &mut keys)?,
        Format::Yaml => yaml::read(text, &mut keys, limits)?,
        Format::Toml => toml::read(text, &mut keys)?,
        Format::Env => env::read(text, &mut keys)?,
    }
    Ok(keys.finish())
}

/// Reads a dump in one of the formats that need not be in memory as a whole. Returns its notes.
fn read_dump(format: Format, from: &mut dyn Read, each: Sink<'_>) -> Result<Vec<String>, String> {
    match format {
        Format::Consul => return consul::read(from, each),
        Format::Ls => ls::read(from, each)?,
        _ => recipes::deserialize_from(from, |pair| {
            let is_leased = Leased::has_lease(&pair);
            each(pair.key, pair.value, is_leased);
        })
        .map_err(|error| match error.source() {
            Some(cause) => format!("{}: {cause}", error.message()),
            None => error.message().to_owned(),
        })?,
    }
    Ok(Vec::new())
}

/// Why a file cannot be imported.
#[derive(Debug)]
enum Problem {
    Io(io::Error),
    TooLarge(String),
    Invalid(String),
}

impl From<String> for Problem {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

/// A pair that a format cannot hold.
#[derive(Debug)]
struct Unfit {
    key: String,
    why: String,
}

impl Unfit {
    fn new(key: &str, why: impl Into<String>) -> Self {
        Self { key: key::short(key), why: why.into() }
    }
}

/// The key as Unicode text, for formats that have no way to write other bytes.
fn key_as_text(key: &str) -> Result<Cow<'_, str>, Unfit> {
    match key_text::to_bytes(key) {
        Ok(Cow::Borrowed(_)) => Some(key.into()),
        Ok(Cow::Owned(bytes)) => String::from_utf8(bytes).ok().map(Cow::Owned),
        Err(_) => None,
    }
    .ok_or_else(|| Unfit::new(key, "its name is not UTF-8"))
}

fn value_as_text(pair: &KvPair) -> Result<&str, Unfit> {
    pair.text().ok_or_else(|| Unfit::new(&pair.key, "its value is binary"))
}

fn value_from_base64(key: &str, text: &str) -> Result<Bytes, String> {
    STANDARD.decode(text).map(Bytes::from).map_err(|_| format!("the value of `{}` is not base64", key::short(key)))
}

/// The number of the line that has the byte at this offset.
fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// A message for one line of a terminal. Parsers quote their input, at any length and with its control characters.
fn printable(message: &str) -> String {
    const CHARACTERS: usize = 600;
    let mut text = String::new();
    for (count, char) in message.chars().enumerate() {
        match char {
            _ if count == CHARACTERS => return text + "…",
            // Only these, so that a key which is escaped already stays the same.
            _ if char.is_control() => text += &key::shown(char.encode_utf8(&mut [0; 4])),
            _ => text.push(char),
        }
    }
    text
}
