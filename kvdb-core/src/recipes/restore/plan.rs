//! Compares a dump with the store.

use std::fmt;
use std::io::{self, Write};
use std::time::SystemTime;

use super::scope::{Scope, below};
use super::{Restore, Restored, write};
use crate::key_text::{escape, order};
use crate::recipes::sorted::Sorted;
use crate::recipes::{Dump, DumpWriter, Lifetime, LockInspector, MirrorAction, Queue};
use crate::{Error, ErrorKind, KvPair, Kvdb as _, Result, Revision};

/// How many holders or keys an error names.
const NAMED: usize = 5;

/// How many keys are read between two reports of the progress.
const KEYS_PER_REPORT: u64 = 1_000;

/// What a restore is going to change, and the state that it replaces. Returned by [`Restore::preview`].
pub struct RestorePlan<'a> {
    pub(super) restore: &'a Restore,
    scope: Scope,
    /// The store's permanent keys within the scope, and the revision at which the first of them was read.
    present: Vec<KvPair>,
    revision: Revision,
    /// The puts and then the deletions, each in key order.
    pub(super) changes: Vec<Change<'a>>,
    spared: Vec<String>,
    left_out: Vec<&'a str>,
    made_to_expire: Vec<&'a str>,
    users: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Change<'a> {
    pub(super) key: String,
    /// The dump's pair, or `None` for a deletion.
    pub(super) wanted: Option<&'a KvPair>,
    /// When the key was last written, or zero if it is absent.
    pub(super) found: Revision,
}

impl<'a> RestorePlan<'a> {
    pub(super) async fn read(restore: &'a Restore) -> Result<Self> {
        let mut plan = Self::compare(restore).await?;
        if !restore.live {
            let holders = lock_holders(restore).await?;
            plan.users.splice(..0, holders);
        }
        Ok(plan)
    }

    pub(super) async fn compare(restore: &'a Restore) -> Result<Self> {
        let mut plan = Self {
            restore,
            scope: Scope::of(restore)?,
            present: Vec::new(),
            revision: Revision::ZERO,
            changes: Vec::new(),
            spared: Vec::new(),
            left_out: Vec::new(),
            made_to_expire: Vec::new(),
            users: Vec::new(),
        };
        for directory in plan.scope.directories.clone() {
            plan.compare_directory(&directory).await?;
        }
        plan.changes.sort_by_key(|change| change.wanted.is_none());
        Ok(plan)
    }

    async fn compare_directory(&mut self, directory: &str) -> Result<()> {
        let restore = self.restore;
        let info = restore.kv.info();
        let now = SystemTime::now();
        let mut dumped = below(&restore.dump.pairs, directory).iter().peekable();
        let mut stored = Sorted::new(&restore.kv, directory, None, None)?;
        let mut unreported = 0;
        while let Some(found) = stored.pop().await? {
            if info.stored_name(&found.key) != found.key {
                let message =
                    "the store has a key that cannot be named with `trim_slashes=true`; open it without that option";
                return Err(Error::invalid(message).with_key(found.key));
            }
            while let Some(pair) = dumped.next_if(|pair| order(&pair.key, &found.key).is_lt()) {
                self.add(Some(pair), None, now);
            }
            self.add(dumped.next_if(|pair| pair.key == found.key), Some(found), now);
            unreported += 1;
            if unreported == KEYS_PER_REPORT {
                (restore.on_progress)(std::mem::take(&mut unreported));
            }
        }
        (restore.on_progress)(unreported);
        dumped.for_each(|pair| self.add(Some(pair), None, now));
        if self.revision == Revision::ZERO {
            self.revision = stored.revision();
        }
        Ok(())
    }

    /// Plans one key, given its pairs in the dump and in the store.
    fn add(&mut self, dumped: Option<&'a KvPair>, found: Option<KvPair>, now: SystemTime) {
        let Restore { kv, leased, .. } = self.restore;
        let lifetime = dumped.map(|pair| leased.lifetime(pair, kv, now));
        let wanted = dumped.filter(|_| matches!(lifetime, Some(Lifetime::Permanent | Lifetime::Ttl(_))));
        if let Some(found) = found.as_ref().filter(|found| found.is_leased()) {
            if Queue::is_claim(&found.key) {
                self.users.push(format!("a worker holds `{}`", escape(&found.key)));
            } else {
                self.spared.push(found.key.clone());
            }
            return;
        }
        match (dumped, lifetime) {
            (Some(pair), Some(Lifetime::Impossible(_))) => self.left_out.push(&pair.key),
            (Some(pair), Some(Lifetime::Ttl(_))) if found.is_some() => self.made_to_expire.push(&pair.key),
            _ => {}
        }
        let key = match (wanted, &found) {
            (Some(pair), Some(found)) if pair.value == found.value && lifetime == Some(Lifetime::Permanent) => None,
            (Some(pair), _) => Some(&pair.key),
            (None, found) => found.as_ref().filter(|_| self.scope.is_complete).map(|found| &found.key),
        };
        if let Some(key) = key {
            let found = found.as_ref().map_or(Revision::ZERO, |found| found.modified_index);
            self.changes.push(Change { key: key.clone(), wanted, found });
        }
        self.present.extend(found);
    }

    /// Returns each key that the restore would create, overwrite or delete.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (MirrorAction, &str)> {
        self.changes.iter().map(|change| (change.action(), change.key.as_str()))
    }

    /// Returns the keys that stay as they are because they have a lease now.
    #[must_use]
    pub fn spared(&self) -> &[String] {
        &self.spared
    }

    /// Returns the dump's leased keys that are not restored, because their expiry is unknown or the store cannot make them
    /// expire. To restore them as permanent keys, see [`Restore::leased`].
    #[must_use]
    pub fn left_out(&self) -> &[&'a str] {
        &self.left_out
    }

    /// Returns the permanent keys that the restore replaces with expiring ones. A restore of the [saved](RestorePlan::save)
    /// keys spares these too, unless you delete them first.
    #[must_use]
    pub fn made_to_expire(&self) -> &[&'a str] {
        &self.made_to_expire
    }

    /// Returns whether the restore deletes the keys that the dump lacks. See [`Restore::directory`].
    #[must_use]
    pub const fn deletes_other_keys(&self) -> bool {
        self.scope.is_complete
    }

    /// Checks that no process is using the domain, unless the restore is [live](Restore::live). [`RestorePlan::run`] makes
    /// this check too.
    ///
    /// # Errors
    /// Returns `NotEmpty`, and names them, if the domain had lock holders or workers when the plan was made.
    pub fn check_idle(&self) -> Result<()> {
        if self.users.is_empty() || self.restore.live {
            return Ok(());
        }
        let message = format!(
            "the domain is in use: {}; stop these processes, or allow this with `live()`",
            some_of(&self.users)
        );
        Err(Error::new(ErrorKind::NotEmpty, message))
    }

    /// Writes the permanent keys that the store had when the plan was made, as a dump. Restoring that dump undoes this
    /// restore. Use a buffered writer.
    ///
    /// # Errors
    /// Returns an error if the writer fails.
    pub fn save(&self, to: impl Write) -> io::Result<()> {
        let header = Dump {
            revision: self.revision,
            domain: Some(self.restore.kv.info().domain),
            directories: Some(self.scope.directories.clone()),
            ..Dump::default()
        };
        let mut dump = DumpWriter::begin(to, &header)?;
        self.present.iter().try_for_each(|pair| dump.write(pair.clone()))?;
        dump.finish()?.flush()
    }

    /// Writes the changes, and then verifies that the store equals the dump. A [live](Restore::live) restore verifies only
    /// its own writes.
    ///
    /// # Errors
    /// Returns the error of [`RestorePlan::check_idle`] before it writes anything. Returns `Modified` if another process
    /// has changed a key since the plan was made, unless the restore is live. After that error or one of the
    /// [common errors](crate::Kvdb#errors), some changes may have been written, and a new plan has the rest.
    ///
    /// # Cancel safety
    /// If you drop the future, some changes may have been written.
    pub async fn run(mut self) -> Result<Restored> {
        self.check_idle()?;
        self.present = Vec::new();
        write::apply(&self).await
    }
}

impl Change<'_> {
    pub(super) fn action(&self) -> MirrorAction {
        match self.wanted {
            None => MirrorAction::Delete,
            Some(_) if self.found == Revision::ZERO => MirrorAction::Create,
            Some(_) => MirrorAction::Overwrite,
        }
    }

    /// Returns the lifetime of the key that this change writes now, or `None` if it leaves the key absent.
    pub(super) fn lifetime(&self, restore: &Restore) -> Option<Lifetime> {
        let lifetime = restore.leased.lifetime(self.wanted?, &restore.kv, SystemTime::now());
        matches!(lifetime, Lifetime::Permanent | Lifetime::Ttl(_)).then_some(lifetime)
    }
}

/// Describes the holders of the locks in the domain, and in the domains inside it.
async fn lock_holders(restore: &Restore) -> Result<Vec<String>> {
    let inspector = LockInspector::new(&restore.kv);
    let (locks, domains) = tokio::try_join!(inspector.list(), inspector.other_domains())?;
    let holders = locks.iter().flat_map(|lock| {
        let what = if lock.kind() == "worker" { "waits for jobs at" } else { "holds" };
        lock.holders.iter().map(move |holder| format!("`{}` {what} `{}`", escape(&holder.id), escape(&lock.name)))
    });
    Ok(holders.chain(domains.iter().map(|domain| format!("the domain `{}` has locks", escape(domain)))).collect())
}

/// Joins the first few items, and counts the others.
pub(super) fn some_of(items: &[String]) -> String {
    let (first, others) = items.split_at(items.len().min(NAMED));
    let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
    first.join(", ") + &more
}

impl fmt::Debug for RestorePlan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestorePlan").field("changes", &self.changes.len()).finish_non_exhaustive()
    }
}
