//! What a restore tells the user before and after it writes.

use std::collections::BTreeMap;

use kvdb::prelude::*;
use kvdb::recipes::{RestorePlan, Restored};
use serde_json::json;

use crate::dry_run::Change;
use crate::failure::Failure;
use crate::key;
use crate::output::{Output, count_keys, note};
use crate::store::{Context, parse};

/// How many directories a message lists. `--json` and `--dry-run` print all keys.
const LISTED: usize = 20;

/// The store and the domain that a restore writes to.
pub(super) struct Destination {
    store: String,
    domain: String,
}

/// The keys that a restore leaves alone at the user's wish.
pub(super) struct LeftAlone {
    leased_now: Vec<String>,
    leased_before: Vec<String>,
}

impl Destination {
    pub(super) fn of(context: &Context, kv: &Handle) -> Result<Self, Failure> {
        Ok(Self { store: parse(context.uri())?.with_absolute_paths().describe(), domain: kv.info().domain })
    }

    fn phrase(&self) -> String {
        match self.domain.as_str() {
            "" => format!("on {}", self.store),
            domain => format!("in the domain `{domain}` on {}", self.store),
        }
    }

    /// Describes the plan for a confirmation. It counts the changes by top-level directory, so that a nested domain shows.
    pub(super) fn describe(&self, plan: &RestorePlan<'_>) -> String {
        let mut directories: BTreeMap<&str, Vec<Change>> = BTreeMap::new();
        for (change, key) in plan.changes() {
            let top = key.find('/').and_then(|slash| key.get(..=slash)).unwrap_or_default();
            directories.entry(top).or_default().push(change);
        }
        let mut directories = Vec::from_iter(directories);
        // If there are too many to list, the user most needs to see those that lose keys.
        directories
            .sort_by_cached_key(|(_, changes)| std::cmp::Reverse(count(changes.iter().copied(), Change::Delete)));
        let each = key::first_of(&directories, LISTED, |(directory, changes)| {
            let kinds = [("create", Change::Create), ("overwrite", Change::Overwrite), ("delete", Change::Delete)];
            let counts = kinds.map(|(verb, kind)| (verb, count(changes.iter().copied(), kind)));
            let counts = counts.iter().filter(|(_, count)| *count > 0).map(|(verb, count)| format!("{verb} {count}"));
            let place =
                if directory.is_empty() { "the top level".to_owned() } else { format!("`{}`", key::short(directory)) };
            format!("{place} ({})", Vec::from_iter(counts).join(", "))
        });
        let total = |kind| count(plan.changes().map(|(change, _)| change), kind);
        format!(
            "create {}, overwrite {} and delete {} {}{}{each}",
            count_keys(total(Change::Create)),
            total(Change::Overwrite),
            total(Change::Delete),
            self.phrase(),
            if each.is_empty() { "" } else { ": " },
        )
    }

    pub(super) fn print_result(
        &self,
        restored: &Restored,
        left_alone: &LeftAlone,
        undo: Option<&str>,
        out: Output,
    ) -> Result<(), Failure> {
        let Restored { created, overwritten, deleted, changed_by_others, .. } = restored;
        note_keys("been changed by others during the restore, and kept those changes", changed_by_others);
        let shown = |keys: &[String]| Vec::from_iter(keys.iter().map(|key| key::shown(key).into_owned()));
        out.print(
            || {
                json!({
                    "store": self.store, "domain": self.domain,
                    "created": created, "overwritten": overwritten, "deleted": deleted, "undo": undo,
                    "leased": shown(&left_alone.leased_now), "left_out": shown(&left_alone.leased_before),
                    "changed_by_others": shown(changed_by_others),
                })
            },
            || {
                let undo = undo.map(|command| format!("\nto undo it, run: {command}")).unwrap_or_default();
                let created = count_keys(*created);
                format!(
                    "restored: created {created}, overwrote {overwritten}, deleted {deleted} {}{undo}",
                    self.phrase()
                )
            },
        )
    }
}

impl LeftAlone {
    pub(super) fn of(plan: &RestorePlan<'_>) -> Self {
        Self {
            leased_now: plan.spared().to_vec(),
            leased_before: plan.left_out().iter().map(|key| (*key).to_owned()).collect(),
        }
    }

    pub(super) fn note(&self) {
        note_keys("a lease or a TTL now, and will not be changed", &self.leased_now);
        note_keys("a lease or a TTL in the snapshot, and will not be restored", &self.leased_before);
    }
}

fn count(changes: impl Iterator<Item = Change>, kind: Change) -> u64 {
    changes.filter(|change| *change == kind).count() as u64
}

/// Lists keys that `have` something in common.
fn note_keys(have: &str, keys: &[String]) {
    if let Some(names) = key::examples(keys) {
        let verb = if keys.len() == 1 { "has" } else { "have" };
        note(&format!("{} {verb} {have}: {names}", count_keys(keys.len() as u64)));
    }
}
