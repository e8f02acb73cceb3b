//! The names that the keys of the source have in a target with `trim_slashes`.
//!
//! Trimming changes the order of names, so a merge of two sorted lists does not bring a key together with its copy. It can
//! also give two keys one name. The mirror therefore reads all names of the source first, and keeps them in memory.

use std::collections::HashMap;

use super::batch::{Batch, Room};
use super::leased::is_leased;
use super::route::Route;
use crate::key_text::{escape, order};
use crate::recipes::sorted::{Side, Sorted};
use crate::types::Slashes;
use crate::{Error, KvPair, Kvdb, KvdbExt as _, Result, Revision};

/// If the target does not trim, this is empty and passes everything through.
#[derive(Default)]
pub(super) struct Names {
    trims: bool,
    /// The trimmed name of the mirrored directory. The copy of its folder key, such as `config/`, gets this name, and so
    /// lies outside the directory.
    folder: String,
    /// The key of the source for each name in the target.
    sources: HashMap<String, String>,
    /// The target's pairs for the keys that trimming renames, by the key of the source.
    copies: HashMap<String, KvPair>,
    has_warned: bool,
}

impl Names {
    /// Reads the names from `source`, which is the source's handle or a snapshot of it.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a key cannot have its own name in the target.
    pub(super) async fn read(
        route: &Route,
        source: &dyn Kvdb,
        at: Option<Revision>,
        skips_leased: bool,
    ) -> Result<Self> {
        if !route.target_trims() {
            return Ok(Self::default());
        }
        let mut names = Self { trims: true, folder: trimmed(&route.prefix), ..Self::default() };
        let mut source = Sorted::new(source, &route.directory(), None, at)?.keys_only(!skips_leased);
        while let Some(pair) = source.pop().await? {
            if !(skips_leased && is_leased(&pair)) {
                names.add(&pair.key)?;
            }
        }
        Ok(names)
    }

    fn add(&mut self, key: &str) -> Result<()> {
        let name = trimmed(key);
        let problem = match self.sources.insert(name.clone(), key.to_owned()) {
            _ if name.is_empty() => format!("`{key}` would have an empty name"),
            Some(other) if other != key => {
                format!("`{}` and `{}` would both be `{}`", escape(&other), escape(key), escape(&name))
            }
            _ => return Ok(()),
        };
        let advice = "rename or delete this key in the source, or open the target without `trim_slashes=true`";
        Err(Error::invalid(format!("{problem} in the target; {advice}")).with_key(key))
    }

    /// Reads the copies of the renamed keys, for a comparison that starts after the key `after`.
    pub(super) async fn read_copies(&mut self, route: &Route, after: &str) -> Result<()> {
        if self.sources.iter().all(|(name, key)| name == key) {
            return Ok(());
        }
        let mut target = Sorted::new(&route.to, &route.directory(), None, None)?;
        while let Some(copy) = target.pop().await? {
            if let Some(key) = self.renamed_to(&copy.key).filter(|key| order(key, after).is_gt()) {
                self.copies.insert(key.clone(), copy);
            }
        }
        if let Some(key) = self.sources.get(&self.folder)
            && let Some(copy) = route.to.get(&self.folder).await?
        {
            self.copies.insert(key.clone(), copy);
        }
        Ok(())
    }

    /// Returns the key of the source that gets this name by trimming.
    fn renamed_to(&self, name: &str) -> Option<&String> {
        self.sources.get(name).filter(|key| *key != name)
    }

    /// Returns the name of the folder key's copy, if the source has a folder key.
    pub(super) fn folder(&self) -> Option<&String> {
        self.sources.contains_key(&self.folder).then_some(&self.folder)
    }

    /// Suppresses the warning of skipped keys.
    pub(super) fn silence(&mut self) {
        self.has_warned = true;
    }

    /// Corrects a step of the merge, so that a key of the source comes with its copy. Returns `None` for a key of the
    /// target that is such a copy, or that the target cannot name.
    pub(super) fn pair_up(&mut self, side: Side) -> Option<Side> {
        let ours = match side {
            side if !self.trims => return Some(side),
            Side::Right(theirs) if self.skips(&theirs.key) || self.renamed_to(&theirs.key).is_some() => return None,
            Side::Both(ours, theirs) if self.skips(&theirs.key) => ours,
            Side::Left(ours) => ours,
            side @ (Side::Right(_) | Side::Both(..)) => return Some(side),
        };
        Some(match self.copies.remove(&ours.key) {
            Some(copy) => Side::Both(ours, copy),
            None => Side::Left(ours),
        })
    }

    /// Returns whether a key of the target must be left alone, because a write to it would change another key.
    fn skips(&mut self, key: &str) -> bool {
        let is_skipped = Slashes::Trim.name(key) != key;
        if is_skipped && !self.has_warned {
            self.has_warned = true;
            tracing::warn!(
                target: "kvdb::notice",
                "the mirror skips keys of the target that cannot be named with `trim_slashes=true`, such as `{}`; to delete \
                 them, open the target without that option",
                escape(key)
            );
        }
        is_skipped
    }

    /// Translates changes of the source to the names of the target. Returns `None` if a new key could overwrite the copy of
    /// another key, or a key outside the directory. Only a comparison can decide that.
    pub(super) fn translate(&mut self, changes: Batch, room: &Room) -> Option<Batch> {
        if !self.trims {
            return Some(changes);
        }
        // Deletions come first, because a move from `/a` to `a` frees the name that it takes.
        let (deletions, puts): (Vec<_>, Vec<_>) = changes.into_changes().partition(|(_, value)| value.is_none());
        let mut batch = Batch::default();
        for (key, _) in deletions {
            let name = trimmed(&key);
            if self.sources.get(&name).map_or(name != self.folder, |source| *source == key) {
                self.sources.remove(&name);
                batch.set(name, None, room);
            }
        }
        for (key, value) in puts {
            let name = trimmed(&key);
            if name == self.folder && self.folder().is_none() {
                return None;
            }
            self.add(&key).ok()?;
            batch.set(name, value, room);
        }
        Some(batch)
    }
}

fn trimmed(key: &str) -> String {
    Slashes::Trim.name(key).into_owned()
}
