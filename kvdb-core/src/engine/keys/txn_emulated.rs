//! Emulates transactions on stores without native ones (contract 4.3). We read the keys, choose a branch, and commit it
//! with guards on the entries that determined the choice.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::FutureExt as _;

use super::write::{fence_holds, mismatched_reply, unchanged};
use crate::engine::core::{Core, check_size, key_inside};
use crate::engine::deadline::Deadline;
use crate::{
    Batch, Capabilities, Entry, Error, ErrorKind, Fence, Guard, Key, NativeOp, NativeReply, NativeResult, NativeTxn,
    Op, OpResult, Outcome, Result, Retry, Revision, Target,
};

/// The entries that were read for a transaction.
#[derive(Default)]
struct View {
    found: BTreeMap<Key, Option<Entry>>,
    revision: Revision,
    /// Whether all entries were read at the same revision.
    consistent: bool,
    /// The key of the first failed comparison. This key alone selects the `otherwise` branch.
    failed: Option<Key>,
}

/// The chosen branch, and a batch that applies it only if the deciding entries are unchanged.
struct Choice<'a> {
    succeeded: bool,
    branch: &'a [NativeOp],
    batch: Batch,
}

impl Core {
    pub(crate) async fn emulate(
        &self,
        txn: &NativeTxn,
        fence: Option<&Fence>,
        flags: &BTreeMap<Key, u64>,
        deadline: &mut Deadline,
    ) -> Result<NativeReply> {
        let mut blind = without_reads(txn, fence);
        let mut unknown: Option<(Error, Batch)> = None;
        loop {
            let (guessed, view) = match blind.take() {
                Some(choice) => (Some(choice), View::default()),
                None => match self.view(txn, fence, deadline).await {
                    Ok(view) => (None, view),
                    Err(error) => return Err(unknown.map_or(error, |(unknown, _)| unknown)),
                },
            };
            let is_blind = guessed.is_some();
            let choice = guessed.unwrap_or_else(|| choose(txn, fence, &view));
            // An identical batch is applied at most once. If the batch differs, a key has been written since, perhaps
            // by the first attempt, so we must not also run the other branch.
            if let Some((error, _)) = unknown.take_if(|(_, sent)| *sent != choice.batch) {
                return Err(error);
            }
            let writes = !choice.batch.ops.is_empty();
            if view.consistent && !writes {
                return choice.reply(view.revision, Vec::new(), view.found);
            }
            let size = choice.batch.guards.len() + choice.batch.ops.len();
            check_size("the transaction", size, "reads and writes", self.backend.limits().batch_ops)?;
            // A batch without writes only checks that the entries have not changed. It can be retried.
            let commit = || match self.backend.extras().key_flags.filter(|_| !flags.is_empty()) {
                Some(store) => self.outages.call(store.commit_with_flags(&choice.batch, flags)).boxed(),
                None => self.backend.commit(&choice.batch),
            };
            match if writes { deadline.write(commit).await } else { deadline.read(commit).await } {
                Ok(Outcome::Committed { revision, results }) => {
                    self.saw(revision);
                    let revision = if writes { revision } else { revision.max(view.revision) };
                    return choice.reply(revision, results, view.found);
                }
                Ok(Outcome::Conflict) => {
                    if let Some((error, _)) = unknown {
                        return Err(error);
                    }
                    // An attempt without reads needs no backoff. The next attempt finds out which condition failed.
                    if !is_blind {
                        let contention = "others kept writing its keys; try again later";
                        deadline.pause(Error::new(ErrorKind::Contention, contention)).await?;
                    }
                }
                Err(error) if error.retry() == Retry::Ambiguous => {
                    if *error.kind() == ErrorKind::Timeout || !self.untouched(&choice.batch, deadline).await {
                        return Err(error);
                    }
                    let again = error.duplicate();
                    unknown = writes.then_some((error, choice.batch));
                    deadline.pause(again).await?;
                }
                Err(error) => return Err(unknown.map_or(error, |(unknown, _)| unknown)),
            }
        }
    }

    /// Reads the keys of the compares and of the chosen branch: in one step if the store can, otherwise key by key.
    async fn view(&self, txn: &NativeTxn, fence: Option<&Fence>, deadline: &mut Deadline) -> Result<View> {
        let mut view = View { consistent: true, ..View::default() };
        self.read_together(txn, fence, &mut view, deadline).await?;
        for fence in Fence::each(fence) {
            // A lost lock never comes back, so even an old state proves a loss.
            fence_holds(fence, self.entry(&fence.key, &mut view, deadline).await?)?;
        }
        for compare in &txn.compares {
            let key = compare.range.as_single().ok_or_else(mismatched_reply)?;
            if !compare.holds(self.entry(key, &mut view, deadline).await?) {
                view.failed = Some(key.clone());
                break;
            }
        }
        let branch = if view.failed.is_none() { &txn.then } else { &txn.otherwise };
        for key in branch.iter().filter_map(read_key) {
            self.entry(key, &mut view, deadline).await?;
        }
        if view.found.is_empty() {
            // Even a transaction that reads nothing returns a revision. Prefer one of its own keys for this read,
            // because the user may not have access to others.
            let own_key = txn.otherwise.iter().find_map(|op| match op {
                NativeOp::Write(write) => written_key(write).cloned(),
                _ => None,
            });
            let key = own_key.unwrap_or(key_inside(&self.target_range(Target::Tree(""))?));
            view.revision = self.fetch(&key, deadline).await?.revision;
        }
        Ok(view)
    }

    async fn read_together(
        &self,
        txn: &NativeTxn,
        fence: Option<&Fence>,
        view: &mut View,
        deadline: &mut Deadline,
    ) -> Result<()> {
        let compared = txn.compares.iter().filter_map(|compare| compare.range.as_single());
        let read = txn.then.iter().chain(&txn.otherwise).filter_map(read_key);
        let keys: BTreeSet<&Key> = compared.chain(read).chain(Fence::each(fence).map(|fence| &fence.key)).collect();
        if keys.len() < 2 {
            return Ok(());
        }
        let keys: Vec<Key> = keys.into_iter().cloned().collect();
        if let Some(all) = deadline.read(|| self.backend.get_together(&keys)).await? {
            if all.len() != keys.len() {
                return Err(mismatched_reply());
            }
            view.revision = all.iter().map(|one| one.revision).max().unwrap_or_default();
            self.saw(view.revision);
            view.found = keys.into_iter().zip(all.into_iter().map(|one| one.entry)).collect();
        }
        Ok(())
    }

    /// Returns a key's entry from `view`, fetching it first if necessary.
    async fn entry<'a>(&self, key: &Key, view: &'a mut View, deadline: &mut Deadline) -> Result<Option<&'a Entry>> {
        if !view.found.contains_key(key) {
            let fetched = self.fetch(key, deadline).await?;
            // One linearizable read is consistent; two reads may show different revisions.
            view.consistent = view.found.is_empty() && self.has(Capabilities::LINEARIZABLE_READS);
            view.revision = view.revision.max(fetched.revision);
            view.found.insert(key.clone(), fetched.entry);
        }
        Ok(view.found.get(key).and_then(Option::as_ref))
    }

    /// Returns whether a batch with an unknown outcome has definitely not been applied, because a key that it both
    /// guards and writes still has the guarded revision. An absent key proves nothing: it may have been created and
    /// deleted.
    async fn untouched(&self, batch: &Batch, deadline: &mut Deadline) -> bool {
        let witness = batch.ops.iter().find_map(|op| {
            let key = written_key(op)?;
            batch.guards.iter().find_map(|guard| match guard {
                Guard::Unchanged(guarded, revision) if guarded == key => Some((key, *revision)),
                _ => None,
            })
        });
        match witness {
            None => batch.ops.is_empty(),
            Some((key, before)) => {
                let now = self.fetch(key, deadline).await;
                now.is_ok_and(|now| now.entry.is_some_and(|entry| entry.modified == before))
            }
        }
    }
}

/// Builds the batch without reading first, if the branch only writes and every comparison can be a guard, as in a `Tx`
/// commit. The keys are read only if this batch is rejected.
fn without_reads<'a>(txn: &'a NativeTxn, fence: Option<&Fence>) -> Option<Choice<'a>> {
    let mut guards: BTreeMap<&Key, Guard> = BTreeMap::new();
    for compare in &txn.compares {
        let guard = compare.as_guard()?;
        let key = compare.range.as_single()?;
        if guards.insert(key, guard.clone()).is_some_and(|other| other != guard) {
            return None;
        }
    }
    let ops = txn.then.iter().map(write_of).collect::<Option<Vec<Op>>>()?;
    let batch = Batch { guards: guards.into_values().chain(Fence::guards(fence)).collect(), ops };
    (!batch.ops.is_empty()).then_some(Choice { succeeded: true, branch: &txn.then, batch })
}

/// Chooses the branch, and guards both the deciding keys and the keys that the branch reads.
fn choose<'a>(txn: &'a NativeTxn, fence: Option<&Fence>, view: &View) -> Choice<'a> {
    let succeeded = view.failed.is_none();
    let branch = if succeeded { &txn.then } else { &txn.otherwise };
    let compared = txn.compares.iter().filter(|_| succeeded).filter_map(|compare| compare.range.as_single());
    let keys: BTreeSet<&Key> = compared
        .chain(&view.failed)
        .chain(branch.iter().filter_map(read_key))
        .chain(Fence::each(fence).map(|fence| &fence.key))
        .collect();
    let guard = |key: &Key| unchanged(key, view.found.get(key).and_then(Option::as_ref));
    let batch =
        Batch { guards: keys.into_iter().map(guard).collect(), ops: branch.iter().filter_map(write_of).collect() };
    Choice { succeeded, branch, batch }
}

impl Choice<'_> {
    /// Returns the branch's results in order. A read that follows a write to the same key returns the written value.
    fn reply(
        &self,
        revision: Revision,
        results: Vec<OpResult>,
        mut found: BTreeMap<Key, Option<Entry>>,
    ) -> Result<NativeReply> {
        let mut results = results.into_iter();
        let result = |op: &NativeOp| match op {
            NativeOp::Get { key } => Ok(NativeResult::Get(found.get(key).cloned().flatten())),
            _ => {
                let result = results.next().ok_or_else(mismatched_reply)?;
                match (op, &result) {
                    (_, OpResult::Put { entry, .. }) => drop(found.insert(entry.key.clone(), Some(entry.clone()))),
                    (NativeOp::Write(Op::Delete { key, .. }), _) => drop(found.insert(key.clone(), None)),
                    _ => {}
                }
                Ok(NativeResult::Written(result))
            }
        };
        let results = self.branch.iter().map(result).collect::<Result<_>>()?;
        Ok(NativeReply { succeeded: self.succeeded, revision, results })
    }
}

fn read_key(op: &NativeOp) -> Option<&Key> {
    match op {
        NativeOp::Get { key } => Some(key),
        _ => None,
    }
}

fn write_of(op: &NativeOp) -> Option<Op> {
    match op {
        NativeOp::Write(op) => Some(op.clone()),
        _ => None,
    }
}

fn written_key(op: &Op) -> Option<&Key> {
    match op {
        Op::Put { key, .. } | Op::Delete { key, .. } => Some(key),
        Op::DeleteRange { .. } => None,
    }
}
