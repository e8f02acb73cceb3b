//! How keys are written on the command line: every key that is printed can be copied as an argument.

use std::convert::Infallible;

use kvdb::{Handle, Kvdb as _, key_text};

use crate::failure::Failure;

/// The prefix of all keys below a directory: its name and a slash, or nothing for the whole domain.
pub(crate) use kvdb::internal::directory;
/// A key as every command prints it, in JSON too.
pub(crate) use kvdb::key_text::escape as shown;

/// A key in a message, cut if it is long.
pub(crate) fn short(key: &str) -> String {
    shown(&key_text::short(key)).into_owned()
}

/// Parses an argument that names a key or a directory.
#[allow(clippy::unnecessary_wraps, reason = "the argument parser expects a result")]
pub(crate) fn parse(text: &str) -> Result<String, Infallible> {
    Ok(key_text::unescape(text).into_owned())
}

/// Like [`parse`], for an argument that selects the keys to change. If it is empty, a variable is probably unset.
pub(crate) fn parse_non_empty(text: &str) -> Result<String, &'static str> {
    match text {
        "" => Err("it is empty, as after an unset variable; give a name, or leave an option out to select all keys"),
        text => Ok(key_text::unescape(text).into_owned()),
    }
}

/// Fails if `trim_slashes` turns this directory into the whole domain, as it does with "$UNSET/".
pub(crate) fn require_directory(kv: &Handle, name: &str) -> Result<(), Failure> {
    if kv.info().stored_name(name).is_empty() {
        let message =
            format!("with `trim_slashes`, `{name}` is the whole domain; to select that, leave the option out");
        return Err(Failure::Usage(message));
    }
    Ok(())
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
