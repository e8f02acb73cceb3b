//! Commits batches. The transaction for a batch (its *form*) depends on the expected state of its keys. If Consul
//! rejects it and reports a different state, the batch is resent in the form for that state.
//!
//! Each write stores a random number in `Flags`. If the reply is lost, finding that number in the store proves that the
//! write was applied (contract 10.4). A write that restores another program's flags has no such proof.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_core::backend::OWN_FLAGS;
use kvdb_core::{Batch, Entry, Error, ErrorKind, Guard, Key, LeaseId, Op, OpResult, Outcome, Result, Retry, Revision};
use kvdb_net::key_of;

use crate::connection::api::{Item, KvOp, Session, TxnReply, txn_body};
use crate::connection::{ApiRequest, Client};
use crate::error::operation_refused;
use crate::keys::transaction::{self, Expected, KeyState, Role};
use crate::protocol::key_path::name;
use crate::protocol::marker::marker;
use crate::state::Cluster;
use crate::state::sessions::{NAME, info};

/// How many forms of a batch are tried. Another attempt is needed whenever another client changes one of its keys in between.
const ROUNDS: usize = 32;

/// The result of sending one form of a batch.
enum Verdict {
    Done(Outcome),
    /// A key was not in the expected state, and nothing was written.
    Again,
}

/// Returns a random number from the range that tells kvdb's flags from other programs'.
fn random_flags() -> u64 {
    rand::random_range(OWN_FLAGS)
}

/// A marker and the random number that is written with it.
struct Marker {
    key: String,
    depth: usize,
    flags: u64,
}

impl Cluster {
    /// Commits a batch. The keys in `kept_flags` get these flags instead of a random number.
    pub(crate) async fn commit(&self, batch: &Batch, kept_flags: &BTreeMap<Key, u64>) -> Result<Outcome> {
        let absent = batch.guards.iter().any(|guard| matches!(guard, Guard::Absent(_)));
        if batch.ops.is_empty() && batch.guards.len() > 1 && absent {
            return match self.all_hold(&batch.guards).await? {
                true => self.committed(batch, &[], false, Vec::new()).await,
                false => Ok(Outcome::Conflict),
            };
        }
        let mut expectations = self.expectations(batch, kept_flags)?;
        for _ in 0..ROUNDS {
            if self.takes_from_others(batch, &mut expectations).await? {
                let holds = batch.guards.is_empty() || self.all_hold(&batch.guards).await?;
                return if holds { Err(held_by_others()) } else { Ok(Outcome::Conflict) };
            }
            let marker = self.marker_for(batch, &expectations)?;
            let steps =
                transaction::steps(batch, &expectations, marker.as_ref().map(|marker| (&*marker.key, marker.flags)))?;
            let (ops, roles): (Vec<_>, Vec<_>) = steps.into_iter().map(|step| (step.op, step.role)).unzip();
            let writes = ops.iter().any(|op| op.flags.is_some() || op.verb == "delete");
            if !writes && roles.len() <= 1 {
                match self.check_without_write(batch, &mut expectations).await? {
                    Verdict::Done(outcome) => return Ok(outcome),
                    Verdict::Again => continue,
                }
            }
            let body = encode(&self.client, &ops)?;
            let request = match writes {
                true => ApiRequest::put("/v1/txn", body),
                false => ApiRequest::put("/v1/txn?consistent", body).repeatable(),
            };
            let before = self.last_index.get();
            let reply = match self.client.send(&request).await {
                Err(error) if error.retry() == Retry::Ambiguous => {
                    return self.settle(batch, &expectations, marker.as_ref()).await.ok_or(error);
                }
                reply => reply?.txn()?,
            };
            if reply.is_committed {
                let outcome = self.committed(batch, &expectations, writes, reply.into_items()).await?;
                // Consul skips a write that repeats both the value and the flags, and then reports the key's old index.
                if let Outcome::Committed { revision, .. } = &outcome
                    && writes
                    && kept_flags.is_empty()
                {
                    self.last_index.wrote(before, revision.get());
                }
                return Ok(outcome);
            }
            if let Verdict::Done(outcome) = self.judge(batch, &mut expectations, &roles, reply, marker.as_ref())? {
                return Ok(outcome);
            }
        }
        Err(Error::new(ErrorKind::Contention, "other clients kept changing the keys; try again later")
            .with_retry(Retry::Safe))
    }

    /// Updates `expectations` for keys held by other programs' sessions. Returns whether the batch would attach such a
    /// key to a lease, which would break that program's lock.
    async fn takes_from_others(&self, batch: &Batch, expectations: &mut [Expected]) -> Result<bool> {
        for (op, expected) in batch.ops.iter().zip(expectations) {
            let (Op::Put { key, lease, .. }, KeyState::Held(session)) = (op, &expected.state) else { continue };
            if matches!(lease, Some(LeaseId::Text(same)) if same == session) || !self.is_of_others(session).await? {
                continue;
            }
            if lease.is_none() {
                expected.state = KeyState::Theirs(Arc::clone(session));
                continue;
            }
            let (item, _) = self.item(key, "consistent").await?;
            if item.as_ref().and_then(Item::holder) == Some(&**session) {
                return Ok(true);
            }
            (expected.state, expected.sure) = (KeyState::Free, false);
        }
        Ok(false)
    }

    /// Returns whether the session may belong to another program. A session that the token may not read is
    /// indistinguishable from one that has ended: [the list is empty][1].
    ///
    /// [1]: https://github.com/hashicorp/consul/blob/057ff9d91b8fe2a715d2a081fbf9f1b1eff5a0ac/agent/consul/session_endpoint.go
    async fn is_of_others(&self, id: &str) -> Result<bool> {
        if self.sessions.lock().contains(id) {
            return Ok(false);
        }
        match self.client.send(&info(id)).await {
            // A token that can create a session can also read it, so this session is not ours.
            Err(error) if error == ErrorKind::PermissionDenied => Ok(true),
            reply => Ok(reply?.list::<Session>()?.iter().all(|session| session.name != NAME)),
        }
    }

    /// Returns the expected state of each written key, based on the guards or else on the key cache.
    fn expectations(&self, batch: &Batch, kept_flags: &BTreeMap<Key, u64>) -> Result<Vec<Expected>> {
        let expected = |op: &Op| {
            let cached = self.keys.get(key_of(op)?);
            let previous = matches!(op, Op::Put { previous: true, .. });
            let guard = transaction::guard_of(batch, op);
            let sure = match (guard, &cached) {
                (Some(Guard::Unchanged(_, revision)), Some(cached)) => cached.modified == *revision,
                _ => false,
            };
            let state = match (guard, cached.map(|cached| cached.holder)) {
                (Some(Guard::Absent(_)), _) => KeyState::Absent,
                (_, Some(Some(session))) => KeyState::Held(session),
                (_, Some(None)) => KeyState::Free,
                (None, None) if matches!(op, Op::Put { .. }) && !previous => KeyState::Unknown,
                (_, None) => KeyState::Free,
            };
            Ok(Expected { state, sure, flags: kept_flags.get(key_of(op)?).copied().unwrap_or_else(random_flags) })
        };
        batch.ops.iter().map(expected).collect()
    }

    fn marker_for(&self, batch: &Batch, expectations: &[Expected]) -> Result<Option<Marker>> {
        if !transaction::needs_marker(batch, expectations) {
            return Ok(None);
        }
        let Some(deleted) = batch.ops.first() else { return Ok(None) };
        let deleted = key_of(deleted)?;
        // This key's path may be shallower than the current marker depth. If so, fall back to a higher directory.
        let place = (0..=self.depth.get()).rev().find_map(|depth| Some((marker(deleted, depth)?, depth)));
        Ok(place.map(|(key, depth)| Marker { key, depth, flags: random_flags() }))
    }

    /// Handles a batch that involves at most one key and writes nothing. A plain read checks the key and also returns
    /// the revision.
    async fn check_without_write(&self, batch: &Batch, expectations: &mut [Expected]) -> Result<Verdict> {
        let nothing = Key::from("_kvdb/deleted");
        let op = batch.ops.first().map(key_of).transpose()?;
        let key = op.or(batch.guards.first().map(Guard::key)).unwrap_or(&nothing);
        let (item, revision) = self.item(key, "consistent").await?;
        let modified = item.as_ref().map(|item| item.modify_index);
        let holds = |guard: &Guard| match guard {
            Guard::Absent(_) => modified.is_none(),
            Guard::Present(_) => modified.is_some(),
            Guard::Unchanged(_, revision) => modified == Some(revision.get()),
        };
        if !batch.guards.iter().all(holds) {
            return Ok(Verdict::Done(Outcome::Conflict));
        }
        match (item, expectations.first_mut()) {
            (Some(item), Some(expected)) => {
                expected.state = item.holder().map_or(KeyState::Free, |session| KeyState::Held(session.into()));
                Ok(Verdict::Again)
            }
            _ => {
                let results = batch.ops.iter().map(|_| OpResult::Deleted { removed: 0, previous: None }).collect();
                Ok(Verdict::Done(Outcome::Committed { revision, results }))
            }
        }
    }

    /// Decides how to continue after Consul rejected a transaction, in which case nothing was written.
    fn judge(
        &self,
        batch: &Batch,
        expectations: &mut [Expected],
        roles: &[Role],
        response: TxnReply,
        marker: Option<&Marker>,
    ) -> Result<Verdict> {
        let (mut conflict, mut gone, mut again) = (false, None, false);
        let mut reported = None;
        for refusal in response.errors {
            let role = roles.get(refusal.op_index).copied();
            if let Some(error) = operation_refused(&refusal.what) {
                match (error.kind(), role, marker) {
                    (ErrorKind::PermissionDenied, Some(Role::Marker), Some(marker)) if self.deepen(batch, marker) => {
                        again = true;
                    }
                    (ErrorKind::LeaseNotFound, ..) => gone = Some(error),
                    _ => return Err(error),
                }
                continue;
            }
            match (role, transaction::state_in_refusal(&refusal.what)) {
                (Some(Role::Guard), _) => conflict = true,
                // Later operations on the same key are refused for the same reason, with less detail.
                (Some(Role::State(at)), Some(_)) if reported == Some(at) => {}
                (Some(Role::State(at)), Some(state)) => {
                    reported = Some(at);
                    let guard = batch.ops.get(at).and_then(|op| transaction::guard_of(batch, op));
                    conflict |= state == KeyState::Absent && matches!(guard, Some(Guard::Present(_)));
                    if let Some(expected) = expectations.get_mut(at) {
                        *expected = Expected { state, sure: false, flags: expected.flags };
                        again = true;
                    }
                }
                _ => return Err(unknown_refusal(&refusal.what)),
            }
        }
        match (conflict, gone, again) {
            (true, ..) => Ok(Verdict::Done(Outcome::Conflict)),
            (false, Some(error), _) => Err(error),
            (false, None, true) => Ok(Verdict::Again),
            (false, None, false) => Err(unknown_refusal("no reason")),
        }
    }

    /// Moves the marker one directory deeper after a permission error. Returns `false` if there is no deeper directory.
    fn deepen(&self, batch: &Batch, denied: &Marker) -> bool {
        let deleted = batch.ops.first().and_then(|op| key_of(op).ok());
        let deeper = deleted.and_then(|key| marker(key, denied.depth + 1)).is_some();
        if deeper {
            self.depth.denied(denied.depth);
        }
        deeper
    }

    /// Returns the outcome of a committed transaction. Its results are found by key and random number, not by position,
    /// because deletions have no result.
    async fn committed(
        &self,
        batch: &Batch,
        expectations: &[Expected],
        writes: bool,
        items: Vec<Item>,
    ) -> Result<Outcome> {
        let mut revision = Revision::new(items.iter().map(|item| item.modify_index).max().unwrap_or(0));
        if !writes {
            // Nothing was written: return the store's current revision. The checked keys may have older ones.
            let key = batch.guards.first().map(Guard::key).or(batch.ops.first().and_then(|op| key_of(op).ok()));
            revision = match (self.last_index.get(), key) {
                (0, Some(key)) => self.item(key, "consistent").await?.1,
                (highest, _) => revision.max(Revision::new(highest)),
            };
        }
        let results = batch.ops.iter().zip(expectations).map(|(op, expected)| {
            let key = key_of(op)?;
            let name = name(key);
            let of_key = || items.iter().filter(|item| item.key == name);
            let wanted = matches!(op, Op::Put { previous: true, .. } | Op::Delete { previous: true, .. });
            let previous = || {
                let mut before = of_key().filter(|item| wanted && item.flags != expected.flags);
                // Checks return the key too, but without its value.
                let read = before.clone().find(|item| item.value.is_some()).or_else(|| before.next());
                read.cloned().map(Item::entry)
            };
            match op {
                Op::Put { value, lease, .. } => {
                    let written = of_key().rev().find(|item| item.flags == expected.flags).ok_or_else(mismatched)?;
                    // Consul omits the value from the result of a write.
                    let mut entry = Entry { key: key.clone(), value: value.clone(), ..written.clone().entry() };
                    entry.lease = lease.clone().or(entry.lease);
                    self.keys.note(&entry);
                    Ok(OpResult::Put { entry, previous: previous() })
                }
                _ => {
                    self.keys.forget(key);
                    Ok(OpResult::Deleted {
                        removed: u64::from(expected.state != KeyState::Absent),
                        previous: previous(),
                    })
                }
            }
        });
        let results = results.collect::<Result<_>>()?;
        Ok(Outcome::Committed { revision, results })
    }

    /// Recovers the outcome of a transaction whose reply was lost. Returns `None` unless one of its random numbers
    /// proves that it was applied.
    async fn settle(&self, batch: &Batch, expectations: &[Expected], marker: Option<&Marker>) -> Option<Outcome> {
        let needs_previous = |(op, expected): (&Op, &Expected)| {
            matches!(op, Op::Put { previous: true, .. } | Op::Delete { previous: true, .. })
                && expected.state != KeyState::Absent
        };
        if batch.ops.iter().zip(expectations).any(needs_previous) {
            return None;
        }
        let mut found = Vec::with_capacity(batch.ops.len());
        let mut revision = None;
        for (op, expected) in batch.ops.iter().zip(expectations) {
            let item = match op {
                Op::Put { key, .. } => self.item(key, "consistent").await.ok()?.0,
                _ => None,
            };
            if let Some(ours) =
                item.as_ref().filter(|item| item.flags == expected.flags && OWN_FLAGS.contains(&item.flags))
            {
                revision = Some(ours.modify_index);
            }
            found.push(item);
        }
        if let Some(marker) = marker {
            let item = self.item(&Key::from(&*marker.key), "consistent").await.ok()?.0;
            revision = item.filter(|item| item.flags == marker.flags).map(|item| item.modify_index);
        }
        let revision = revision?;
        self.last_index.saw(revision);
        let results = batch.ops.iter().zip(expectations).zip(found).map(|((op, expected), item)| match op {
            Op::Put { key, value, lease, .. } => {
                // The key may have been written again since, but it must not have been recreated.
                let present = item.filter(|item| item.create_index <= revision)?.entry();
                let modified = Revision::new(revision);
                let entry = Entry { key: key.clone(), value: value.clone(), modified, lease: lease.clone(), ..present };
                Some(OpResult::Put { entry, previous: None })
            }
            _ => Some(OpResult::Deleted { removed: u64::from(expected.state != KeyState::Absent), previous: None }),
        });
        let results = results.collect::<Option<_>>()?;
        Some(Outcome::Committed { revision: Revision::new(revision), results })
    }
}

/// Returns the body of a transaction, or an error if the servers would refuse it as too large.
pub(crate) fn encode(client: &Client, ops: &[KvOp<'_>]) -> Result<Vec<u8>> {
    let too_large = |size: usize, limit: usize, unit: &str| {
        let message = format!("the transaction has {size} {unit}, Consul takes {limit}");
        Err(Error::new(ErrorKind::TooLarge { limit }, message))
    };
    let max_ops = client.config.max_txn_ops;
    let max_bytes = client.config.request_bytes();
    if ops.len() > max_ops {
        return too_large(ops.len(), max_ops, "operations, checks and reads included");
    }
    let body = txn_body(ops, &client.scope)?;
    if body.len() > max_bytes {
        return too_large(body.len(), max_bytes, "bytes once encoded");
    }
    Ok(body)
}

fn held_by_others() -> Error {
    let message = "a session of another program holds the key, or one that the token may not read (session_prefix); \
        write it without a TTL or lease, or delete it first";
    Error::new(ErrorKind::PermissionDenied, message)
}

pub(crate) fn unknown_refusal(what: &str) -> Error {
    Error::new(ErrorKind::Internal, format!("a transaction was refused for an unknown reason: {}", what.escape_debug()))
}

fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the reply to the transaction does not contain its write")
        .with_retry(Retry::Ambiguous)
}
