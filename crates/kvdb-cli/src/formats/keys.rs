//! Turns the values of a nested document into keys such as `db/host`.

use std::collections::BTreeMap;

use kvdb::key_text;
use kvdb::prelude::*;

use super::source::{KEY_BYTES, MAX_DEPTH};
use super::{Limits, Options, Sink};
use crate::files::{Expiry, Item};
use crate::key;

const EMPTY_TABLES: &str = "empty tables become no keys. If their presence means something, as Traefik's `tls: {}` does, \
                            add --keep-empty, which writes these keys";
const EMPTY_LISTS: &str = "empty lists become no keys";
const SLASHES: &str = "a slash in a name begins a new level, which an export to JSON, YAML or TOML nests";
const NULLS: &str = "a store has no null, so `null` and `~` stay text. They are the values of";
const NUMBERS: &str =
    "numbers keep their `_`, `0x`, `0o` or `0b`, which not every program reads. They are the values of";

/// Collects the keys while a reader walks through a document.
#[derive(Debug, Default)]
pub(super) struct Keys {
    pairs: Vec<(String, Bytes)>,
    /// Notes about anything in the file that the pairs don't preserve.
    notes: Vec<String>,
    /// The key for the reader's current position.
    path: String,
    depth: usize,
    bytes: usize,
    limits: Limits,
    /// The value of `--keep-empty`.
    empty_table: Option<String>,
    /// Maps the text of each note to the keys that it applies to.
    noted: BTreeMap<&'static str, Vec<String>>,
}

impl Keys {
    pub(super) fn new(options: &Options) -> Self {
        Self { limits: options.limits, empty_table: options.empty_table.clone(), ..Self::default() }
    }

    /// Calls `read` one level down.
    pub(super) fn below(
        &mut self,
        name: &str,
        read: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.depth == MAX_DEPTH {
            return Err(self.problem(&format!("is nested deeper than the limit of {MAX_DEPTH} levels")));
        }
        let parent = self.path.len();
        if self.depth > 0 {
            self.path.push('/');
        }
        self.path += &key_text::from_bytes(name.as_bytes());
        if name.contains('/') {
            self.name_in(SLASHES);
        }
        self.depth += 1;
        read(self)?;
        self.depth -= 1;
        self.path.truncate(parent);
        Ok(())
    }

    /// Adds a key for the current position.
    pub(super) fn value(&mut self, value: impl Into<Bytes>) -> Result<(), String> {
        let value = value.into();
        self.count(value.len())?;
        self.pairs.push((self.path.clone(), value));
        Ok(())
    }

    /// Adds an unquoted value verbatim, with a note if few programs would interpret that text as the file intends.
    pub(super) fn literal(&mut self, text: Bytes) -> Result<(), String> {
        let digits = text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+")).unwrap_or(&text);
        let is_decimal = || digits.iter().all(|byte| b"0123456789_.eE+-".contains(byte));
        match digits {
            b"null" | b"Null" | b"NULL" | b"~" => self.name_in(NULLS),
            [b'0', b'x' | b'o' | b'b', rest @ ..] if rest.iter().all(|it| it.is_ascii_hexdigit() || *it == b'_') => {
                self.name_in(NUMBERS);
            }
            [b'0'..=b'9', ..] if digits.contains(&b'_') && is_decimal() => self.name_in(NUMBERS),
            _ => {}
        }
        self.value(text)
    }

    /// Replaces the value of the key that was added at this zero-based index.
    pub(super) fn replace(&mut self, number: usize, value: String) {
        if let Some(pair) = self.pairs.get_mut(number) {
            pair.1 = value.into();
        }
    }

    /// Records that the table at the current position is empty.
    pub(super) fn empty_table(&mut self) -> Result<(), String> {
        match self.empty_table.clone() {
            _ if self.depth == 0 => Ok(()),
            Some(value) => self.value(value),
            None => self.leave_out(EMPTY_TABLES),
        }
    }

    /// Records that the list at the current position is empty.
    pub(super) fn empty_list(&mut self) -> Result<(), String> {
        self.leave_out(EMPTY_LISTS)
    }

    /// Omits an empty table or list. It still counts against the limit, because aliases can multiply it.
    fn leave_out(&mut self, note: &'static str) -> Result<(), String> {
        self.name_in(note);
        self.count(0)
    }

    fn name_in(&mut self, note: &'static str) {
        let keys = self.noted.entry(note).or_default();
        // The note names only the first few keys and counts the rest, so the rest need no path.
        keys.push(if keys.len() < key::EXAMPLES { self.path.clone() } else { String::new() });
    }

    fn count(&mut self, value_bytes: usize) -> Result<(), String> {
        self.bytes += self.path.len() + value_bytes + KEY_BYTES;
        self.limits.check_content(self.bytes)
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// Formats an error message about the current key.
    pub(super) fn problem(&self, what: &str) -> String {
        format!("`{}` {what}", key::short(&self.path))
    }

    /// Passes each pair to `each`, and returns the notes.
    pub(super) fn finish(self, each: Sink<'_>) -> Vec<String> {
        for (key, value) in self.pairs {
            each(Item::new(key, value, Expiry::Never));
        }
        let noted = self.noted.iter().filter_map(|(note, keys)| Some(format!("{note}: {}", key::examples(keys)?)));
        self.notes.into_iter().chain(noted).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_with_a_note_counts_once_against_the_limit() {
        let counted = |name, value: &'static str| {
            let mut keys = Keys::default();
            keys.below(name, |keys| keys.literal(value.into())).unwrap();
            keys.bytes
        };
        assert_eq!([counted("a/b", "text"), counted("a-b", "null")], [counted("a-b", "text"); 2]);
    }
}
