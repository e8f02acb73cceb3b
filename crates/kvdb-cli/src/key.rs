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

/// How many keys [`examples`] names.
pub(crate) const EXAMPLES: usize = 20;

/// Names the first keys for a message, and counts the rest; `None` if there are none.
pub(crate) fn examples(keys: &[String]) -> Option<String> {
    (!keys.is_empty()).then(|| first_of(keys, EXAMPLES, |key| format!("`{}`", short(key))))
}

/// Names the first `most` items for a message, and counts the rest: `a, b and 3 more`.
pub(crate) fn first_of<T>(items: &[T], most: usize, name: impl Fn(&T) -> String) -> String {
    let named = Vec::from_iter(items.iter().take(most).map(name)).join(", ");
    if items.len() > most { format!("{named} and {} more", items.len() - most) } else { named }
}
