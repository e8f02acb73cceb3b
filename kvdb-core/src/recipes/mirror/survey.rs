//! Finds out what a comparison would destroy, before it writes anything.

use std::collections::BTreeSet;

use super::leased::is_leased;
use super::preview::Difference;
use super::{MirrorAction, MirrorPreview};
use crate::{Error, ErrorKind, KvPair, Result, Revision, key_text};

/// The maximum number of keys to name in an error.
const NAMED: usize = 3;

/// Keys that would be deleted or overwritten.
#[derive(Debug, Default)]
pub(super) struct Damage {
    deleted: u64,
    overwritten: u64,
    named: Vec<String>,
}

impl Damage {
    pub(super) fn add(&mut self, key: &str, action: MirrorAction) {
        *(if action == MirrorAction::Delete { &mut self.deleted } else { &mut self.overwritten }) += 1;
        if self.named.len() < NAMED {
            self.named.push(format!("`{}`", key_text::escape(key)));
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.named.is_empty()
    }

    /// Describes the damage. `keys` says whose keys they are.
    pub(super) fn describe(&self, keys: &str) -> String {
        let Self { deleted, overwritten, named } = self;
        format!("the mirror would delete {deleted} and overwrite {overwritten} {keys}, such as {}", named.join(", "))
    }

    /// Fails unless the damage, which is to other writers' keys, is empty.
    pub(super) fn refuse(&self) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NotEmpty, self.describe("keys that others wrote to the target")))
    }
}

/// What the target is known to hold, and what is expected of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expectation {
    /// Whether the target must end up without any key that the source lacks. Otherwise, other writers' keys may stay.
    pub(super) is_exact: bool,
    /// The revision of the source up to which every change has been copied.
    pub(super) copied: Option<Revision>,
    /// Whether a missing copy is a sign that the source was restored, rather than that another writer has deleted it.
    pub(super) suspects_source: bool,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// The damage to all keys, and to those of other writers.
    pub(super) all: Damage,
    pub(super) foreign: Damage,
    /// The revisions of the keys that others wrote and that differ from the source.
    pub(super) foreign_revisions: BTreeSet<Revision>,
    /// Whether the target lacks a key of the source, or has another value for it.
    pub(super) is_incomplete: bool,
    /// A proof that the source has lost data.
    pub(super) loss: Option<String>,
}

impl Survey {
    pub(super) async fn of(mut preview: MirrorPreview<'_>, expected: Expectation) -> Result<Self> {
        // Leave the warning about skipped keys to the comparison that follows.
        preview.silence();
        let mut survey = Self::default();
        while let Some(difference) = preview.next_difference().await? {
            if survey.loss.is_none() {
                survey.loss = expected.loss_in(&difference, preview.skips_leased());
            }
            let Difference { change, target, .. } = difference;
            survey.is_incomplete |= change.action != MirrorAction::Delete;
            let Some(target) = target else { continue };
            if change.foreign {
                survey.foreign_revisions.insert(target.modified_index);
                if change.action == MirrorAction::Delete && !expected.is_exact {
                    continue;
                }
                survey.foreign.add(&change.key, change.action);
            }
            survey.all.add(&change.key, change.action);
        }
        Ok(survey)
    }
}

impl Expectation {
    /// Returns a proof of loss if the source claims a write that the mirror would have copied.
    fn loss_in(self, difference: &Difference, skips_leased: bool) -> Option<String> {
        let copied = self.copied?;
        let source = difference.source.as_ref()?;
        // A skipped key keeps its creation revision when it becomes permanent.
        let was_due = |pair: &KvPair| (if skips_leased { pair.modified_index } else { pair.created_index }) <= copied;
        let name = || key_text::escape(&source.key);
        match &difference.target {
            Some(_) => (!difference.change.foreign && source.modified_index <= copied).then(|| {
                format!("the source was restored or replaced: its `{}` is not the one that was copied", name())
            }),
            None => (self.suspects_source && !is_leased(source) && was_due(source)).then(|| {
                format!("the source was restored or replaced, unless the copy of its old key `{}` was deleted", name())
            }),
        }
    }
}
