//! Lines of `NAME=value`, as shells and dotenv libraries read them.
//!
//! Those libraries replace `$NAME` by a variable of the process, which would copy secrets into the store. So this module
//! has its own parser, which expands nothing.

use std::collections::HashSet;

use kvdb::KvPair;

use super::keys::Keys;
use super::{Unfit, line_at, value_as_text};
use crate::key;

const BLANKS: [char; 2] = [' ', '\t'];

pub(super) fn read(text: &str, keys: &mut Keys) -> Result<(), String> {
    let text = text.replace("\r\n", "\n");
    let mut reader = Reader { rest: &text, variable: false, line_break: false };
    let mut names = HashSet::new();
    let (mut with_variable, mut with_line_break) = (None, None);
    while reader.skip_comments() {
        let start = text.len() - reader.rest.len();
        let at = |what: &str| format!("line {}: {what}", line_at(&text, start));
        let name =
            reader.name().ok_or_else(|| at("expected NAME=value, with letters, digits, `_`, `.` or `-` in NAME"))?;
        let value = reader.value().map_err(at)?;
        if !names.insert(name) {
            return Err(at(&format!("`{}` is set twice; delete one of the lines", key::short(name))));
        }
        with_variable = with_variable.or(reader.variable.then_some(name));
        with_line_break = with_line_break.or(reader.line_break.then_some(name));
        keys.below(name, |keys| keys.value(value))?;
    }
    if let Some(name) = with_variable {
        keys.note(format!("variables are not expanded: a `$` stays text, as in `{}`", key::short(name)));
    }
    if let Some(name) = with_line_break {
        let name = key::short(name);
        keys.note(format!(
            "\\n in double quotes is read as a line break, as in `{name}`; single quotes keep it as text"
        ));
    }
    Ok(())
}

struct Reader<'a> {
    rest: &'a str,
    /// Whether a value had a `$` that a shell would expand.
    variable: bool,
    /// Whether a value had a `\n` in double quotes, which a shell would keep as text.
    line_break: bool,
}

impl<'a> Reader<'a> {
    /// Skips empty lines and comments. Returns whether there is more.
    fn skip_comments(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_start();
            if !self.rest.starts_with('#') {
                return !self.rest.is_empty();
            }
            self.line();
        }
    }

    /// Takes the rest of the line. A lone CR ends it, too, so that a comment hides no other lines.
    fn line(&mut self) -> &'a str {
        let (line, rest) = self.rest.split_once(['\n', '\r']).unwrap_or((self.rest, ""));
        self.rest = rest;
        line
    }

    /// Takes the name and the `=`.
    fn name(&mut self) -> Option<&'a str> {
        let (name, rest) = self.rest.split_once('=')?;
        let name = name.trim_end_matches(BLANKS);
        let exported = name.strip_prefix("export").filter(|name| name.starts_with(BLANKS));
        let name = exported.unwrap_or(name).trim_start_matches(BLANKS);
        self.rest = rest;
        let allowed = |char: char| char.is_alphanumeric() || matches!(char, '_' | '.' | '-');
        (!name.is_empty() && name.chars().all(allowed)).then_some(name)
    }

    /// Takes the value and the rest of its last line.
    fn value(&mut self) -> Result<String, &'static str> {
        let start = self.rest.trim_start_matches(BLANKS);
        if !start.starts_with(['\'', '"']) {
            let line = self.line();
            let end = [" #", "\t#"].iter().filter_map(|comment| line.find(comment)).min();
            let value = end.and_then(|end| line.get(..end)).unwrap_or(line).trim_matches(BLANKS);
            self.variable |= value.contains('$');
            return Ok(value.to_owned());
        }
        self.rest = start;
        let mut value = String::new();
        // As in a shell, quoted parts in a row are one value: 'it'\''s'.
        loop {
            if let Some(rest) = self.rest.strip_prefix('\'') {
                let (part, rest) = rest.split_once('\'').ok_or("the single quote is never closed")?;
                value += part;
                self.rest = rest;
            } else if let Some(rest) = self.rest.strip_prefix("\\'") {
                value.push('\'');
                self.rest = rest;
            } else if let Some(rest) = self.rest.strip_prefix('"') {
                self.rest = self.double_quoted(rest, &mut value).ok_or("the double quote is never closed")?;
            } else {
                break;
            }
        }
        let after = self.line().trim_start_matches(BLANKS);
        if after.is_empty() || after.starts_with('#') {
            return Ok(value);
        }
        Err("there is text after the closing quote; put the whole value in quotes")
    }

    /// Adds the text up to the closing quote to `value`. Returns what follows.
    fn double_quoted(&mut self, text: &'a str, value: &mut String) -> Option<&'a str> {
        let mut chars = text.chars();
        loop {
            match chars.next()? {
                '"' => return Some(chars.as_str()),
                '\\' => match chars.next()? {
                    char @ ('"' | '\\' | '$' | '`') => value.push(char),
                    '\n' => {}
                    'n' => {
                        self.line_break = true;
                        value.push('\n');
                    }
                    char => value.extend(['\\', char]),
                },
                char => {
                    self.variable |= char == '$';
                    value.push(char);
                }
            }
        }
    }
}

pub(super) fn write(pairs: &[KvPair]) -> Result<String, Unfit> {
    /// Bash runs the value of these as arithmetic or as a command, even if it was assigned in quotes.
    const EVALUATED: &str =
        "BASHPID BASH_ENV HISTCMD MAILCHECK OPTIND PROMPT_COMMAND PS0 PS1 PS2 PS4 RANDOM SECONDS SRANDOM";
    let mut text = String::new();
    for pair in pairs {
        let (name, value) = (pair.key.as_str(), value_as_text(pair)?);
        let unfit = |why| Err(Unfit::new(name, why));
        if name.contains('/') {
            return unfit("the name of a variable has no slash; --domain DIRECTORY exports the keys in a directory");
        }
        if name.starts_with(|char: char| char.is_ascii_digit())
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        {
            return unfit("the name of a variable has only letters, digits and `_`, and begins with no digit");
        }
        if EVALUATED.split(' ').any(|evaluated| evaluated == name) {
            return unfit("a shell would run the value of this variable");
        }
        if value.contains('\0') {
            return unfit("its value has a NUL byte");
        }
        // The quotes between CR and LF keep them from being read as the end of a line from Windows.
        text.extend([name, "='", &value.replace('\'', r"'\''").replace("\r\n", "\r''\n"), "'\n"]);
    }
    Ok(text)
}
