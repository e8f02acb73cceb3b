//! How keys are written on the command line: every key that is printed can be copied as an argument.

use std::borrow::Cow;
use std::convert::Infallible;

use kvdb::key_text;

/// A key as every command prints it, in JSON too.
pub(crate) fn shown(key: &str) -> Cow<'_, str> {
    key_text::escape(key)
}

/// A key in a message, cut if it is long.
pub(crate) fn short(key: &str) -> String {
    shown(&key_text::short(key)).into_owned()
}

/// Parses an argument that names a key or a directory.
#[allow(clippy::unnecessary_wraps, reason = "the argument parser expects a result")]
pub(crate) fn parse(text: &str) -> Result<String, Infallible> {
    Ok(key_text::unescape(text).into_owned())
}

/// The prefix of all keys below a directory: its name and a slash, or nothing for the whole domain.
pub(crate) fn directory(name: &str) -> String {
    let slash = if name.is_empty() || name.ends_with('/') { "" } else { "/" };
    format!("{name}{slash}")
}

/// Names the first keys for a message, and counts the rest; `None` if there are none.
pub(crate) fn examples(keys: &[String]) -> Option<String> {
    const NAMED: usize = 20;
    let named = Vec::from_iter(keys.iter().take(NAMED).map(|key| format!("`{}`", short(key)))).join(", ");
    let more = if keys.len() > NAMED { format!(" and {} more", keys.len() - NAMED) } else { String::new() };
    (!keys.is_empty()).then(|| named + &more)
}
