//! An *assessment* finds out what a comparison would destroy, before the comparison writes anything.

use std::collections::BTreeSet;

use kvdb_core::{KvPair, Result, Revision, key_text};

use super::decision::{needs_comparison, protected_keys};
use super::leased::Policy;
use super::preview::Difference;
use super::{MirrorAction, MirrorPreview};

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

    /// Fails if the comparison would delete or overwrite a key that another writer owns.
    pub(super) fn refuse(&self) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        Err(protected_keys(self.describe("keys that others wrote to the target")))
    }
}

/// What the target is known to hold, and what is expected of it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Expectation {
    /// Whether the target must end up without any key that the source lacks. Otherwise, other writers' keys may stay.
    pub(super) is_exact: bool,
    /// The revision of the source up to which every change has been copied.
    pub(super) copied: Option<Revision>,
    /// Whether every key that the source had at that revision was copied, whether or not it had a lease.
    pub(super) has_every_key: bool,
    pub(super) missing_copy: MissingCopy,
}

/// What it means if the target lacks a key whose revision in the source is older than the position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MissingCopy {
    /// Another writer has deleted the copy.
    #[default]
    Deleted,
    /// The source was restored, because the target's history shows no such deletion.
    Restored,
    /// Either of the two. The mirror then deletes no copy until the user has checked.
    Unclear,
}

#[derive(Debug, Default)]
pub(super) struct Assessment {
    /// The damage to all keys, and to those of other writers.
    pub(super) all: Damage,
    pub(super) foreign: Damage,
    /// The revisions of the keys that others wrote and that differ from the source.
    pub(super) foreign_revisions: BTreeSet<Revision>,
    /// Whether the target lacks a key of the source, or has another value for it.
    pub(super) is_incomplete: bool,
    /// A proof that the source has lost data.
    pub(super) loss: Option<String>,
    /// A key whose copy is missing for an [unclear](MissingCopy::Unclear) reason.
    pub(super) unexplained: Option<String>,
}

impl Assessment {
    pub(super) async fn of(mut preview: MirrorPreview<'_>, expected: Expectation) -> Result<Self> {
        // Leave the warning about skipped keys to the comparison that follows.
        preview.names.silence();
        let mut assessment = Self::default();
        while let Some(difference) = preview.next_difference().await? {
            assessment.look_for_loss(&difference, expected);
            let Difference { change, source, target } = difference;
            let is_written_anyway = |pair: &KvPair| pair.is_leased() && preview.leased.policy == Policy::Expire;
            assessment.is_incomplete |= source.is_some_and(|source| !is_written_anyway(&source));
            let Some(target) = target else { continue };
            if change.foreign {
                assessment.foreign_revisions.insert(target.modified_index);
                if change.action == MirrorAction::Delete && !expected.is_exact {
                    continue;
                }
                assessment.foreign.add(&change.key, change.action);
            }
            assessment.all.add(&change.key, change.action);
        }
        assessment.foreign_revisions.append(&mut preview.spared);
        Ok(assessment)
    }

    /// Notes if the source has a write that the mirror would already have copied, but that the target lacks.
    fn look_for_loss(&mut self, difference: &Difference, expected: Expectation) {
        let since = |source: &KvPair| match difference.target {
            None if expected.has_every_key => source.created_index,
            _ => source.modified_index,
        };
        let was_due = |source: &&KvPair| Some(since(source)) <= expected.copied && !source.is_leased();
        let Some(source) = difference.source.as_ref().filter(was_due) else { return };
        let name = key_text::escape(&source.key);
        let proof = match (&difference.target, expected.missing_copy) {
            (Some(_), _) if !difference.change.foreign => format!("its `{name}` is not the one that was copied"),
            (None, MissingCopy::Restored) => format!("its old key `{name}` was never copied"),
            (None, MissingCopy::Unclear) => {
                self.unexplained.get_or_insert_with(|| name.into_owned());
                return;
            }
            (Some(_), _) | (None, MissingCopy::Deleted) => return,
        };
        self.loss.get_or_insert_with(|| format!("the source was restored or replaced: {proof}"));
    }

    /// Fails if copies would be deleted although the source may have been restored.
    pub(super) fn refuse_unexplained_deletions(&self) -> Result<()> {
        let Some(name) = self.unexplained.as_ref().filter(|_| self.all.deleted > 0) else { return Ok(()) };
        let message = format!(
            "the target lacks the source's old key `{name}`, so either its copy was deleted or the source was restored, and \
             {}. The target may be the only copy",
            self.all.describe("keys")
        );
        Err(needs_comparison(message))
    }
}
