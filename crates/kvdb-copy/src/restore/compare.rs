//! Compares a dump with the store, and decides what happens to each key.

use std::collections::{BTreeSet, HashSet};
use std::time::SystemTime;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::backend::details;
use kvdb_core::for_recipes::{
    CONCURRENT_READS, Change, Expected, SEMAPHORE_FLAGS, Value, is_job_claim, is_lock_key, with,
};
use kvdb_core::key_text::{escape, order};
use kvdb_core::{
    Bytes, CallOptions, Error, Handle, KvPair, Kvdb as _, LeaseId, LeasedKeys, Lifetime, ListOptions, Result, Revision,
    Target, read_expiries,
};

use super::Restore;
use super::scope::{Scope, below, find};
use crate::MirrorAction;
use crate::sorted::Sorted;

/// How many keys are read between two reports of the progress.
const KEYS_PER_REPORT: u64 = 1_000;

/// A key that the restore writes or deletes.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) change: Change,
    /// The pair that the change replaces.
    pub(super) found: Option<Box<KvPair>>,
}

/// Each selected key that differs from the dump is in one of these lists.
#[derive(Debug, Default)]
pub(super) struct Differences<'a> {
    /// The puts and then the deletions, each in key order.
    pub(super) changes: Vec<Difference>,
    /// The keys that have a lease now, and that the user has chosen to leave alone.
    pub(super) spared: Vec<String>,
    /// The other keys that the user has chosen to leave alone, because they had a lease in the dump.
    pub(super) skipped: Vec<&'a str>,
    /// The keys that have a lease now, about which the user has made no choice.
    pub(super) contested: Vec<String>,
    /// The leased keys that the user wants replaced, but whose lifetime an undo could not bring back.
    pub(super) irreversible: Vec<String>,
    /// The dump's leased keys whose copies cannot expire, and the reason for the first.
    pub(super) unexpirable: Vec<&'a str>,
    pub(super) unexpirable_reason: &'static str,
    /// The claims of running workers.
    pub(super) claims: Vec<String>,
    /// On a store whose keys form a tree, the parents that the puts create.
    pub(super) new_parents: BTreeSet<String>,
    /// The revision at which the first keys were read.
    pub(super) revision: Revision,
}

/// What a restore must know about a store whose keys form a tree.
#[derive(Default)]
struct Tree {
    /// The keys that exist now.
    present: HashSet<String>,
    /// The keys that will have others below them, and so cannot be deleted.
    parents: HashSet<String>,
}

struct Comparison<'a, 's> {
    restore: &'a Restore,
    scope: &'s Scope<'a>,
    now: SystemTime,
    has_flags: bool,
    tree: Option<Tree>,
    /// The keys that list the holders of Consul's semaphores, if these have contenders.
    semaphores: HashSet<String>,
    differences: Differences<'a>,
}

impl Difference {
    pub(super) const fn action(&self) -> MirrorAction {
        match (&self.change.value, &self.found) {
            (None, _) => MirrorAction::Delete,
            (Some(_), None) => MirrorAction::Create,
            (Some(_), Some(_)) => MirrorAction::Overwrite,
        }
    }

    pub(super) fn replaces_leased_key(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.is_leased())
    }
}

impl<'a> Differences<'a> {
    /// Compares the store with the dump as it is at the time `now`, when some of its keys may have expired.
    pub(super) async fn read(restore: &'a Restore, scope: &Scope<'a>, now: SystemTime) -> Result<Self> {
        let info = restore.kv.info();
        let mut comparison = Comparison {
            restore,
            scope,
            now,
            has_flags: info.has_detail(details::KEY_FLAGS),
            tree: info.has_detail(details::KEYS_FORM_TREE).then(Tree::default),
            semaphores: HashSet::new(),
            differences: Self::default(),
        };
        for directory in &scope.directories {
            comparison.compare_directory(directory).await?;
        }
        for key in &scope.single_keys {
            comparison.compare_key(key).await?;
        }
        comparison.spare_semaphores();
        comparison.check_replaced_leases().await?;
        comparison.fit_into_tree();
        let mut differences = comparison.differences;
        differences.changes.sort_by(|one, other| {
            let is_deletion = |difference: &Difference| difference.change.value.is_none();
            is_deletion(one).cmp(&is_deletion(other)).then_with(|| order(&one.change.key, &other.change.key))
        });
        Ok(differences)
    }

    /// Returns the keys that the restore changes, or that have a lease now and may differ.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        let changed = self.changes.iter().map(|difference| &difference.change.key);
        let leased = [&self.spared, &self.contested, &self.irreversible, &self.claims].into_iter().flatten();
        changed.chain(leased).map(String::as_str)
    }
}

impl<'a> Comparison<'a, '_> {
    async fn compare_directory(&mut self, directory: &str) -> Result<()> {
        let restore = self.restore;
        let info = restore.kv.info();
        let mut dumped = below(&restore.dump.pairs, directory).iter().peekable();
        let mut stored = Sorted::new(&restore.kv, directory).for_restore();
        let mut unreported = 0;
        while let Some(found) = stored.pop().await? {
            if info.stored_name(&found.key) != found.key {
                let message =
                    "the store has a key that cannot be named with `trim_slashes=true`; open it without that option";
                return Err(Error::invalid(message).with_key(found.key));
            }
            while let Some(pair) = dumped.next_if(|pair| order(&pair.key, &found.key).is_lt()) {
                self.add(&pair.key, Some(pair), None);
            }
            let pair = dumped.next_if(|pair| pair.key == found.key);
            self.add(&found.key, pair, Some(&found));
            unreported += 1;
            if unreported == KEYS_PER_REPORT {
                (restore.on_progress)(std::mem::take(&mut unreported));
            }
        }
        (restore.on_progress)(unreported);
        for pair in dumped {
            self.add(&pair.key, Some(pair), None);
        }
        self.note_revision(stored.revision());
        Ok(())
    }

    async fn compare_key(&mut self, key: &str) -> Result<()> {
        let kv = &self.restore.kv;
        let options = with!(ListOptions::default(), for_backup = true);
        let listing = kv.list_opts(Target::Key(key), options).await?.collect().await?;
        let found = listing.pairs.first();
        self.add(key, find(&self.restore.dump.pairs, key), found);
        self.note_revision(listing.revision);
        if let Some(semaphore) = key.strip_suffix("/.lock").filter(|_| self.has_flags) {
            let mut contenders = Sorted::new(kv, semaphore).for_restore();
            while let Some(pair) = contenders.pop().await? {
                self.semaphores.extend(semaphore_of(&pair));
            }
        }
        let children = format!("{key}/");
        if let Some(tree) = self.tree.as_mut().filter(|_| found.is_some() && !self.scope.is_in_directories(&children)) {
            let mut children = Sorted::new(kv, &children).for_restore();
            while let Some(child) = children.pop().await? {
                if !self.scope.single_keys.contains(&child.key) {
                    tree.keep(&child.key);
                }
            }
        }
        Ok(())
    }

    fn note_revision(&mut self, revision: Revision) {
        if self.differences.revision == Revision::ZERO {
            self.differences.revision = revision;
        }
    }

    /// Plans one key, given its pairs in the dump and in the store.
    fn add(&mut self, key: &str, dumped: Option<&'a KvPair>, found: Option<&KvPair>) {
        self.semaphores.extend(found.and_then(semaphore_of));
        let change = self.decide(key, dumped, found);
        if let Some(tree) = &mut self.tree {
            tree.present.extend(found.map(|found| found.key.clone()));
            if change.as_ref().map_or(found.is_some(), |change| change.value.is_some()) {
                tree.keep(key);
            }
        }
        if let Some(change) = change {
            self.differences.changes.push(Difference { change, found: found.cloned().map(Box::new) });
        }
    }

    /// Returns the change that a key needs. If the key differs but must stay, adds it to the list of its reason instead.
    fn decide(&mut self, key: &str, dumped: Option<&'a KvPair>, found: Option<&KvPair>) -> Option<Change> {
        let Restore { kv, leased, live, overwrites_leased, dump, .. } = self.restore;
        let lists = &mut self.differences;
        let leased_now = found.filter(|found| found.is_leased());
        let leased_then = dumped.filter(|pair| pair.is_leased());
        if leased_now.is_some() && is_job_claim(key) {
            lists.claims.push(format!("a worker holds `{}`", escape(key)));
            return None;
        }
        let is_omitted = !dump.has_unlisted_keys() && found.is_some_and(|found| found.is_unlisted);
        if !self.scope.describes(key) || (dumped.is_none() && (is_omitted || !self.scope.is_complete)) {
            return None;
        }
        if leased_now.is_some() && (*live || *leased == LeasedKeys::Skip) {
            lists.spared.push(key.to_owned());
            return None;
        }
        if let Some(pair) = leased_then.filter(|_| *leased == LeasedKeys::Skip) {
            lists.skipped.push(&pair.key);
            return None;
        }
        if let Some((now, then)) = leased_now.zip(leased_then).filter(|_| *leased == LeasedKeys::Expire)
            && now.value == then.value
            && then.expires_at.is_none_or(|end| end > self.now)
        {
            return None;
        }
        // A lock means nothing without its holder, so the dump's locks count as absent.
        let dumped = dumped.filter(|pair| !is_lock_key(pair));
        let lifetime = dumped.map_or(Lifetime::LeftOut, |pair| leased.lifetime(pair, kv, self.now));
        let value = dumped.and_then(|pair| Value::copy_of(pair, lifetime));
        match (leased_now, dumped, lifetime) {
            (_, _, Lifetime::LeftOut) if !self.scope.is_complete => return None,
            (Some(_), ..) if !overwrites_leased => lists.contested.push(key.to_owned()),
            (Some(found), ..) if is_lock_key(found) => lists.spared.push(key.to_owned()),
            (_, Some(pair), Lifetime::Impossible(reason)) => {
                lists.unexpirable.push(&pair.key);
                lists.unexpirable_reason = reason;
            }
            _ => return self.change(key, value, found, lifetime),
        }
        None
    }

    /// Returns the change that gives a key this value, unless it has it already.
    fn change(
        &self,
        key: &str,
        mut value: Option<Value>,
        found: Option<&KvPair>,
        lifetime: Lifetime,
    ) -> Option<Change> {
        let Some(found) = found else { return Some(Change::new(key.to_owned(), Some(value?), Expected::Absent)) };
        if let Some(value) = &mut value {
            let has_same_flags = !self.has_flags || value.flags.is_none() || value.flags == found.flags;
            if value.bytes == found.value && has_same_flags && lifetime == Lifetime::Permanent && !found.is_leased() {
                return None;
            }
            // A dump from another store, or from an earlier release, doesn't tell which flags the key had.
            value.flags = value.flags.or(found.flags.filter(|flags| *flags != 0));
        }
        let is_empty_znode = self.tree.is_some() && found.value.is_empty() && !found.is_leased();
        let expected = if is_empty_znode { Expected::Empty } else { Expected::WrittenAt(found.modified_index) };
        Some(Change { replaced_bytes: key.len() + found.value.len(), ..Change::new(key.to_owned(), value, expected) })
    }

    /// Reads when the leased keys that are to be replaced expire, and withdraws the changes that must not be made.
    async fn check_replaced_leases(&mut self) -> Result<()> {
        let kv = &self.restore.kv;
        let Differences { changes, spared, irreversible, .. } = &mut self.differences;
        let replacing: Vec<_> = changes.extract_if(.., |difference| difference.replaces_leased_key()).collect();
        let mut pairs: Vec<KvPair> =
            replacing.iter().filter_map(|difference| difference.found.as_deref()).cloned().collect();
        read_expiries(kv, &mut pairs).await?;
        let leases: BTreeSet<&LeaseId> =
            pairs.iter().filter(|_| self.has_flags).filter_map(|pair| pair.lease.as_ref()).collect();
        let reads: Vec<_> = leases.into_iter().map(|lease| foreign_lease(kv, lease.clone())).collect();
        let foreign: HashSet<Option<LeaseId>> =
            stream::iter(reads).buffer_unordered(CONCURRENT_READS).try_collect().await?;
        for (difference, found) in replacing.into_iter().zip(pairs) {
            if found.lease.is_some() && foreign.contains(&found.lease) {
                spared.push(found.key);
            } else if let Lifetime::Impossible(_) = LeasedKeys::Expire.lifetime(&found, kv, SystemTime::now()) {
                irreversible.push(found.key);
            } else {
                changes.push(Difference { found: Some(Box::new(found)), ..difference });
            }
        }
        Ok(())
    }

    /// Treats the permanent key of each semaphore that has contenders like their leased keys.
    fn spare_semaphores(&mut self) {
        let Restore { leased, live, overwrites_leased, .. } = self.restore;
        let Differences { changes, spared, contested, .. } = &mut self.differences;
        let list = if *live || *overwrites_leased || *leased == LeasedKeys::Skip { spared } else { contested };
        let in_use = changes.extract_if(.., |difference| self.semaphores.contains(&difference.change.key));
        list.extend(in_use.map(|difference| difference.change.key));
    }

    /// Empties the keys that have to stay as parents, instead of deleting them.
    fn fit_into_tree(&mut self) {
        let Some(tree) = &self.tree else { return };
        let Differences { changes, new_parents, .. } = &mut self.differences;
        changes.retain_mut(|Difference { change, .. }| {
            if change.value.is_some() || !tree.parents.contains(&change.key) {
                return true;
            }
            change.value = Some(Value::permanent(Bytes::new()));
            change.expected != Expected::Empty
        });
        let is_new = |parent: &&String| self.scope.is_in_directories(parent) && !tree.present.contains(*parent);
        new_parents.extend(tree.parents.iter().filter(is_new).cloned());
    }
}

/// If the pair is a contender for one of Consul's semaphores, returns the key that lists that semaphore's holders.
fn semaphore_of(pair: &KvPair) -> Option<String> {
    let is_contender = pair.flags == Some(SEMAPHORE_FLAGS) && pair.is_leased();
    is_contender.then(|| pair.key.rsplit_once('/').map_or(".lock".to_owned(), |(name, _)| format!("{name}/.lock")))
}

/// Returns the lease if another program locks its keys with it.
async fn foreign_lease(kv: &Handle, lease: LeaseId) -> Result<Option<LeaseId>> {
    match kv.lease_info(&lease, with!(CallOptions::default(), asks_for_expiry = true)).await {
        Err(error) if error.is_transient() => Err(error),
        info => Ok(info.is_ok_and(|info| info.is_foreign_lock).then_some(lease)),
    }
}

impl Tree {
    /// Notes that a key will exist after the restore.
    fn keep(&mut self, mut key: &str) {
        while let Some((parent, _)) = key.rsplit_once('/').filter(|(parent, _)| !self.parents.contains(*parent)) {
            self.parents.insert(parent.to_owned());
            key = parent;
        }
    }
}
