//! Maps source keys to their names in a target that has `trim_slashes`.
//!
//! Trimming changes the sort order, so merging the two sorted lists does not pair each key with its copy. It can also
//! give two keys the same name. The mirror therefore reads all source key names first, and keeps them in memory.

use std::collections::HashMap;

use kvdb_core::for_recipes::Slashes;
use kvdb_core::key_text::{escape, order};
use kvdb_core::{Error, KvPair, KvdbExt as _, Result};

use super::batch::{Batch, Room};
use super::route::Route;
use crate::sorted::{Side, Sorted};

/// The name mapping. If the target does not trim, the mapping is empty and leaves all keys unchanged.
#[derive(Default)]
pub(super) struct Names {
    trims: bool,
    /// The trimmed name of the mirrored directory. The directory's folder key, such as `config/`, is copied to this
    /// name, which lies outside the directory.
    folder: String,
    /// Maps each name in the target to its source key.
    sources: HashMap<String, String>,
    /// The existing copies of the keys that trimming renames, indexed by source key.
    copies: HashMap<String, KvPair>,
    has_warned: bool,
}

impl Names {
    /// Reads the names from `source`, which lists the source's keys.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a key cannot have its own name in the target.
    pub(super) async fn read(route: &Route, source: Sorted<'_>, skips_leased: bool) -> Result<Self> {
        if !route.target_trims() {
            return Ok(Self::default());
        }
        let mut names = Self { trims: true, folder: trimmed(&route.prefix), ..Self::default() };
        let mut source = source.keys_only(!skips_leased);
        while let Some(pair) = source.pop().await? {
            if !(skips_leased && pair.is_leased()) {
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
        let mut target = route.list_target();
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

    /// Returns the source key that trimming renames to `name`.
    fn renamed_to(&self, name: &str) -> Option<&String> {
        self.sources.get(name).filter(|key| *key != name)
    }

    /// Returns the name of the folder key's copy, if the source has a folder key.
    pub(super) fn folder(&self) -> Option<&String> {
        self.sources.contains_key(&self.folder).then_some(&self.folder)
    }

    /// Suppresses the warning about skipped keys.
    pub(super) fn silence(&mut self) {
        self.has_warned = true;
    }

    /// Adjusts one step of the merge so that a renamed source key is paired with its copy. Returns `None` for a target
    /// key that is such a copy, or that the target's handle cannot address.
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

    /// Returns whether a target key must be skipped, because trimming would redirect a write to another key.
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

    /// Rewrites source changes to use the target's names. Returns `None` if a new key could overwrite another key's
    /// copy or a key outside the directory. Only a comparison can determine whether it would.
    pub(super) fn translate(&mut self, changes: Batch, room: &Room) -> Option<Batch> {
        if !self.trims {
            return Some(changes);
        }
        // Apply deletions first, so that a move from `/a` to `a` frees the trimmed name before reusing it.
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
