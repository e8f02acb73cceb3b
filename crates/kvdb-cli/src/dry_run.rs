//! What `--dry-run` prints.

pub(crate) use kvdb::recipes::MirrorAction as Change;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::key;
use crate::output::{Output, count_keys, set_field};

/// Prints each change that a command would make, and counts them.
#[derive(Debug)]
pub(crate) struct DryRun {
    out: Output,
    created: u64,
    overwritten: u64,
    deleted: u64,
}

impl DryRun {
    pub(crate) const fn new(out: Output) -> Self {
        Self { out, created: 0, overwritten: 0, deleted: 0 }
    }

    pub(crate) fn change(&mut self, change: Change, key: &str) -> Result<(), Failure> {
        self.change_with(change, key, &[])
    }

    /// Prints a change, with more fields in JSON.
    pub(crate) fn change_with(&mut self, change: Change, key: &str, fields: &[(&str, u64)]) -> Result<(), Failure> {
        let (name, count) = match change {
            Change::Create => ("create", &mut self.created),
            Change::Overwrite => ("overwrite", &mut self.overwritten),
            Change::Delete => ("delete", &mut self.deleted),
        };
        *count += 1;
        let key = key::shown(key);
        self.out.print(|| extended(json!({ "would": name, "key": key }), fields), || format!("{name}\t{key}"))
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.created + self.overwritten + self.deleted == 0
    }

    pub(crate) fn finish(self) -> Result<(), Failure> {
        self.finish_with(&[])
    }

    /// Prints the totals, with more fields in JSON.
    pub(crate) fn finish_with(self, fields: &[(&str, u64)]) -> Result<(), Failure> {
        let Self { out, created, overwritten, deleted } = self;
        let totals = json!({ "would_create": created, "would_overwrite": overwritten, "would_delete": deleted });
        out.print(
            || extended(totals, fields),
            || {
                let parts = [("create", created), ("overwrite", overwritten), ("delete", deleted)];
                let parts = parts.iter().filter(|(_, count)| *count > 0);
                let parts: Vec<_> = parts.map(|(name, count)| format!("{name} {}", count_keys(*count))).collect();
                let changes = if parts.is_empty() { "change nothing".to_owned() } else { parts.join(", ") };
                format!("would {changes}; this was a dry run")
            },
        )
    }
}

fn extended(mut document: Value, fields: &[(&str, u64)]) -> Value {
    for (name, number) in fields {
        set_field(&mut document, name, json!(number));
    }
    document
}
