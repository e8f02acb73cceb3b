//! The text form of a transaction, as etcdctl reads it: three parts, each ended by an empty line.

use kvdb::prelude::*;
use kvdb::txn::{Comparison, Span};
use kvdb::{Txn, key_text};

use super::text::{Line, Word};
use crate::arguments;

/// The maximum number of conditions and operations, far more than any store accepts.
const MOST_LINES: usize = 100_000;

/// The flags of etcdctl's `put` that kvdb lacks. Any other word can be a key or a value, such as `-5`.
const PUT_FLAGS: &[&str] = &["--ignore-lease", "--ignore-value", "--prev-kv"];

/// The flags of etcdctl's `get` and `del`.
const RANGE_FLAGS: &[&str] = &[
    "--consistency",
    "--count-only",
    "--from-key",
    "--keys-only",
    "--limit",
    "--max-create-rev",
    "--max-mod-rev",
    "--min-create-rev",
    "--min-mod-rev",
    "--order",
    "--prefix",
    "--prev-kv",
    "--print-value-only",
    "--range",
    "--rev",
    "--sort-by",
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Part {
    #[default]
    Compares,
    Success,
    Failure,
    End,
}

/// A partially parsed transaction. The input is parsed line by line.
#[derive(Debug, Default)]
pub(super) struct Form {
    /// The part to which the next line belongs.
    pub(super) part: Part,
    number: usize,
    /// The lines so far. Parts that were left out are empty.
    pub(super) txn: Txn,
}

impl Form {
    /// What to type next, for a user at a terminal.
    pub(super) const fn prompt(&self) -> &'static str {
        match self.part {
            Part::Compares => "conditions, then an empty line:",
            Part::Success => "operations (get, put, del) if all of them hold, then an empty line:",
            Part::Failure => "operations (get, put, del) if not, then an empty line:",
            Part::End => "",
        }
    }

    /// Parses the next line. An error includes the line number and what was expected.
    pub(super) fn line(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.number += 1;
        self.read(bytes).map_err(|error| format!("line {}: {error}", self.number))
    }

    fn read(&mut self, bytes: &[u8]) -> Result<(), String> {
        let text =
            std::str::from_utf8(bytes).map_err(|_| "expected UTF-8; write other bytes as \"\\xff\"".to_owned())?;
        let empty = text.trim().is_empty();
        if !empty && self.txn.when.len() + self.txn.then.len() + self.txn.otherwise.len() >= MOST_LINES {
            return Err(format!("a transaction has at most {MOST_LINES} conditions and operations"));
        }
        match self.part {
            Part::Compares if empty => self.part = Part::Success,
            Part::Success if empty => self.part = Part::Failure,
            Part::Failure if empty => self.part = Part::End,
            Part::End if empty => {}
            Part::Compares => self.txn.when.push(compare(text)?),
            Part::Success => self.txn.then.push(operation(text)?),
            Part::Failure => self.txn.otherwise.push(operation(text)?),
            Part::End => {
                return Err("expected the end, because all three parts were ended by an empty line".to_owned());
            }
        }
        Ok(())
    }
}

/// Reads `mod("k") > "0"`.
fn compare(text: &str) -> Result<Compare, String> {
    let mut line = Line::new(text);
    let target = line.name();
    let known = ["value", "val", "mod", "m", "create", "c", "ver", "version", "lease"];
    if !known.contains(&target) {
        return Err(format!(
            "expected a condition such as value(\"key\") = \"x\" (value, mod, create, ver or lease) or an empty line before \
             the operations, found {}",
            found(text)
        ));
    }
    line.expect("(")?;
    let key = key_text::from_bytes(&line.quoted("a key in quotes")?).into_owned();
    line.expect(")")?;
    let comparison = comparison(&mut line)?;
    let expected = line.quoted("the text to compare with, in quotes")?;
    line.end()?;
    Ok(match target {
        "value" | "val" => Compare::Value(key, comparison, expected.into()),
        "mod" | "m" => Compare::Modified(key, comparison, Revision::new(number(&expected)?)),
        "create" | "c" => Compare::Created(key, comparison, Revision::new(number(&expected)?)),
        "lease" => {
            if !matches!(comparison, Comparison::Equal | Comparison::NotEqual) {
                return Err("expected = or != behind lease(..): leases have no order".to_owned());
            }
            let id = utf8(&expected)?;
            let none = id.bytes().all(|digit| digit == b'0');
            Compare::Lease(key, comparison, (!none).then(|| lease_id(id)))
        }
        _ => Compare::Version(key, comparison, number(&expected)?),
    })
}

fn comparison(line: &mut Line<'_>) -> Result<Comparison, String> {
    const ALL: [(&str, Comparison); 4] =
        [("!=", Comparison::NotEqual), ("=", Comparison::Equal), ("<", Comparison::Less), (">", Comparison::Greater)];
    let found = ALL.into_iter().find(|(sign, _)| line.take(sign));
    found.map(|(_, comparison)| comparison).ok_or_else(|| format!("expected =, !=, < or >, found {}", line.found()))
}

/// Reads `put k v`, `get k` or `del k`.
fn operation(text: &str) -> Result<TxnOp, String> {
    let words = Line::new(text).words()?;
    let (verb, rest) = words.split_first().ok_or_else(|| "expected put, get or del".to_owned())?;
    let verb = (!verb.quoted).then(|| utf8(&verb.bytes)).transpose()?.unwrap_or_default();
    match (verb, rest) {
        ("put", rest) => put_op(rest),
        ("get" | "del" | "delete", [word]) if is_flag(word, RANGE_FLAGS) => {
            Err(format!("expected a key, found the flag {}; put it in quotes if it is the key", found(&key_of(word))))
        }
        ("get", [key]) => Ok(TxnOp::Get { key: key_of(key) }),
        ("del" | "delete", [key]) => Ok(TxnOp::Delete { key: key_of(key) }),
        ("get", rest) => span(verb, rest).map(TxnOp::List),
        ("del" | "delete", rest) => span(verb, rest).map(TxnOp::DeleteAll),
        _ => Err(format!("expected put KEY VALUE, get KEY, del KEY or an empty line, found {}", found(text))),
    }
}

/// Returns whether a word is one of these flags, with or without `=VALUE`.
fn is_flag(word: &Word, flags: &[&str]) -> bool {
    let name = word.bytes.split(|byte| *byte == b'=').next();
    !word.quoted && flags.iter().any(|flag| Some(flag.as_bytes()) == name)
}

/// Reads `TEXT --prefix`, `KEY --from-key` or `KEY END`.
fn span(verb: &str, words: &[Word]) -> Result<Span, String> {
    let (flags, keys): (Vec<&Word>, Vec<&Word>) =
        words.iter().partition(|word| !word.quoted && word.bytes.starts_with(b"-"));
    let flags: Vec<&[u8]> = flags.iter().map(|flag| flag.bytes.as_slice()).collect();
    match (keys.as_slice(), flags.as_slice()) {
        ([text], [b"--prefix" | b"--prefix=true"]) => Ok(Span::TextPrefix(key_of(text))),
        ([start], [b"--from-key" | b"--from-key=true"]) => Ok(Span::Range(key_of(start), None)),
        ([start, end], []) => Ok(Span::Range(key_of(start), Some(key_of(end)))),
        _ => Err(format!(
            "expected one key, `{verb} TEXT --prefix`, `{verb} KEY --from-key` or `{verb} KEY END`, and no other option"
        )),
    }
}

fn put_op(words: &[Word]) -> Result<TxnOp, String> {
    const FORM: &str = "expected put KEY VALUE [--ttl DURATION | --lease ID]";
    let (mut plain, mut ttl, mut lease) = (Vec::new(), None, None);
    let mut words = words.iter();
    let mut flags = true;
    while let Some(next) = words.next() {
        let text = if flags && !next.quoted { std::str::from_utf8(&next.bytes).unwrap_or_default() } else { "" };
        if text == "--" {
            flags = false;
            continue;
        }
        let (name, given) = text.split_once('=').map_or((text, None), |(name, given)| (name, Some(given)));
        if PUT_FLAGS.contains(&name) {
            return Err(format!(
                "{FORM}; kvdb does not support {name}. Put it in quotes if it is the key or the value"
            ));
        }
        if !matches!(name, "--ttl" | "--lease") {
            plain.push(next);
            continue;
        }
        let argument = match given {
            Some(given) => given,
            None => utf8(&words.next().ok_or_else(|| format!("{FORM}; {name} has no argument"))?.bytes)?,
        };
        match name {
            "--ttl" => ttl = Some(arguments::duration(argument)?),
            _ => lease = Some(lease_id(argument)),
        }
    }
    if ttl.is_some() && lease.is_some() {
        return Err(format!("{FORM}; a TTL or a lease, not both"));
    }
    let [key, value] = plain.as_slice() else {
        return Err(format!("{FORM}; put quotes around a value with whitespace"));
    };
    Ok(TxnOp::Put { key: key_of(key), value: value.bytes.clone().into(), ttl, lease })
}

fn lease_id(text: &str) -> LeaseId {
    let Ok(id) = text.parse::<LeaseId>();
    id
}

/// Returns the key that a word names. An unquoted word uses the same escapes as any key on the command line.
fn key_of(word: &Word) -> String {
    let key = key_text::from_bytes(&word.bytes);
    if word.quoted { key.into_owned() } else { key_text::unescape(&key).into_owned() }
}

fn utf8(bytes: &[u8]) -> Result<&str, String> {
    str::from_utf8(bytes).map_err(|_| "expected UTF-8".to_owned())
}

fn number(bytes: &[u8]) -> Result<u64, String> {
    let text = utf8(bytes)?;
    text.parse().map_err(|_| format!("expected a whole number in the quotes, found {}", found(text)))
}

/// Quotes a short excerpt of unexpected input for an error message.
fn found(text: &str) -> String {
    format!("`{}`", crate::output::brief(text.trim().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvdb::txn::*;

    fn read(text: &str) -> Result<Txn, String> {
        let mut form = Form::default();
        text.lines().try_for_each(|line| form.line(line.as_bytes()))?;
        Ok(form.txn)
    }

    #[test]
    fn every_compare_of_etcdctl_is_read() {
        let txn = read(
            "mod(\"a b\") > \"0\"\nm(\"k\")<\"3\"\nvalue(\"k\") = \"v\"\nval(\"k\") != \"\\xff\\\"\"\ncreate(\"k\") = \
             \"0\"\nc(\"k\") = \"7\"\nver(\"k\") = \"2\"\nversion(\"k\") != \"2\"\nlease(\"k\") = \"00ff\"\nlease(\"k\") != \
             \"0\"",
        )
        .unwrap();
        assert_eq!(
            txn.when,
            [
                modified("a b").gt(0),
                modified("k").lt(3),
                value("k").eq("v"),
                value("k").ne(b"\xff\""),
                created("k").eq(0),
                created("k").eq(7),
                version("k").eq(2_u64),
                version("k").ne(2_u64),
                attached("k", &LeaseId::Number(0xff)),
                Compare::Lease("k".to_owned(), Comparison::NotEqual, None),
            ]
        );
    }

    #[test]
    fn operations_belong_to_the_part_they_are_in() {
        let txn = read(
            "\nput a 1\nput \"b c\" 'it \\n is'\nget a\n\ndel a\nput t v --ttl 3s\nput l v --lease=ff\nput -- --ttl x\nput \
             d \"--ttl\"\n",
        )
        .unwrap();
        assert!(txn.when.is_empty());
        assert_eq!(txn.then, [put("a", "1"), put("b c", "it \\n is"), get("a")]);
        assert_eq!(
            txn.otherwise,
            [
                delete("a"),
                put("t", "v").ttl(std::time::Duration::from_secs(3)),
                put("l", "v").lease(&LeaseId::Number(0xff)),
                put("--ttl", "x"),
                put("d", "--ttl"),
            ]
        );
        assert_eq!(read("").unwrap(), Txn::default());
    }

    #[test]
    fn an_error_names_the_line_and_what_was_expected() {
        for (text, line, expected) in [
            ("put a 1", 1, "condition"),
            ("size(\"a\") = \"1\"", 1, "value, mod, create, ver or lease"),
            ("mod(a) = \"1\"", 1, "in quotes"),
            ("mod(\"a) = 1", 1, "quote"),
            ("mod(\"a\" = \"1\"", 1, "expected `)`"),
            ("mod(\"a\") ~ \"1\"", 1, "expected =, !=, < or >"),
            ("mod(\"a\") = 1", 1, "in quotes"),
            ("mod(\"a\") = \"x\"", 1, "whole number"),
            ("mod(\"a\") = \"-1\"", 1, "whole number"),
            ("mod(\"a\") = \"1\" and", 1, "end of the line"),
            ("lease(\"a\") > \"1\"", 1, "= or !="),
            ("value(\"\\q\") = \"1\"", 1, "escape"),
            ("value(\"\\xf\") = \"1\"", 1, "escape"),
            ("value(\"\\ud800\") = \"1\"", 1, "escape"),
            ("\nput a", 2, "put KEY VALUE"),
            ("\nput a b c", 2, "put KEY VALUE"),
            ("\nput a b --ttl", 2, "no argument"),
            ("\nput a b --ttl soon", 2, "duration"),
            ("\nput a b --ttl 1s --lease 1", 2, "not both"),
            ("\nget", 2, "one key"),
            ("\n\ndel a b c", 3, "one key"),
            ("\ndel a --prev-kv", 2, "no other option"),
            ("\nfrob a", 2, "put KEY VALUE, get KEY, del KEY"),
            ("\nput a \"b", 2, "quote"),
            ("\nput a 'b", 2, "quote"),
            ("\n\n\nput a b", 4, "expected the end"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(&format!("line {line}: ")) && error.contains(expected), "{text:?}: {error}");
        }
        assert!(Form::default().line(b"\xff").unwrap_err().contains("UTF-8"));
    }
}
