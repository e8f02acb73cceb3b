//! Decides which keys a restore may touch, and checks the dump against the store's limits.
//!
//! The CLI replaces the method names in these error messages with its own flags.

use super::Restore;
use crate::backend::details;
use crate::engine::for_recipes::check_put;
use crate::key_text::{escape, order};
use crate::recipes::sorted::stored_directory;
use crate::{Error, Handle, KvPair, Kvdb as _, Result};

/// The keys that a restore makes equal to the dump.
#[derive(Debug)]
pub(super) struct Scope {
    /// Sorted directories that don't overlap.
    pub(super) directories: Vec<String>,
    /// Whether the dump is known to have all keys of these directories. If not, the restore deletes nothing.
    pub(super) is_complete: bool,
}

/// Gives the pairs their names in the store, and sorts them as the store does.
pub(super) fn sort(kv: &Handle, pairs: &mut [KvPair]) {
    let info = kv.info();
    for pair in pairs.iter_mut() {
        let name = info.stored_name(&pair.key);
        if *name != pair.key {
            pair.key = name.into_owned();
        }
    }
    pairs.sort_by(|one, other| order(&one.key, &other.key));
}

impl Scope {
    pub(super) fn of(restore: &Restore) -> Result<Self> {
        check_domain(restore)?;
        let stored =
            |names: &[String]| outermost(names.iter().map(|name| stored_directory(&restore.kv, name)).collect());
        let named = stored(&restore.directories);
        let is_known_complete = restore.dump.directories.is_some();
        if !is_known_complete && !named.is_empty() && restore.dump.pairs.is_empty() {
            return Err(Error::invalid("the snapshot has no keys, and is not known to be complete; use another"));
        }
        let scope = match restore.dump.directories.as_deref().map(stored) {
            None if named.is_empty() => Self { directories: vec![String::new()], is_complete: false },
            None => Self { directories: named, is_complete: true },
            Some(recorded) => {
                let is_recorded = |name: &str| recorded.iter().any(|directory| name.starts_with(directory));
                let list = Vec::from_iter(recorded.iter().map(|name| format!("`{}`", escape(name)))).join(", ");
                if let Some(name) = named.iter().find(|name| !is_recorded(name)) {
                    return Err(Error::invalid(format!("the snapshot has only the keys below {list}")).with_key(name));
                }
                if let Some(pair) = restore.dump.pairs.iter().find(|pair| !is_recorded(&pair.key)) {
                    let message = if is_recorded(&format!("{}/", pair.key)) {
                        "`trim_slashes=true` moves this key out of its directory; open the store without that option"
                            .to_owned()
                    } else {
                        format!("the snapshot has this key, although it was taken of {list}; use another")
                    };
                    return Err(Error::invalid(message).with_key(&pair.key));
                }
                let is_complete = is_known_complete || !named.is_empty();
                Self { directories: if named.is_empty() { recorded } else { named }, is_complete }
            }
        };
        scope.check_pairs(restore)?;
        Ok(scope)
    }

    fn check_pairs(&self, restore: &Restore) -> Result<()> {
        let domain = restore.kv.info().domain;
        let limits = restore.kv.limits();
        let mut previous = None;
        for pair in self.directories.iter().flat_map(|directory| below(&restore.dump.pairs, directory)) {
            check_put(&domain, &pair.key, &pair.value, &limits).map_err(|error| error.with_key(&pair.key))?;
            if previous.replace(&pair.key) == Some(&pair.key) {
                let message = "the snapshot has two keys with this name; if they differ in their slashes, open the store \
                               without `trim_slashes=true`";
                return Err(Error::invalid(message).with_key(&pair.key));
            }
        }
        Ok(())
    }
}

/// Returns those of the sorted pairs that lie in a directory.
pub(super) fn below<'a>(pairs: &'a [KvPair], directory: &str) -> &'a [KvPair] {
    let (_, rest) = pairs.split_at(pairs.partition_point(|pair| order(&pair.key, directory).is_lt()));
    rest.split_at(rest.partition_point(|pair| pair.key.starts_with(directory))).0
}

/// Sorts directories, and removes those that lie inside another one.
fn outermost(mut directories: Vec<String>) -> Vec<String> {
    directories.sort_by(|one, other| order(one, other));
    directories.dedup_by(|next, kept| next.starts_with(kept.as_str()));
    directories
}

fn check_domain(restore: &Restore) -> Result<()> {
    let info = restore.kv.info();
    let describe = |domain: &str| match domain {
        "" => "no domain".to_owned(),
        domain => format!("the domain `{}`", escape(domain)),
    };
    let expected = restore.from_domain.as_deref().unwrap_or(&info.domain);
    if let Some(recorded) = restore.dump.domain.as_deref().filter(|recorded| *recorded != expected) {
        return Err(Error::invalid(format!(
            "the snapshot was taken with {}, not with {}; check the file and the store, or accept it with `from_domain({})`",
            describe(recorded),
            describe(expected),
            escape(recorded)
        )));
    }
    let is_server = info.details.iter().any(|(name, _)| *name == details::ENDPOINTS);
    if is_server && info.domain.is_empty() && !restore.whole_store {
        return Err(Error::invalid(
            "the store was opened without a domain, so the restore can change the keys of every application on the server; \
             name the domain, or allow this with `whole_store()`",
        ));
    }
    Ok(())
}
