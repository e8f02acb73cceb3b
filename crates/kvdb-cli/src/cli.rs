//! The arguments that every command has, and the main help text.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::styling::Styles;
use clap::parser::ValueSource;
use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::arguments;
use crate::commands::{Command, GROUPS};

const AFTER_HELP: &str = "\
Examples:
  kvdb demo                                     see what a store promises, on a new file
  kvdb put config/greeting hello                write a key into ./kvdb.redb
  kvdb get config/greeting                      print its value
  kvdb put config/greeting hi --if-value hello  write only if it still is `hello`
  kvdb put session/42 here --ttl 30s            write a key that expires
  kvdb watch --tree config --current            print all keys, then every change
  kvdb lock nightly --wait 5s -- ./backup.sh    run a command while holding a lock
  kvdb mirror redb:app.redb redb:copy.redb      keep a copy of a store up to date

Stores (--store URI, or the variable KVDB_URL):
{stores}
Other users can see arguments by `ps`: pass secrets by password_file, by KVDB_PASSWORD, or the whole URI by KVDB_URL. \
The variables of a store's own tools for passwords and TLS work, too. The guide has all stores and options: docs/stores.md in the repository.

Keys:
A key is exactly what you type: `/a`, `a` and `a/` are three keys. Every key that is printed can be copied as an \
argument: \\xNN stands for a control character or a byte that is not UTF-8, and \\x5c for a backslash before such a \
code.

Outages:
When the store cannot be reached, a command retries and reports it on stderr. Commands that read or write fail after \
--timeout; `watch`, `wait`, `mirror` and those that run another command go on.

Exit codes:
  0 success        3 not found            126 the command to run is not executable
  1 error          4 a condition failed   127 the command to run was not found
  2 wrong usage    5 timeout              141 the reader of the output has gone
`lock`, `elect`, `temp` and `group join` exit with the code of the command that they run.";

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

/// Parses the arguments; the error is also the help text, if that was asked for.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let mut command = command();
    let matches = command.try_get_matches_from_mut(arguments)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok(Cli { store_is_argument: matches.value_source("store") == Some(ValueSource::CommandLine), ..cli })
}

/// The parser, whose main help lists the commands in their groups: clap has only one heading for all of them.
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

/// The lines of the help with the URIs of the stores in this build.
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

    #[test]
    fn the_main_help_fits_into_80_columns() {
        let help = super::command().term_width(80).render_help().to_string();
        for line in help.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }
}
