//! Rejects a store's URI in the place of a file or a key. After a forgotten `--store`, the command would work on the wrong
//! store, and put the URI's password into a message or a file's name.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command, value_parser};

use crate::store::is_file;

/// The positional arguments that can hold any text.
const DATA: [&str; 2] = ["value", "command"];

/// The options that name keys.
const NAMES: [&str; 3] = ["domain", "prefix", "under"];

/// Checks the arguments of a command and its subcommands. `takes_stores` says that the positional arguments are URIs.
pub(crate) fn check(command: &Command, matches: &ArgMatches, takes_stores: bool) -> Result<(), clap::Error> {
    for argument in command.get_arguments() {
        let values = matches.try_get_raw(argument.get_id().as_str()).ok().flatten().into_iter().flatten();
        for value in values.map(|value| value.to_string_lossy()) {
            let cure = if is_path(argument) && is_uri(&value) {
                "If it is a file's name, put `./` before it"
            } else if is_name(argument, takes_stores) && names_store(&value) && may_have_secret(&value) {
                r"If it is a name, write its first `:` as `\x3a`"
            } else {
                continue;
            };
            let message = format!("{argument} looks like a store's URI, which belongs after --store. {cure}\n");
            return Err(clap::Error::raw(ErrorKind::ValueValidation, message));
        }
    }
    let Some((name, matches)) = matches.subcommand() else { return Ok(()) };
    match command.find_subcommand(name) {
        Some(command) => check(command, matches, takes_stores),
        None => Ok(()),
    }
}

fn is_path(argument: &Arg) -> bool {
    argument.get_value_parser().type_id() == value_parser!(PathBuf).type_id()
}

fn is_name(argument: &Arg, takes_stores: bool) -> bool {
    let id = argument.get_id().as_str();
    if argument.is_positional() { !takes_stores && !DATA.contains(&id) } else { NAMES.contains(&id) }
}

/// Returns whether a text is a URI of any scheme or a connection string. It need not be valid.
fn is_uri(text: &str) -> bool {
    let first_part = text.split('/').next().unwrap_or_default();
    let has_hosts = text.strip_prefix(first_part).is_some_and(|rest| rest.starts_with("//"));
    let is_store = is_file(text) || (names_store(text) && (first_part.ends_with(':') || text.contains(['@', '?'])));
    is_store || (first_part.ends_with(':') && has_hosts) || has_secret_option(first_part)
}

/// Returns whether a text begins with the scheme of one of kvdb's stores, after a quote or `KVDB_URL=` at most.
fn names_store(text: &str) -> bool {
    let Some((start, _)) = text.split_once(':').filter(|(start, _)| !start.contains('/')) else { return false };
    let scheme = start.split('+').next().unwrap_or_default().rsplit(['=', ' ', '"', '\'']).next().unwrap_or_default();
    kvdb::feature_of(&scheme.to_ascii_lowercase()).is_some()
}

/// A key such as `redis:user:me@example.com` has no slash after its colon.
fn may_have_secret(text: &str) -> bool {
    let has_slash = text.split_once(':').is_some_and(|(_, rest)| rest.starts_with('/'));
    (has_slash && text.contains('@')) || has_secret_option(text)
}

fn has_secret_option(text: &str) -> bool {
    text.rsplit('=').skip(1).any(kvdb::options::is_secret)
}
