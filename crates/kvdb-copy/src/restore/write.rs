//! Writes the changes of a plan, and verifies them.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use kvdb_core::backend::details;
use kvdb_core::for_recipes::{Change, End, Expected, Part, Writer, lifetime_until};
use kvdb_core::{Error, ErrorKind, Handle, KvPair, Kvdb as _, KvdbExt as _, Lifetime, Refusal, Result, Revision};

use super::Restore;
use super::compare::{Difference, Differences};
use super::plan::some_keys;
use super::scope::Scope;

/// How much earlier than its original a copy can expire, because its TTL is rounded down.
const TTL_ROUNDING: Duration = Duration::from_secs(2);

/// What a restore has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The number of keys that the store did not have.
    pub created: u64,
    /// The number of keys that had another value.
    pub overwritten: u64,
    /// The number of keys that the dump does not have.
    pub deleted: u64,
    /// The keys that a [live](Restore::live) restore has not written, because another process changed them first.
    pub changed_by_others: Vec<String>,
}

/// A transaction that the store has confirmed.
struct Commit {
    changes: Vec<Change>,
    revision: Revision,
}

pub(super) async fn apply(
    restore: &Restore,
    scope: &Scope<'_>,
    planned: SystemTime,
    differences: Vec<Difference>,
) -> Result<Restored> {
    if differences.is_empty() {
        return Ok(Restored::default());
    }
    let kv = &restore.kv;
    let epoch = Epoch::of(kv);
    let replacing = differences.iter().filter(|difference| difference.replaces_leased_key());
    let leased: HashSet<String> = replacing.map(|difference| difference.change.key.clone()).collect();
    let mut writer = Writer::new(kv, differences.into_iter().map(|difference| difference.change)).atomic_if_possible();
    let mut restored = Restored::default();
    let mut commits = Vec::new();
    while let Some(part) = writer.next().await? {
        match part {
            Part::Written { changes, revision } => {
                (restore.on_progress)(changes.len() as u64);
                restored.count(&changes);
                commits.extend(restore.live.then_some(Commit { changes, revision }));
            }
            Part::Conflict(changes) => {
                writer.retry(without_changed_keys(kv, changes, &leased, &mut restored.changed_by_others).await?);
                if !restore.live {
                    refuse_changes(&restored.changed_by_others)?;
                }
            }
        }
    }
    if restore.live {
        verify_own_writes(kv, &commits, &epoch).await?;
    } else {
        verify_scope(restore, scope, planned).await?;
    }
    Ok(restored)
}

impl Restored {
    fn count(&mut self, changes: &[Change]) {
        for change in changes {
            match (change.written(), change.expected) {
                (Some(_), Expected::Absent) => self.created += 1,
                (Some(_), _) => self.overwritten += 1,
                (None, Expected::Absent) => {}
                (None, _) => self.deleted += 1,
            }
        }
    }
}

/// Rereads the keys of a part whose conditions have failed. Returns the changes to send again, and adds the keys that others have
/// changed to `changed`. `leased` has the keys that had a lease when the plan was made.
async fn without_changed_keys(
    kv: &Handle,
    part: Vec<Change>,
    leased: &HashSet<String>,
    changed: &mut Vec<String>,
) -> Result<Vec<Change>> {
    let is_tree = kv.info().has_detail(details::KEYS_FORM_TREE);
    let pairs = kv.get_many(part.iter().map(|change| &change.key)).await?;
    let mut remaining = Vec::new();
    let mut is_explained = false;
    for (mut change, pair) in part.into_iter().zip(pairs) {
        if change.expected.is_met_by(pair.as_ref()) {
            remaining.push(change);
            continue;
        }
        is_explained = true;
        change.expected = match (change.expected, pair) {
            // The key has expired.
            (_, None) if leased.contains(&change.key) => Expected::Absent,
            // The key is only a parent, which no list shows.
            (Expected::Absent, Some(pair)) if is_tree && pair.value.is_empty() && !pair.is_leased() => Expected::Empty,
            _ => {
                changed.push(change.key);
                continue;
            }
        };
        remaining.push(change);
    }
    if !is_explained {
        return Err(Error::new(ErrorKind::Contention, "keys keep changing during the restore; run it again"));
    }
    Ok(remaining)
}

/// Fails if a key of the scope still differs from the dump.
async fn verify_scope(restore: &Restore, scope: &Scope<'_>, planned: SystemTime) -> Result<()> {
    let Differences { changes, contested, irreversible, .. } = Differences::read(restore, scope, planned).await?;
    let differing = changes
        .into_iter()
        .filter(|difference| difference.found.is_some() || !may_have_expired(&difference.change, &restore.kv));
    refuse_changes(&Vec::from_iter(
        differing.map(|difference| difference.change.key).chain(contested).chain(irreversible),
    ))
}

/// Returns whether a key has so little time left that its copy has expired, or was not written.
fn may_have_expired(change: &Change, kv: &Handle) -> bool {
    let Some(End::At(end)) = change.written().map(|value| &value.end) else { return false };
    lifetime_until(*end, kv, SystemTime::now() + TTL_ROUNDING) == Lifetime::LeftOut
}

/// Fails if the store has lost one of the commits, as it can in a failover. `epoch` is from before the first of them.
async fn verify_own_writes(kv: &Handle, commits: &[Commit], epoch: &Epoch) -> Result<()> {
    let mut lost = Vec::new();
    for Commit { changes, revision } in commits {
        let pairs = kv.get_many(changes.iter().map(|change| &change.key)).await?;
        let is_ours = |pair: &KvPair| pair.modified_index == *revision;
        // Any other state than ours is either a later write, or what a loss has left. Only the store knows which.
        let differs = |(change, pair): &(&Change, &Option<KvPair>)| match (change.written(), pair) {
            (Some(value), Some(pair)) => pair.value != value.bytes,
            (Some(_), None) => !may_have_expired(change, kv),
            (None, pair) => pair.is_some(),
        };
        let differing: Vec<_> = changes.iter().zip(&pairs).filter(differs).collect();
        let is_old = |(change, pair): &(&Change, &Option<KvPair>)| {
            pair.as_ref()
                .is_some_and(|pair| is_ours(pair) || change.expected == Expected::WrittenAt(pair.modified_index))
        };
        let may_be_lost = !differing.is_empty() && (Epoch::of(kv) != *epoch || kv.engine().has_lost(*revision).await?);
        if may_be_lost || differing.iter().any(is_old) {
            lost.extend(differing.into_iter().map(|(change, _)| &change.key));
        }
    }
    if lost.is_empty() {
        return Ok(());
    }
    let keys = some_keys(&lost);
    let message =
        format!("the restore is not complete, because the store may have lost its writes to {keys}; run it again");
    Err(Error::new(ErrorKind::Modified, message))
}

/// Changes whenever the store may have lost writes.
#[derive(PartialEq, Eq)]
struct Epoch {
    /// Only a handle with a recovery delay counts epochs.
    number: Option<u64>,
    name: Option<String>,
}

impl Epoch {
    fn of(kv: &Handle) -> Self {
        let name = kv.info().detail(details::EPOCH).map(str::to_owned);
        Self { number: kv.engine().recovery().map(|recovery| recovery.epoch), name }
    }
}

/// Fails if any keys were changed during the restore.
fn refuse_changes(keys: &[String]) -> Result<()> {
    if keys.is_empty() {
        return Ok(());
    }
    let reason = format!("the restore is not complete, because these keys changed while it ran: {}", some_keys(keys));
    let advice = "stop their writers and run it again, or keep such changes with `live()`";
    Err(Error::new(ErrorKind::Modified, reason).refused(Refusal::ChangedDuringRestore, advice))
}
