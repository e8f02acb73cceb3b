//! The arguments that every command has, and the main help text.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::styling::Styles;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::commands::{Command, GROUPS};
use crate::{arguments, misplaced_uri};

const AFTER_HELP: &str = "\
Examples:
  kvdb demo                                   see what a store promises
  kvdb put greeting hello                     write a key into ./kvdb.redb
  kvdb get greeting                           print its value
  kvdb put greeting hi --if-value hello       write only if it is still `hello`
  kvdb put session/42 here --ttl 30s          write a key that expires
  kvdb watch --tree session --current         print all keys, then every change
  kvdb lock nightly --wait 5s -- ./backup.sh  run a command under a lock
  kvdb mirror redb:app.redb redb:copy.redb    keep a copy of a store up to date

Stores (--store URI, or the environment variable KVDB_URL):
{stores}
Other users can see arguments by `ps`: pass secrets by password_file, by KVDB_PASSWORD, or the whole URI by KVDB_URL. \
The environment variables of a store's own tools for passwords and TLS work, too. The guide has all stores and options: docs/stores.md in the repository.

Keys:
A key is exactly what you type: `/a`, `a` and `a/` are three keys. Every key that is printed can be copied as an \
argument: \\xNN stands for a control character or a byte that is not UTF-8, and \\x5c for a backslash before such a \
code.

Outages:
When the store cannot be reached, a command retries and reports it on stderr. Commands that read or write fail after \
--timeout; `watch`, `wait`, `mirror` and those that run another command go on. An explicit --timeout ends `watch`, `mirror`, \
`elect` without a command and `lock` without --wait if the store is down at the start.

Exit codes:
  0 success       3 not found            126 the command is not executable
  1 error         4 a condition failed   127 the command was not found
  2 wrong usage   5 timeout              141 the output's reader has gone
`lock`, `elect`, `temp` and `group join` exit with the code of the command that they run.";

/// Maps each kvdb command or option to the names that other tools use for it.
const GUESSES: &[(&str, &str)] = &[
    ("put", "set setex setnx mset write create add update push enqueue"),
    ("get", "cat read show stat exists mget"),
    ("del", "rm delete remove unlink unset"),
    ("del --tree", "rmr rmdir deleteall"),
    ("ls", "keys scan dir"),
    ("mv", "move rename"),
    ("locks break", "unlock release"),
    ("elect", "leader election campaign"),
    ("status", "ping info health endpoint"),
    ("cluster members", "member members"),
    ("cluster defragment", "defrag"),
    ("mirror", "make-mirror"),
    ("remove", "rm del delete"),
    ("info", "timetolive"),
    ("--tree", TREE),
    ("--store", "--endpoints --endpoint --http-addr --server --host --url --uri"),
    ("--timeout", "--command-timeout --dial-timeout"),
    ("--wait", "-w"),
    ("--json", "-w --write-out"),
    ("--at", "--rev"),
];

const TREE: &str = "-r --recurse --recursive --prefix";

/// Options of other tools whose values kvdb takes from the store's URI.
const CREDENTIALS: &str = "--user --username --password --cacert --cert --key";

/// Heading of the options that every command has.
const GLOBAL: &str = "Options of every command";

/// Keys with revisions, watches, leases and locks, from a shell.
#[derive(Debug, Parser)]
#[command(name = "kvdb", version, max_term_width = 100)]
pub(crate) struct Cli {
    /// The store, such as redb:FILE or etcd://HOST:PORT [default: redb:kvdb.redb]
    #[arg(long, env = "KVDB_URL", hide_env_values = true, global = true, value_name = "URI", help_heading = GLOBAL)]
    pub(crate) store: Option<String>,
    #[arg(skip)]
    pub(crate) store_is_argument: bool,
    /// Prefix of all keys; other keys are neither seen nor changed
    #[arg(long, global = true, value_name = "PREFIX", help_heading = GLOBAL)]
    pub(crate) domain: Option<String>,
    /// How long to retry a call before the command fails [default: 10s]
    #[arg(long, global = true, value_name = "DURATION", value_parser = arguments::duration, help_heading = GLOBAL)]
    pub(crate) timeout: Option<Duration>,
    /// Log every call as JSON, to this file or to stderr
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "/dev/stderr",
        help_heading = GLOBAL
    )]
    pub(crate) log: Option<PathBuf>,
    /// Print JSON, one document per line; errors as {kind, message, key, retry}
    #[arg(long, global = true, help_heading = GLOBAL)]
    pub(crate) json: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Parses the arguments. If the user asked for help, the help text is returned as the error.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let words = Vec::from_iter(arguments.iter().map(|word| word.to_str().unwrap_or_default()));
    let help = words.iter().find(|word| matches!(**word, "-h" | "--help"));
    let mut command = if help == Some(&"-h") { without_after_help(command()) } else { command() };
    let matches = command.try_get_matches_from_mut(arguments).map_err(|error| explain(error, &command, &words))?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    misplaced_uri::check(&command, &matches, matches!(cli.command, Command::Diff(_) | Command::Mirror(_)))?;
    Ok(Cli { store_is_argument: matches.value_source("store") == Some(ValueSource::CommandLine), ..cli })
}

/// Drops the help text after the options. Always using `after_long_help` would make `--help` use 3 lines per option.
fn without_after_help(command: clap::Command) -> clap::Command {
    command.after_help(None).after_long_help("").mut_subcommands(without_after_help)
}

/// Suggests kvdb's equivalent of another tool's command or option, and hides arguments that may contain a password.
fn explain(mut error: clap::Error, root: &clap::Command, words: &[&str]) -> clap::Error {
    let (wrong, similar) = match error.kind() {
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, ContextKind::SuggestedSubcommand),
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, ContextKind::SuggestedArg),
        _ => (ContextKind::InvalidValue, ContextKind::SuggestedValue),
    };
    let Some(word) = error.get(wrong).map(ToString::to_string) else { return error };
    let with_value = format!("{word}=");
    let is_word = |other: &str| other == word || (word.starts_with("--") && other.starts_with(&with_value));
    let before = Vec::from_iter(words.iter().take_while(|other| !is_word(other)));
    let parent = before.iter().fold(root, |parent, name| parent.find_subcommand(name).unwrap_or(parent));
    // The shell splits an unquoted URI that contains a space into several arguments.
    let last = before.last().map_or("", |last| last);
    let lacks_at = last.contains(":/") && !last.contains('@') && words.iter().any(|other| other.contains('@'));
    let is_rest = (lacks_at || last.contains("password=") || last.contains("token=")) && !word.starts_with("--");
    let is_name = wrong != ContextKind::InvalidValue;
    let is_shortened = error.get(similar).is_some_and(|name| name.to_string().starts_with(&word));
    if is_name && let Some(ours) = guess(parent, &word, is_rest) {
        error.insert(similar, ContextValue::String(ours));
        // clap's usage line includes the option that clap would have suggested.
        error.insert(ContextKind::Usage, ContextValue::StyledStr(parent.clone().render_usage()));
    } else if CREDENTIALS.split(' ').any(|flag| flag == word) && !is_shortened {
        let tip =
            "credentials are options in the URI of --store: username, password_file, ca_file, cert_file, cert_key_file";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if parent.get_name() == "get" && (word == "--tree" || TREE.split(' ').any(|flag| flag == word)) {
        let tip = "`kvdb ls DIRECTORY` prints the keys of a directory with their values";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    } else if word.contains(['@', '=']) || word.contains(":/") || is_rest {
        error.insert(wrong, ContextValue::String("(hidden: it may contain a password)".to_owned()));
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Returns the command or option of `parent` that `word` stands for, either in another tool or with transposed letters.
/// clap's own suggestions miss transpositions in short names, such as `gte`. A secret's letters are not compared,
/// because the suggestion would reveal them.
fn guess(parent: &clap::Command, word: &str, may_be_secret: bool) -> Option<String> {
    let commands = parent.get_subcommands().map(|command| command.get_name().to_owned());
    let options = parent.get_arguments().filter_map(clap::Arg::get_long).map(|long| format!("--{long}"));
    let names = Vec::from_iter(commands.chain(options));
    let known = GUESSES.iter().find(|(ours, theirs)| {
        names.iter().any(|name| ours.split(' ').next() == Some(name))
            && theirs.split(' ').any(|name| name.eq_ignore_ascii_case(word))
    });
    match known {
        Some((ours, _)) => Some((*ours).to_owned()),
        None if may_be_secret => None,
        None => names.into_iter().find(|name| name != word && sorted_letters(name) == sorted_letters(word)),
    }
}

fn sorted_letters(word: &str) -> Vec<u8> {
    let mut letters = word.to_ascii_lowercase().into_bytes();
    letters.sort_unstable();
    letters
}

/// Builds the parser. The main help groups the commands by hand, because clap has only one heading for all of them.
pub(crate) fn command() -> clap::Command {
    let command = Cli::command();
    let heading = *Styles::styled().get_header();
    let name = *Styles::styled().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (group, commands) in GROUPS {
        let _ = write!(template, "\n{heading}{group}:{heading:#}\n");
        for command in commands.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {name}{:<13}{name:#}{about}", command.get_name());
        }
    }
    let _ = write!(template, "\n{heading}{GLOBAL}:{heading:#}\n{{options}}{{after-help}}");
    command.help_template(template).after_help(AFTER_HELP.replace("{stores}", &stores()))
}

/// Returns the help lines that show example URIs for the stores in this build.
fn stores() -> String {
    const WIDTH: usize = 25;
    let mut lines = String::new();
    for (uri, about) in kvdb::backends().into_iter().flat_map(|backend| kvdb::conventions(backend).examples) {
        let _ = if uri.len() < WIDTH {
            writeln!(lines, "  {uri:<WIDTH$}{about}")
        } else {
            writeln!(lines, "  {uri}\n  {:WIDTH$}{about}", "")
        };
    }
    lines
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_arguments_of_all_commands_are_consistent() {
        super::command().debug_assert();
    }

    /// Clap wraps each line by itself, which breaks up an indented line and leaves a hand-wrapped sentence ragged.
    fn assert_help_fits(command: &mut clap::Command) {
        let name = command.get_name().to_owned();
        let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        for line in text.lines().filter(|line| line.chars().count() > 80) {
            assert!(!line.starts_with(' ') && line.ends_with(['.', ':']), "{name}: {line}");
        }
        for line in command.render_long_help().to_string().lines() {
            assert!(line.chars().count() <= 80, "{name}: {line}");
        }
        command.get_subcommands_mut().for_each(assert_help_fits);
    }

    #[test]
    fn every_help_fits_into_80_columns() {
        let mut command = super::command().term_width(80);
        command.build();
        assert_help_fits(&mut command);
    }
}
