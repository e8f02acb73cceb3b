//! What a restore is going to change, and the reasons for which it may refuse to.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::SystemTime;

use kvdb_core::for_recipes::{End, directory, with};
use kvdb_core::key_text::{escape, order, short};
use kvdb_core::{Dump, DumpWriter, Error, ErrorKind, KvPair, Kvdb as _, LeasedKeys, Refusal, Result};
use kvdb_recipes::LockInspector;

use super::compare::{Difference, Differences};
use super::scope::{Scope, find};
use super::{Restore, Restored, selection, write};
use crate::MirrorAction;

/// How many holders or keys an error names.
const NAMED: usize = 20;

/// What a restore is going to change, and the state that it replaces. Returned by [`Restore::preview`].
#[derive(derive_more::Debug)]
#[debug("RestorePlan {{ changes: {}, .. }}", differences.changes.len())]
pub struct RestorePlan<'a> {
    restore: &'a Restore,
    scope: Scope<'a>,
    /// When the plan was made. The verification uses this time too, so that no key differs only because time has passed.
    time: SystemTime,
    differences: Differences<'a>,
    /// The processes that are using the domain.
    users: Vec<String>,
    /// The part of an interrupted run's safety copy that this plan doesn't change again.
    earlier: Dump,
}

impl<'a> RestorePlan<'a> {
    pub(super) async fn read(restore: &'a Restore) -> Result<Self> {
        if restore.overwrites_leased && (restore.live || restore.leased == LeasedKeys::Skip) {
            let message =
                "`overwrite_leased()` replaces the keys that `live()` and `LeasedKeys::Skip` spare; choose one";
            return Err(Error::invalid(message));
        }
        let scope = Scope::of(restore)?;
        let time = SystemTime::now();
        let differences = Differences::read(restore, &scope, time).await?;
        selection::check(restore, &differences).await?;
        let users = if restore.live {
            Vec::new()
        } else {
            [lock_holders(restore, &scope).await?, differences.claims.clone()].concat()
        };
        Ok(Self { restore, scope, time, differences, users, earlier: Dump::default() })
    }

    /// Returns each key that the restore would create, overwrite or delete.
    pub fn changes(&self) -> impl ExactSizeIterator<Item = (MirrorAction, &str)> {
        self.differences.changes.iter().map(|difference| (difference.action(), difference.change.key.as_str()))
    }

    /// Returns the keys that stay as they are because they have a lease now. With [`Restore::overwrite_leased`], these are
    /// other programs' locks.
    #[must_use]
    pub fn spared(&self) -> &[String] {
        &self.differences.spared
    }

    /// Returns the other keys that [`LeasedKeys::Skip`] leaves alone, because they had a lease in the dump.
    #[must_use]
    pub fn left_out(&self) -> &[&'a str] {
        &self.differences.skipped
    }

    /// Returns whether the restore deletes the keys that the dump lacks. See [`Restore::directory`].
    #[must_use]
    pub const fn deletes_other_keys(&self) -> bool {
        self.scope.is_complete
    }

    /// Returns whether this key is selected, so that the restore decides whether it exists and which value it has.
    #[must_use]
    pub fn covers(&self, key: &str) -> bool {
        let is_known = self.scope.is_complete || find(&self.restore.dump.pairs, key).is_some();
        is_known && self.scope.contains(key) && self.scope.describes(key)
    }

    /// Checks that no process is using the domain, unless the restore is [live](Restore::live).
    ///
    /// # Errors
    /// Returns `NotEmpty`, and names them, if the domain had lock holders or workers when the plan was made.
    pub fn check_idle(&self) -> Result<()> {
        if self.users.is_empty() {
            return Ok(());
        }
        let error =
            Error::new(ErrorKind::NotEmpty, format!("the domain is in use: {}", some_of(&self.users, String::clone)));
        if self.restore.overwrites_leased {
            return Err(error.with_advice("stop these processes before you overwrite leased keys"));
        }
        Err(error.refused(Refusal::InUse, "stop these processes, or allow this with `live()`"))
    }

    /// Makes the checks with which [`RestorePlan::run`] begins. See also [`Error::refusal`].
    ///
    /// # Errors
    /// - `NotEmpty`: The domain is [in use](RestorePlan::check_idle), or a key that has a lease now differs from the dump. With
    ///   [`Restore::overwrite_leased`], such a key is refused only if an undo could not give it its lifetime back.
    /// - `InvalidArgument`: The copy of one of the dump's leased keys cannot expire. See [`Restore::leased`].
    pub fn check(&self) -> Result<()> {
        self.check_idle()?;
        let Differences { contested, irreversible, unexpirable, unexpirable_reason, .. } = &self.differences;
        if !contested.is_empty() {
            let reason = format!(
                "these keys differ from the snapshot, but have a lease or a TTL now, so a running process may own them: {}",
                some_keys(contested)
            );
            let advice = "leave them alone with `leased(LeasedKeys::Skip)`, or replace them with `overwrite_leased()`";
            return Err(Error::new(ErrorKind::NotEmpty, reason).refused(Refusal::LeasedKeys(contested.clone()), advice));
        }
        if !irreversible.is_empty() {
            let reason = format!("an undo could not give these keys their leases back: {}", some_keys(irreversible));
            let advice = "stop their owners, or leave them alone with `leased(LeasedKeys::Skip)`";
            let refusal = Refusal::IrreversibleLeases(irreversible.clone());
            return Err(Error::new(ErrorKind::NotEmpty, reason).refused(refusal, advice));
        }
        if !unexpirable.is_empty() {
            let keys = some_keys(unexpirable);
            let reason =
                format!("a key with a lease or a TTL cannot be restored as such if {unexpirable_reason}: {keys}");
            let advice = "choose `LeasedKeys::Skip` or `LeasedKeys::MakePermanent` with `leased()`";
            return Err(Error::invalid(reason).refused(Refusal::CannotExpire, advice));
        }
        Ok(())
    }

    /// Tells the plan that it continues an interrupted run, which has [saved](RestorePlan::save) `safety_copy`. This plan's safety
    /// copy then undoes both runs.
    pub fn continue_after(&mut self, mut safety_copy: Dump) {
        // The store has the latest state of the keys that still differ.
        let changed: BTreeSet<&str> = self.changes().map(|(_, key)| key).collect();
        safety_copy.keys.get_or_insert_default().retain(|key| !changed.contains(key.as_str()));
        safety_copy.pairs.retain(|pair| !changed.contains(pair.key.as_str()));
        self.earlier = safety_copy;
    }

    /// Writes a *safety copy*: a dump of the present state of each key that the restore changes, with its expiry. Restoring that dump
    /// undoes this restore, and changes no other key. Use a buffered writer.
    ///
    /// # Errors
    /// Returns an error if the writer fails.
    pub fn save(&self, to: impl Write) -> io::Result<()> {
        let Differences { changes, new_parents, revision, .. } = &self.differences;
        let changed = changes.iter().map(|difference| &difference.change.key);
        let mut keys: Vec<String> =
            changed.chain(new_parents).chain(self.earlier.keys.iter().flatten()).cloned().collect();
        keys.sort_by(|one, other| order(one, other));
        keys.dedup();
        let header = with!(
            Dump::default(),
            revision = *revision,
            domain = Some(self.restore.kv.info().domain),
            directories = Some(self.scope.directories.clone()),
            keys = Some(keys)
        );
        let mut dump = DumpWriter::begin(to, &header)?;
        for pair in changes.iter().filter_map(saved_pair).chain(self.earlier.pairs.iter().cloned()) {
            dump.write(pair)?;
        }
        dump.finish()?.flush()
    }

    /// Returns whether the restore writes keys with a TTL, so that restoring its safety copy needs
    /// [`Restore::overwrite_leased`].
    #[must_use]
    pub fn undo_overwrites_leased(&self) -> bool {
        let Restore { kv, dump, .. } = self.restore;
        let now = SystemTime::now();
        let mut values = self.differences.changes.iter().filter_map(|difference| difference.change.value.as_ref());
        let mut written_earlier = self.earlier.keys.iter().flatten().filter_map(|key| find(&dump.pairs, key));
        values.any(|value| matches!(value.end, End::At(_)))
            || written_earlier.any(|pair| LeasedKeys::Expire.lifetime(pair, kv, now).ttl().is_some())
    }

    /// Writes the changes, and then verifies that the store equals the dump. A [live](Restore::live) restore verifies only
    /// its own writes.
    ///
    /// # Errors
    /// Returns the errors of [`RestorePlan::check`] before it writes anything. Returns `Modified` if the store has lost one of
    /// the writes, or if another process has changed a key since the plan was made and the restore is not live. After that error
    /// or one of the [common errors](kvdb_core::Kvdb#errors), some changes may have been written, and a new plan has the rest.
    ///
    /// # Cancel safety
    /// If you drop the future, some changes may have been written.
    pub async fn run(self) -> Result<Restored> {
        self.check()?;
        write::apply(self.restore, &self.scope, self.time, self.differences.changes).await
    }
}

/// Returns the pair that a change replaces. A pair without flags would keep those that the change sets, so it gets zero.
fn saved_pair(difference: &Difference) -> Option<KvPair> {
    let mut pair = KvPair::clone(difference.found.as_ref()?);
    if difference.change.value.as_ref().is_some_and(|value| value.flags > Some(0)) {
        pair.flags.get_or_insert(0);
    }
    Some(pair)
}

/// Describes the holders of the locks in the domain, and in the domains inside it that have keys of the scope.
async fn lock_holders(restore: &Restore, scope: &Scope<'_>) -> Result<Vec<String>> {
    let inspector = LockInspector::new(&restore.kv);
    let (locks, domains) = tokio::try_join!(inspector.list(), inspector.other_domains())?;
    let holders = locks.iter().flat_map(|lock| {
        let what = if lock.kind() == "worker" { "waits for jobs at" } else { "holds" };
        lock.holders.iter().map(move |holder| format!("`{}` {what} `{}`", escape(&holder.id), escape(&lock.name)))
    });
    let ours = directory(&restore.kv.info().domain).into_owned();
    let is_affected =
        |domain: &&String| directory(domain).strip_prefix(&ours).is_none_or(|inner| scope.overlaps(inner));
    Ok(holders
        .chain(domains.iter().filter(is_affected).map(|domain| format!("the domain `{}` has locks", escape(domain))))
        .collect())
}

/// Names the first few keys, and counts the others.
pub(super) fn some_keys(keys: &[impl AsRef<str>]) -> String {
    some_of(keys, |key| format!("`{}`", escape(&short(key.as_ref()))))
}

fn some_of<T>(items: &[T], describe: impl Fn(&T) -> String) -> String {
    let (first, others) = items.split_at(items.len().min(NAMED));
    let more = if others.is_empty() { String::new() } else { format!(", and {} more", others.len()) };
    Vec::from_iter(first.iter().map(describe)).join(", ") + &more
}
