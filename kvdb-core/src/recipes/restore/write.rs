//! Writes the changes of a plan, and verifies them.

use std::collections::VecDeque;
use std::time::Duration;

use super::Restore;
use super::plan::{Change, RestorePlan, some_of};
use crate::ext::expiry::commit_copies;
use crate::key_text::escape;
use crate::recipes::batch::{Batch, Room};
use crate::recipes::{LeasedKeys, Lifetime, MirrorAction};
use crate::{
    Bytes, DeleteOptions, Error, ErrorKind, KvPair, Kvdb as _, KvdbExt as _, Precondition, PutOptions, Result,
    Revision, Target, Txn, txn,
};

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

/// A change that the store has confirmed.
struct Written<'p> {
    change: &'p Change<'p>,
    revision: Revision,
    lifetime: Option<Lifetime>,
}

struct Writer<'p> {
    restore: &'p Restore,
    pending: VecDeque<&'p Change<'p>>,
    written: Vec<Written<'p>>,
    changed_by_others: Vec<String>,
}

pub(super) async fn apply(plan: &RestorePlan<'_>) -> Result<Restored> {
    let restore = plan.restore;
    let mut writer =
        Writer { restore, pending: plan.changes.iter().collect(), written: Vec::new(), changed_by_others: Vec::new() };
    writer.write_all().await?;
    if restore.live {
        writer.verify_own_writes().await?;
    } else if !plan.changes.is_empty() {
        let differences = RestorePlan::compare(restore).await?.changes;
        // A key with a short TTL can have expired by now, or be about to.
        let differences = differences.iter().filter(|change| !change.wanted.is_some_and(|pair| has_ttl(restore, pair)));
        refuse_changes(differences.map(|change| change.key.as_str()))?;
    }
    let count = |action| writer.written.iter().filter(|written| written.change.action() == action).count() as u64;
    Ok(Restored {
        created: count(MirrorAction::Create),
        overwritten: count(MirrorAction::Overwrite),
        deleted: count(MirrorAction::Delete),
        changed_by_others: writer.changed_by_others,
    })
}

fn has_ttl(restore: &Restore, pair: &KvPair) -> bool {
    pair.is_leased() && restore.leased == LeasedKeys::Expire
}

impl<'p> Writer<'p> {
    async fn write_all(&mut self) -> Result<()> {
        let kv = &self.restore.kv;
        let room = Room::without_position(&kv.limits(), &kv.info().domain).with_conditions();
        let whole = room.clone().unbounded();
        let room = if self.next_batch(&whole, usize::MAX).len() == self.pending.len() { whole } else { room };
        let mut most = usize::MAX;
        while !self.pending.is_empty() {
            let batch = self.next_batch(&room, most);
            let committed = match (self.commit(&batch).await, batch.as_slice()) {
                (Err(error), [one]) if is_too_large(&error) => self.write_alone(one).await?,
                // A store may also limit the bytes of the values that one commit replaces.
                (Err(error), _) if is_too_large(&error) => {
                    most = batch.len() / 2;
                    continue;
                }
                (committed, _) => committed?,
            };
            let Some(revision) = committed else {
                self.drop_changed(batch.len()).await?;
                continue;
            };
            self.pending.drain(..batch.len());
            (self.restore.on_progress)(batch.len() as u64);
            self.written.extend(batch.into_iter().map(|written| Written { revision, ..written }));
        }
        Ok(())
    }

    /// Returns as many of the first pending changes as fit into one commit, but at most `most`.
    fn next_batch(&self, room: &Room, most: usize) -> Vec<Written<'p>> {
        let mut batch = Batch::default();
        let planned = self.pending.iter().take(most).map(|&change| Written {
            change,
            revision: Revision::ZERO,
            lifetime: change.lifetime(self.restore),
        });
        planned.take_while(|next| batch.push(&next.change.key, next.value(), next.ttl(), room)).collect()
    }

    /// Returns the revision of the commit, or `None` if one of its keys has changed since the plan was made.
    async fn commit(&self, batch: &[Written<'_>]) -> Result<Option<Revision>> {
        let mut commit = Txn::default();
        for next in batch {
            let Change { key, found, .. } = next.change;
            commit.when.push(txn::modified(key).eq(*found));
            commit.then.push(match (next.value(), next.ttl()) {
                (Some(value), Some(ttl)) => txn::put(key, value.clone()).ttl(ttl),
                (Some(value), None) => txn::put(key, value.clone()),
                (None, _) => txn::delete(key),
            });
        }
        let reply = commit_copies(&self.restore.kv, commit).await?;
        Ok(reply.succeeded.then_some(reply.revision))
    }

    /// Like [`Writer::commit`], for a value that leaves no room for a transaction's condition.
    async fn write_alone(&self, next: &Written<'_>) -> Result<Option<Revision>> {
        let Change { key, found, .. } = next.change;
        let modified = Some(*found).filter(|found| *found > Revision::ZERO);
        let when = Precondition { modified, exists: Some(modified.is_some()), ..Precondition::default() };
        let kv = &self.restore.kv;
        let written = match next.value() {
            Some(value) => {
                let options = PutOptions { when, ttl: next.ttl(), ..PutOptions::default() };
                kv.put_opts(key, value.clone(), options).await.map(|pair| pair.modified_index)
            }
            None => {
                let options = DeleteOptions { when, ..DeleteOptions::default() };
                kv.delete_opts(Target::Key(key), options).await.map(|deleted| deleted.revision)
            }
        };
        match written {
            Err(error) if error.is_conflict() || error.is_not_found() => Ok(None),
            written => written.map(Some),
        }
    }

    /// Removes those of the first `count` pending changes whose keys others have changed. Only a live restore continues.
    async fn drop_changed(&mut self, count: usize) -> Result<()> {
        let first: Vec<&Change<'_>> = self.pending.drain(..count).collect();
        let now = self.restore.kv.get_many(first.iter().map(|change| &change.key)).await?;
        let known = self.changed_by_others.len();
        for (change, pair) in first.into_iter().zip(now).rev() {
            if pair.map_or(Revision::ZERO, |pair| pair.modified_index) == change.found {
                self.pending.push_front(change);
            } else {
                self.changed_by_others.insert(known, change.key.clone());
            }
        }
        if self.changed_by_others.len() == known {
            return Err(Error::new(ErrorKind::Contention, "keys keep changing during the restore; run it again"));
        }
        if self.restore.live { Ok(()) } else { refuse_changes(self.changed_by_others.iter().map(String::as_str)) }
    }

    /// Fails if the store shows a state from before one of the writes, as it can after a failover.
    async fn verify_own_writes(&self) -> Result<()> {
        let now = self.restore.kv.get_many(self.written.iter().map(|written| &written.change.key)).await?;
        let lost = self.written.iter().zip(now).filter(|(written, pair)| match pair {
            Some(pair) if pair.modified_index == written.revision => Some(&pair.value) != written.value(),
            Some(pair) => pair.modified_index <= written.change.found,
            None => false,
        });
        refuse_changes(lost.map(|(written, _)| written.change.key.as_str()))
    }
}

impl Written<'_> {
    /// Returns the value to write. A key that has run out of time since the plan was made is deleted instead.
    fn value(&self) -> Option<&Bytes> {
        self.lifetime.and(self.change.wanted).map(|pair| &pair.value)
    }

    const fn ttl(&self) -> Option<Duration> {
        if let Some(Lifetime::Ttl(ttl)) = self.lifetime { Some(ttl) } else { None }
    }
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge { .. })
}

/// Fails unless there are no keys that were changed during the restore.
fn refuse_changes<'k>(keys: impl Iterator<Item = &'k str>) -> Result<()> {
    let keys = Vec::from_iter(keys.map(|key| format!("`{}`", escape(key))));
    if keys.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the restore is not complete, because these keys changed while it ran: {}; stop their writers and run it again, or \
         keep such changes with `live()`",
        some_of(&keys)
    );
    Err(Error::new(ErrorKind::Modified, message))
}
