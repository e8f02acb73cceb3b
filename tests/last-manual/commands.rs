//! Finds the `kvdb` commands in the manual, and gives them to the CLI's parser.

use std::collections::BTreeSet;
use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};

use crate::Outcome;
use crate::pages::{Code, Kind};

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Shown {
    /// The command as the manual spells it.
    text: String,
    /// Whether it has all its arguments. A sentence can just name a command, and `xargs` adds arguments.
    is_complete: bool,
}

pub(crate) fn parse_all(code: &[Code]) -> Vec<Outcome> {
    find_all(code).into_iter().map(|shown| Outcome { error: parse(&shown), name: shown.text }).collect()
}

fn find_all(code: &[Code]) -> BTreeSet<Shown> {
    let mut found = BTreeSet::new();
    for code in code.iter().filter(|code| code.kind != Kind::RustBlock) {
        for line in code.text.replace("\\\n", " ").lines() {
            found.extend(find_in_line(line, code.kind));
        }
    }
    // A sentence can leave out the program's name, as in `del --tree`.
    let names = BTreeSet::from_iter(found.iter().filter_map(|shown| Some(shown.text.split(' ').nth(1)?.to_owned())));
    for code in code.iter().filter(|code| code.kind == Kind::Inline && code.text.contains(" --")) {
        if code.text.split(' ').next().is_some_and(|first| names.contains(first) && !first.starts_with('-')) {
            found.insert(Shown { text: format!("kvdb {}", code.text), is_complete: false });
        }
    }
    found
}

fn find_in_line(line: &str, kind: Kind) -> Vec<Shown> {
    let line = line.split(" # ").next().unwrap();
    let mut found = Vec::new();
    for (start, _) in line.match_indices("kvdb ") {
        let (before, rest) = line.split_at(start);
        let is_program = before.is_empty() || before.ends_with([' ', '(', '\'']) || before.ends_with("bin/");
        // This leaves out SQL's `SCHEMA kvdb CASCADE`, and TOML's `kvdb = ..`.
        let has_arguments = rest["kvdb ".len()..].starts_with(|next: char| next.is_ascii_lowercase() || next == '-');
        let is_value = before.ends_with("--format ");
        if is_program && has_arguments && !is_value {
            let text = up_to_its_end(rest).trim_end().to_owned();
            let has_placeholder = text.contains(char::is_uppercase);
            let is_complete = if kind == Kind::Inline { has_placeholder } else { !before.contains("xargs ") };
            found.push(Shown { text, is_complete });
        }
    }
    found
}

/// Cuts a command at the first shell operator outside quotes, or at the end of the quotes that enclose the command.
fn up_to_its_end(rest: &str) -> &str {
    let is_end =
        |(at, char): &(usize, char)| "|&;<>)".contains(*char) || (*char == '\'' && !rest[..*at].ends_with(' '));
    let mut candidates = rest.char_indices().filter(is_end).map(|(at, _)| &rest[..at]);
    candidates.find(|command| shlex::split(command).is_some()).unwrap_or(rest)
}

/// Returns the parser's error, if there is one.
fn parse(shown: &Shown) -> Option<String> {
    let words = shlex::split(&shown.text).unwrap_or_else(|| panic!("cannot split `{}` into words", shown.text));
    let error = kvdb_cli::check_arguments(&Vec::from_iter(words.into_iter().map(OsString::from))).err()?;
    let is_accepted = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !shown.is_complete,
        // clap reports a flag without its value as an empty value.
        ErrorKind::InvalidValue => {
            !shown.is_complete && error.get(ContextKind::InvalidValue).is_some_and(|value| value.to_string().is_empty())
        }
        _ => false,
    };
    (!is_accepted).then(|| error.to_string())
}

#[test]
fn commands_are_found_in_scripts_and_sentences_and_only_wrong_ones_fail() {
    let page = r#"
Run `kvdb put`, `kvdb get --at`, `kvdb put KEY --if-value` or `kvdb nosuch`. Unlike `cargo --list`, `get --nosuch` fails.

```sh
test -n "$(kvdb --store 'mem:?a=1&b=2' ls)" && kvdb get \
  k | cat # kvdb prints it
sh -c 'xargs kvdb import --format kvdb --force' && psql -c 'DROP SCHEMA kvdb CASCADE'
0 * * * * /usr/bin/kvdb get
```
"#;
    let outcomes = parse_all(&crate::pages::code_in("page.md".as_ref(), page));
    assert_eq!(
        Vec::from_iter(outcomes.iter().map(|outcome| (outcome.name.as_str(), outcome.error.is_none()))),
        [
            ("kvdb --store 'mem:?a=1&b=2' ls", true),
            ("kvdb get", false),
            ("kvdb get    k", true),
            ("kvdb get --at", true),
            ("kvdb get --nosuch", false),
            ("kvdb import --format kvdb --force", true),
            ("kvdb nosuch", false),
            ("kvdb put", true),
            ("kvdb put KEY --if-value", false),
        ]
    );
}
