//! Rejects the typos that would leave a URI valid, but make it select another domain or file. Locks taken there would
//! exclude nobody.

use kvdb_core::options::is_common;
use kvdb_core::registry::Conventions;
use kvdb_core::{Result, key_text};

use crate::uri::{decode, encode_namespace, invalid};

/// Returns whether a character in a domain usually belongs to the file or script around the URI, or to a list of URIs.
pub(crate) fn is_stray(char: char) -> bool {
    char.is_whitespace() || char.is_control() || "\"'`‘’“”#;$,".contains(char)
}

/// Checks the still encoded value of `option`, which is the domain or another name for a set of keys.
pub(crate) fn check_namespace(option: &str, value: &str) -> Result<()> {
    let cause = match value.chars().find(|char| is_stray(*char)) {
        Some(',') => "a comma: list the hosts first, and the path once, as in `h1,h2/app`".to_owned(),
        Some('$') => "a `$`: check that the variable is expanded".to_owned(),
        Some(char) => format!("{char:?}: remove any comment or quote from the URI"),
        None if misplaced_options(value).next().is_some() => {
            "an option: write `?` before the first option, and `&` before each other one".to_owned()
        }
        None => return Ok(()),
    };
    // The text before an `@` may be a password.
    let cure = if value.contains('@') {
        "percent-encode it".to_owned()
    } else {
        format!("write it as `{}`", key_text::short(&encode_namespace(&decode(value)?)))
    };
    Err(invalid(format!("the {option} in the store's URI contains {cause}. If you mean this {option}, {cure}")))
}

/// Checks the still encoded path or name of a store without hosts.
pub(crate) fn check_name(name: &str, conventions: &Conventions) -> Result<()> {
    let is_option = |option: &&str| {
        is_common(option) || ["domain", "read_env"].contains(option) || (conventions.option_names)().contains(option)
    };
    match misplaced_options(name).find(is_option) {
        Some(option) => Err(invalid(format!(
            "the store's URI has `&{option}=` in its path: write `?` before the first option. If it is a part of the \
             name, write `%26{option}=`"
        ))),
        None => Ok(()),
    }
}

/// Returns the NAME of each `&NAME=` or `?NAME=`.
fn misplaced_options(text: &str) -> impl Iterator<Item = &str> {
    text.split(['&', '?']).skip(1).filter_map(|pair| Some(pair.split_once('=')?.0)).filter(|name| !name.is_empty())
}
