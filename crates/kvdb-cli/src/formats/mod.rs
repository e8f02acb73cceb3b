//! The formats of the files that `import` reads and `export` writes, one module each.
//!
//! A dump is a list of keys with their values, and is recognized by its content. A document is a file of settings, and is
//! recognized by its name: nearly any text is valid YAML.

mod array;
mod consul;
mod detect;
mod env;
mod etcd_v2;
mod etcdctl;
mod export;
mod json;
mod keys;
mod ls;
mod properties;
mod source;
#[cfg(test)]
mod tests;
mod toml;
mod tree;
mod unfit;
mod yaml;

use std::error::Error as _;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::ValueEnum;
use kvdb::internal::text::{self, NotText};
use kvdb::prelude::*;
use kvdb::recipes;

pub(crate) use self::export::{Export, Writer};
use self::keys::Keys;
pub(crate) use self::source::Limits;
use self::unfit::{Unfit, key_as_text, value_as_text};
use crate::failure::Failure;
use crate::files::{Expiry, Item};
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
    /// As Java's `Properties`
    Properties,
    /// The reply of etcd v2 to `/v2/keys/?recursive=true`. It is only read.
    #[value(skip)]
    EtcdV2,
}

impl Format {
    /// Returns the document format that a file name implies.
    pub(crate) fn of_name(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        let mut endings = name.split('.').skip(1).collect::<Vec<_>>();
        // As in `app.env.example` and `config.yml.gz`.
        while endings.pop_if(|last| matches!(*last, "gz" | "example" | "sample" | "dist" | "default")).is_some() {}
        match *endings.last()? {
            "json" | "jsonc" => Some(Self::Json),
            "yaml" | "yml" => Some(Self::Yaml),
            "toml" => Some(Self::Toml),
            "properties" => Some(Self::Properties),
            last => (last == "env" || name.starts_with(".env.")).then_some(Self::Env),
        }
    }

    /// The word for `--format`.
    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Whether it has tables and lists.
    pub(crate) const fn is_nested(self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Toml)
    }

    pub(crate) const fn is_document(self) -> bool {
        matches!(self, Self::Json | Self::Yaml | Self::Toml | Self::Env | Self::Properties)
    }
}

/// Takes each pair of a file.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Item);

/// How to read a file: the options of `import`.
#[derive(Debug, Default)]
pub(crate) struct Options {
    /// The format, or `None` to detect it.
    pub(crate) format: Option<Format>,
    pub(crate) limits: Limits,
    /// The number of the YAML document, from 1.
    pub(crate) document: Option<usize>,
    /// The value that an empty table gets.
    pub(crate) empty_table: Option<String>,
    /// Whether to accept a file without any text.
    pub(crate) allow_empty: bool,
}

/// Reads a whole file (`-` is stdin) and returns its format. `notes` receives notes on what the pairs don't preserve.
///
/// # Errors
/// Fails if any part of the file cannot be read or a limit is exceeded. `each` may already have received some pairs.
pub(crate) fn read(path: &Path, options: &Options, notes: &mut Vec<String>, each: Sink<'_>) -> Result<Format, Failure> {
    let Options { format, limits, .. } = *options;
    let name = name_of(path);
    let mut read = || {
        let by_name = Format::of_name(path);
        let mut input = source::open(path, format, by_name, limits)?;
        let head = input.head_of_large_text()?;
        match head.as_ref().map(|head| (detect::format(head, format, by_name), head)) {
            Some((Ok(format @ (Format::Kvdb | Format::Consul | Format::Ls)), _)) if input.is_utf8() => {
                input.stream(&mut *each, |from, each| read_dump(format, from, each))?;
                return Ok(format);
            }
            Some((Ok(format), head)) if format.is_document() && !detect::may_hide_dump(head) => {
                input.expect_document()?
            }
            _ => {}
        }
        let bytes = input.bytes()?;
        let decoded = text::decode(&bytes);
        let is_latin1 =
            format.or(by_name) == Some(Format::Properties) && matches!(decoded, Err(NotText::NotUtf8 { .. }));
        let text = if is_latin1 { bytes.iter().copied().map(char::from).collect() } else { decoded? };
        let format = detect::format(&text, format, by_name)?;
        limits.check(format, &text)?;
        *notes = parse(format, &text, options, &mut *each)?;
        if is_latin1 {
            notes.push(format!("{name} is not UTF-8, so it was read as ISO 8859-1, as Java reads it"));
        }
        if by_name == Some(Format::Properties) && format == Format::Env {
            notes.push("Java reads `\\`, `#` and quotes otherwise than --format env; leave it out".to_owned());
        }
        if text.trim().is_empty() && !options.allow_empty {
            return Err(Problem::Invalid(
                "it is empty; check the program that wrote it, or add --allow-empty".to_owned(),
            ));
        }
        Ok(format)
    };
    read().map_err(|problem: Problem| problem.failure("import", &name))
}

/// Reads a whole snapshot in kvdb's own format (`-` is stdin). `verb` says what the command does with it.
pub(crate) fn read_snapshot(path: &Path, limits: Limits, verb: &str) -> Result<recipes::Dump, Failure> {
    let read = || {
        let bytes = source::open(path, Some(Format::Kvdb), None, limits)?.bytes()?;
        let text = text::decode(&bytes)?;
        limits.check(Format::Kvdb, &text)?;
        let format = detect::format(&text, None, Format::of_name(path))?;
        if format != Format::Kvdb || !text.trim_start().starts_with('{') {
            return Err(Problem::Invalid(
                "it is not a file of `kvdb snapshot`; `kvdb import` reads other formats".to_owned(),
            ));
        }
        Ok(recipes::Dump::parse(text.as_bytes()).map_err(with_cause)?)
    };
    read().map_err(|problem| problem.failure(verb, &name_of(path)))
}

fn name_of(path: &Path) -> String {
    if path.as_os_str() == "-" { "stdin".to_owned() } else { crate::files::shown(path) }
}

fn with_cause(error: Error) -> String {
    match error.source() {
        Some(cause) => format!("{}: {cause}", error.message()),
        None => error.message().to_owned(),
    }
}

/// Passes each pair to `each`, and returns notes for the user. `text` must not contain a NUL, which the YAML parser would take for
/// the end of the file.
fn parse(format: Format, text: &str, options: &Options, each: Sink<'_>) -> Result<Vec<String>, String> {
    if options.document.is_some_and(|number| number > 1) && format != Format::Yaml {
        return Err("only YAML has several documents; leave out --document".to_owned());
    }
    let mut keys = Keys::new(options);
    match format {
        Format::Kvdb | Format::Consul | Format::Ls => read_dump(format, &mut text.as_bytes(), &mut *each)?,
        Format::Etcdctl => return etcdctl::read(text, each),
        Format::EtcdV2 => return etcd_v2::read(text, each),
        Format::Properties => properties::read(text, &mut keys)?,
        Format::Json => json::read(text, &mut keys)?,
        Format::Yaml => yaml::read(text, &mut keys, options)?,
        Format::Toml => toml::read(text, &mut keys, options.limits)?,
        Format::Env => env::read(text, &mut keys)?,
    }
    Ok(keys.finish(each))
}

/// Reads a dump in one of the formats that need not be in memory as a whole.
fn read_dump(format: Format, from: &mut dyn Read, each: Sink<'_>) -> Result<(), String> {
    match format {
        Format::Consul => consul::read(from, each),
        Format::Ls => ls::read(from, each),
        _ => recipes::deserialize_from(from, |pair| {
            let expiry = Expiry::of(&pair);
            each(Item { flags: pair.flags, ..Item::new(pair.key, pair.value, expiry) });
        })
        .map_err(with_cause),
    }
}

/// Why a file cannot be imported.
#[derive(Debug, derive_more::From)]
enum Problem {
    Io(io::Error),
    TooLarge(String),
    #[from]
    Invalid(String),
}

impl Problem {
    fn failure(self, verb: &str, name: &str) -> Failure {
        let (kind, why) = match self {
            Self::Io(error) => return Failure::Io(format!("cannot read {name}"), error),
            Self::TooLarge(why) => ("TooLarge", why),
            Self::Invalid(why) => ("Serialization", why),
        };
        Failure::Refused { kind, message: format!("cannot {verb} {name}: {}", printable(&why)) }
    }
}

impl From<NotText> for Problem {
    fn from(error: NotText) -> Self {
        Self::Invalid(error.to_string())
    }
}

fn value_from_base64(key: &str, text: &str) -> Result<Bytes, String> {
    STANDARD.decode(text).map(Bytes::from).map_err(|_| format!("the value of `{}` is not base64", key::short(key)))
}

/// The number of the line that has the byte at this offset.
fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Truncates and escapes a message for a terminal. Parsers quote input of any length, including control characters.
fn printable(message: &str) -> String {
    const CHARACTERS: usize = 600;
    let mut text = String::new();
    for (count, char) in message.chars().enumerate() {
        match char {
            _ if count == CHARACTERS => return text + "…",
            // Escape only control characters, so that an already escaped key is not escaped twice.
            _ if char.is_control() => text += &key::shown(char.encode_utf8(&mut [0; 4])),
            _ => text.push(char),
        }
    }
    text
}
