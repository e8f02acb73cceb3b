//! Writes any number of keys, in as few transactions as the store allows.
//!
//! `put_many`, `import`, transfers, restores and mirrors all describe their work as [`Change`]s, and pass them to a
//! [`Writer`]. It cuts them into *parts*, each of which is one transaction.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::SystemTime;

use super::expiry::{Lifetime, lifetime_until};
use crate::backend::{details, sleep_outside};
use crate::{
    Bytes, CallOptions, Compare, DeleteOptions, Error, ErrorKind, Fence, KvPair, Kvdb, LeaseId, Limits, Precondition,
    PutOptions, Result, Retry, Revision, Target, Txn, TxnOp, txn,
};

/// The most keys in a part, unless the store's limits allow fewer. Small parts show progress, and an interruption loses
/// little work.
pub const KEYS_PER_PART: usize = 1_000;

/// An allowance in bytes for the store's overhead per key, such as protocol framing.
pub const KEY_OVERHEAD: usize = 64;

/// About how many bytes a key takes in a store besides its name and value. This was measured on Redis 7.0, with its history.
const STORED_KEY_OVERHEAD: usize = 300;

/// The most different TTLs in a part. Their leases are granted one after another, which delays their ends.
const TTLS_PER_PART: usize = 16;

/// The write or the deletion of one key.
#[derive(Clone, Debug)]
pub struct Change {
    /// The key, relative to the domain.
    pub key: String,
    /// `None` deletes the key.
    pub value: Option<Value>,
    /// The state in which the key must be.
    pub expected: Expected,
    /// A condition on another key.
    pub requires: Option<Box<Compare>>,
    /// The size of the key and the value that the change replaces, or zero if that is unknown.
    pub replaced_bytes: usize,
}

/// What a change writes to its key.
#[derive(Clone, Debug)]
pub struct Value {
    /// The stored value.
    pub bytes: Bytes,
    /// See [`KvPair::flags`](crate::KvPair::flags).
    pub flags: Option<u64>,
    /// When the key ends.
    pub end: End,
}

/// When a written key ends.
#[derive(Clone, Debug)]
pub enum End {
    /// The key is permanent.
    Never,
    /// The key gets the time that is left when its part is sent.
    At(SystemTime),
    /// Too little time was left. A conditional change then deletes its key, and any other does nothing.
    Passed,
    /// The key ends with this lease.
    With(LeaseId),
}

/// The state in which a change must find its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// The change has no condition.
    Anything,
    /// The key does not exist.
    Absent,
    /// The key was last written at this revision.
    WrittenAt(Revision),
    /// The key is absent, or was last written before this revision.
    OlderThan(Revision),
    /// The key has an empty value. This suits an empty znode, whose revision changes with its children.
    Empty,
}

/// What a change does to the store's size. A full store accepts the first of these most readily.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Growth {
    Deletes,
    Shrinks,
    Grows,
}

impl Value {
    /// Returns a value without flags or a TTL.
    pub const fn permanent(bytes: Bytes) -> Self {
        Self { bytes, flags: None, end: End::Never }
    }

    /// Returns a pair's value with its lease, if it has one.
    pub fn with_lease_of(pair: &KvPair) -> Self {
        Self { bytes: pair.value.clone(), flags: None, end: pair.lease.clone().map_or(End::Never, End::With) }
    }

    /// Returns the value of a pair's copy with this lifetime, or `None` if there is no such copy.
    pub fn copy_of(pair: &KvPair, lifetime: Lifetime) -> Option<Self> {
        let end = match lifetime {
            Lifetime::Permanent => End::Never,
            Lifetime::Ttl(_) => End::At(pair.expires_at?),
            Lifetime::LeftOut | Lifetime::Impossible(_) => return None,
        };
        Some(Self { bytes: pair.value.clone(), flags: pair.flags, end })
    }
}

impl Expected {
    /// Expects the key's last write to have this revision. Zero stands for an absent key.
    pub fn revision(revision: Revision) -> Self {
        if revision == Revision::ZERO { Self::Absent } else { Self::WrittenAt(revision) }
    }

    /// Returns whether a key in this state meets the expectation.
    pub fn is_met_by(self, pair: Option<&KvPair>) -> bool {
        match self {
            Self::Anything => true,
            Self::Absent => pair.is_none(),
            Self::WrittenAt(revision) => pair.is_some_and(|pair| pair.modified_index == revision),
            Self::OlderThan(revision) => pair.is_none_or(|pair| pair.modified_index < revision),
            Self::Empty => pair.is_some_and(|pair| pair.value.is_empty()),
        }
    }

    fn condition(self, key: &str) -> Option<Compare> {
        match self {
            Self::Anything => None,
            Self::Absent => Some(txn::absent(key)),
            Self::WrittenAt(revision) => Some(txn::modified(key).eq(revision)),
            Self::OlderThan(revision) => Some(txn::modified(key).lt(revision)),
            Self::Empty => Some(txn::value(key).eq("")),
        }
    }
}

impl Change {
    /// Creates a change that has no condition on another key.
    pub const fn new(key: String, value: Option<Value>, expected: Expected) -> Self {
        Self { key, value, expected, requires: None, replaced_bytes: 0 }
    }

    /// Returns the value that the key has after this change.
    pub fn written(&self) -> Option<&Value> {
        self.value.as_ref().filter(|value| !matches!(value.end, End::Passed))
    }

    fn written_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, |value| self.key.len() + value.bytes.len())
    }

    fn growth(&self) -> Growth {
        match self.value {
            None => Growth::Deletes,
            Some(_) if self.written_bytes() < self.replaced_bytes => Growth::Shrinks,
            Some(_) => Growth::Grows,
        }
    }

    fn conditions(&self) -> usize {
        usize::from(self.expected != Expected::Anything) + usize::from(self.requires.is_some())
    }

    /// Returns the operation that makes the change now, or `None` if there is nothing left to do.
    fn op<K: Kvdb + ?Sized>(&mut self, kv: &K, now: SystemTime) -> Option<TxnOp> {
        let Some(value) = &mut self.value else { return Some(txn::delete(&self.key)) };
        let put = txn::put(&self.key, value.bytes.clone());
        match &value.end {
            End::Never => Some(put),
            End::With(lease) => Some(put.lease(lease)),
            End::At(time) if let Some(ttl) = lifetime_until(*time, kv, now).ttl() => Some(put.ttl(ttl)),
            End::At(_) | End::Passed => {
                value.end = End::Passed;
                (self.expected != Expected::Anything).then(|| txn::delete(&self.key))
            }
        }
    }
}

/// What has become of a part. Its changes are no longer pending.
#[derive(Debug)]
pub enum Part {
    /// The part was committed.
    Written {
        /// Its changes.
        changes: Vec<Change>,
        /// The revision of its commit.
        revision: Revision,
    },
    /// A condition has failed, so nothing was written.
    Conflict(Vec<Change>),
}

/// Writes many changes, in parts that fit the store's limits.
#[derive(Debug)]
pub struct Writer<'k, K: ?Sized> {
    kv: &'k K,
    limits: Limits,
    /// The bytes that the domain adds to each key.
    domain_bytes: usize,
    has_flags: bool,
    pending: VecDeque<Change>,
    /// The most changes in a part. It is halved whenever the store finds a part too large.
    most: usize,
    /// Whether the next part has all changes, provided that they are within the store's limits.
    tries_all: bool,
    /// Set once the store has reported that it is full. Changes up to this growth ask it for an exception.
    excepted: Option<Growth>,
}

impl<'k, K: Kvdb + ?Sized> Writer<'k, K> {
    /// Prepares to make these changes in their order. Each key must occur once.
    ///
    /// If the store's keys form a tree, the deletions come last, and each key's comes after those of the keys below it.
    pub fn new(kv: &'k K, changes: impl IntoIterator<Item = Change>) -> Self {
        let info = kv.info();
        let mut changes = Vec::from_iter(changes);
        if info.has_detail(details::KEYS_FORM_TREE) {
            changes.sort_by_cached_key(|change| change.value.is_none().then(|| Reverse(change.key.clone())));
        }
        Self {
            kv,
            limits: kv.limits(),
            domain_bytes: info.domain.len() + 1,
            has_flags: info.has_detail(details::KEY_FLAGS),
            pending: changes.into(),
            most: KEYS_PER_PART,
            tries_all: false,
            excepted: None,
        }
    }

    /// Makes all changes in one transaction if the store accepts that.
    pub const fn atomic_if_possible(mut self) -> Self {
        self.tries_all = true;
        self
    }

    /// Returns the changes that have not been written yet.
    pub const fn pending(&self) -> &VecDeque<Change> {
        &self.pending
    }

    /// Removes the next change.
    pub fn take_next(&mut self) -> Option<Change> {
        self.pending.pop_front()
    }

    /// Makes these changes the next ones.
    pub fn retry(&mut self, changes: Vec<Change>) {
        for change in changes.into_iter().rev() {
            self.pending.push_front(change);
        }
    }

    /// Sends the next part, or returns `None` if no change is pending.
    ///
    /// # Errors
    /// Fails if the store does. The part's changes then remain pending.
    pub async fn next(&mut self) -> Result<Option<Part>> {
        if self.pending.is_empty() {
            return Ok(None);
        }
        match self.next_with(|_| Ok(Txn::default())).await {
            Err(error) if is_too_large(&error) => self.next_alone(error, None).await.map(Some),
            part => part.map(Some),
        }
    }

    /// Sends the next part, which may be empty, inside the transaction that `frame` returns. Its argument tells whether the part
    /// is the last one.
    ///
    /// # Errors
    /// Returns `TooLarge` only if the first pending change doesn't fit even without the others.
    pub async fn next_with(&mut self, mut frame: impl FnMut(bool) -> Result<Txn>) -> Result<Part> {
        loop {
            let mut commit = frame(true)?;
            let count = self.part_length(&commit);
            if count < self.pending.len() {
                commit = frame(false)?;
            }
            self.fill(&mut commit, count);
            let error = match self.kv.txn_opts(commit, CallOptions::default()).await {
                Ok(reply) => return Ok(self.finish(count, reply.succeeded.then_some(reply.revision))),
                Err(error) => error,
            };
            self.tries_all &= matches!(error.kind(), ErrorKind::Recovering { .. });
            match *error.kind() {
                // A store that may have lost writes creates no leased key on a condition for a while.
                ErrorKind::Recovering { left } => sleep_outside(left).await,
                // A store may also limit the bytes of the values that one transaction replaces.
                ErrorKind::TooLarge { .. } if count > 1 => self.most = self.most.min(count / 2),
                ErrorKind::StorageFull if error.retry() != Retry::Ambiguous && self.can_make_room() => {
                    // The store's history can keep the freed bytes for a while, so count them here.
                    let stored = |bytes: usize| if bytes == 0 { 0 } else { bytes + STORED_KEY_OVERHEAD };
                    let written: usize = self.pending.iter().map(|change| stored(change.written_bytes())).sum();
                    let freed: usize = self.pending.iter().map(|change| stored(change.replaced_bytes)).sum();
                    self.excepted = Some(if written <= freed { Growth::Grows } else { Growth::Shrinks });
                    self.pending.make_contiguous().sort_by_key(Change::growth);
                }
                _ => return Err(error),
            }
        }
    }

    /// Sends all changes in one transaction.
    ///
    /// # Errors
    /// Returns `TooLarge`, and writes nothing, if they don't fit.
    pub async fn all_at_once(mut self) -> Result<Part> {
        let count = self.pending.len();
        let mut commit = Txn::default();
        self.fill(&mut commit, count);
        let reply = self.kv.txn_opts(commit, CallOptions::default()).await?;
        Ok(self.finish(count, reply.succeeded.then_some(reply.revision)))
    }

    /// Makes the first change without a transaction, whose conditions need room too.
    ///
    /// # Errors
    /// Returns `too_large`, the transaction's error, if only a transaction can express the change.
    pub async fn next_alone(&mut self, too_large: Error, fence: Option<Fence>) -> Result<Part> {
        let Some(change) = self.pending.front_mut() else { return Err(too_large) };
        let keeps_flags = self.has_flags && change.value.as_ref().is_some_and(|value| value.flags > Some(0));
        let when = match change.expected {
            _ if keeps_flags || change.requires.is_some() => None,
            Expected::Anything => Some(Precondition::none()),
            Expected::Absent => Some(Precondition::absent()),
            Expected::WrittenAt(revision) => Some(Precondition { modified: Some(revision), ..Precondition::default() }),
            Expected::Empty => Some(Precondition { value: Some(Bytes::new()), ..Precondition::default() }),
            Expected::OlderThan(_) => None,
        };
        let Some(when) = when else { return Err(too_large.with_key(&change.key)) };
        let written = match change.op(self.kv, SystemTime::now()) {
            Some(TxnOp::Put { key, value, ttl, lease }) => {
                let options = PutOptions { when, ttl, lease, fence, ..PutOptions::default() };
                self.kv.put_opts(&key, value, options).await.map(|pair| pair.modified_index)
            }
            Some(deletion) if change.expected != Expected::Absent => {
                let options = DeleteOptions { when, fence, ..DeleteOptions::default() };
                self.kv.delete_opts(Target::Key(deletion.key()), options).await.map(|deleted| deleted.revision)
            }
            Some(_) | None => Ok(Revision::ZERO),
        };
        match written {
            Err(error) if error.is_conflict() || error.is_not_found() => Ok(self.finish(1, None)),
            written => Ok(self.finish(1, Some(written?))),
        }
    }

    fn can_make_room(&self) -> bool {
        self.excepted.is_none() && self.pending.iter().any(|change| change.growth() != Growth::Grows)
    }

    /// Returns how many of the pending changes belong to the next part.
    fn part_length(&self, frame: &Txn) -> usize {
        let all = self.pending.len();
        if self.tries_all && self.fitting(frame, all, self.limits.batch_bytes, 0) == all {
            return all;
        }
        self.fitting(frame, self.most, self.limits.batch_bytes / 2, KEY_OVERHEAD).max(1).min(all)
    }

    /// Returns how many of the first `most` changes fit into `frame`, if each key costs `overhead` more bytes.
    fn fitting(&self, frame: &Txn, most: usize, most_bytes: usize, overhead: usize) -> usize {
        let now = SystemTime::now();
        let first_growth = self.pending.front().map(Change::growth);
        let mut ops = frame.when.len() + usize::from(frame.note.is_some());
        let mut bytes = frame.note.as_ref().map_or(0, |note| note.key.len() + note.value.len());
        let mut ttls = BTreeSet::new();
        let mut leases = BTreeSet::new();
        let fits = |change: &&Change| {
            let mentions = 1 + change.conditions();
            ops += mentions;
            bytes += mentions * (self.domain_bytes + change.key.len()) + overhead;
            bytes += change.value.as_ref().map_or(0, |value| value.bytes.len());
            match change.value.as_ref().map(|value| &value.end) {
                Some(End::At(time)) => ttls.extend(lifetime_until(*time, self.kv, now).ttl()),
                Some(End::With(lease)) => leases.extend([lease.clone()]),
                Some(End::Never | End::Passed) | None => {}
            }
            ops <= self.limits.batch_ops
                && bytes <= most_bytes
                && ttls.len() <= TTLS_PER_PART
                && ttls.len() + leases.len() <= self.limits.leases_per_batch
                && (self.excepted.is_none() || Some(change.growth()) == first_growth)
        };
        self.pending.iter().take(most).take_while(fits).count()
    }

    /// Adds the first `count` pending changes to a transaction.
    fn fill(&mut self, commit: &mut Txn, count: usize) {
        let now = SystemTime::now();
        for change in self.pending.iter_mut().take(count) {
            commit.allow_when_full = Some(change.growth()) <= self.excepted;
            commit.then.extend(change.op(self.kv, now));
            commit.when.extend(change.expected.condition(&change.key));
            commit.when.extend(change.requires.as_deref().cloned());
            if let Some(flags) = change.value.as_ref().and_then(|value| value.flags).filter(|_| self.has_flags) {
                commit.flags.insert(change.key.clone(), flags);
            }
        }
    }

    /// Removes a part that was written at `revision`, or whose conditions have failed.
    fn finish(&mut self, count: usize, revision: Option<Revision>) -> Part {
        let changes = self.pending.drain(..count).collect();
        match revision {
            Some(revision) => Part::Written { changes, revision },
            None => Part::Conflict(changes),
        }
    }
}

/// Returns whether a smaller part may succeed.
pub fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge { .. })
}
