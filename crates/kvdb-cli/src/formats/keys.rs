//! Turns the values of a nested document into keys such as `db/host`.

use kvdb::key_text;
use kvdb::prelude::*;

use super::source::{KEY_BYTES, MAX_DEPTH, too_large};
use super::{Content, Limits};
use crate::key;

/// Collects the keys while a reader walks through a document.
#[derive(Debug)]
pub(super) struct Keys {
    content: Content,
    /// The key of the place that the reader is at.
    path: String,
    depth: usize,
    bytes: usize,
    limits: Limits,
    /// The first empty list or table, and their number.
    empty: Option<(String, usize)>,
}

impl Keys {
    pub(super) fn new(limits: Limits) -> Self {
        Self { content: Content::default(), path: String::new(), depth: 0, bytes: 0, limits, empty: None }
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
        self.depth += 1;
        read(self)?;
        self.depth -= 1;
        self.path.truncate(parent);
        Ok(())
    }

    /// Adds the key of this place.
    pub(super) fn value(&mut self, value: impl Into<Bytes>) -> Result<(), String> {
        let value = value.into();
        self.bytes += self.path.len() + value.len() + KEY_BYTES;
        if self.bytes > self.limits.content_bytes() {
            return Err(too_large("its keys and values are", self.limits.content_bytes()));
        }
        self.content.pairs.push((self.path.clone(), value));
        Ok(())
    }

    /// Records that the list or table at this place is empty.
    pub(super) fn empty(&mut self) {
        if self.depth > 0 {
            self.empty.get_or_insert_with(|| (key::short(&self.path), 0)).1 += 1;
        }
    }

    pub(super) fn note(&mut self, note: String) {
        self.content.notes.push(note);
    }

    /// A message about the key of this place.
    pub(super) fn problem(&self, what: &str) -> String {
        format!("`{}` {what}", key::short(&self.path))
    }

    pub(super) fn finish(mut self) -> Content {
        if let Some((first, count)) = self.empty.take() {
            self.note(format!("empty lists and tables become no keys; the file has {count}, such as `{first}`"));
        }
        self.content
    }
}
