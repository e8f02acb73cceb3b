//! The target store. Changes and the position are written in one commit, with conditions so that only one mirror writes,
//! and only over its own copies.

use std::collections::{BTreeSet, HashMap};

use super::decision::COMPARE_ADVICE;
use super::leased::Policy;
use super::ownership::{Copies, Ownership};
use super::position::{Announced, Position, fingerprint};
use super::revisions::Revisions;
use super::route::Route;
use super::survey::Damage;
use super::{MirrorAction, Settings, two_way};
use crate::engine::for_recipes::directory;
use crate::ext::expiry::commit_copies;
use crate::recipes::batch::{Batch, Room};
use crate::types::Note;
use crate::{
    Compare, DeleteOptions, Error, ErrorKind, Fence, GetOptions, Handle, Info, Kvdb, KvdbExt as _, Precondition,
    PutOptions, Result, Revision, Txn, TxnOp, txn,
};

/// The most keys whose revisions are remembered. A forgotten key may have to be read again.
const MOST_EXPECTED: usize = 1 << 15;

/// The name of this recipe in the lock and in the key of the position.
pub(super) const RECIPE: &str = "mirror";

pub(super) struct Target {
    route: Route,
    info: Info,
    /// The fence of this mirror's lock.
    lock: Fence,
    /// The position's key and the revision of its last write, which is zero if the key does not exist.
    kept: Fence,
    /// The position as of that write. It is only meaningful once the target has a position of this source.
    position: Position,
    room: Room,
    ownership: Ownership,
    /// Whether each write is conditional on its key being a copy, or absent.
    spares_others: bool,
    leased: Policy,
    /// The revisions of recently read or written copies, by their names in the target. An absent key has zero.
    expected: HashMap<String, Revision>,
    /// Whether the last keys that were read included one for which a condition fails unless its revision is known.
    reads_first: bool,
}

impl Target {
    pub(super) fn new(route: &Route, settings: &Settings, lock: Fence) -> Result<Self> {
        let Route { to, prefix, .. } = route;
        let info = to.info();
        let key = to.engine().note_key(RECIPE, prefix)?;
        let room = Room::new(&to.limits(), &info.domain, [&lock.key, &key], &key);
        Ok(Self {
            route: route.clone(),
            info,
            lock,
            kept: Fence::new(key, Revision::ZERO, Revision::ZERO),
            position: route.begin(Revision::ZERO),
            room: if settings.delete { room } else { room.with_conditions() },
            ownership: Ownership::default(),
            spares_others: !settings.delete,
            leased: Policy::of(settings),
            expected: HashMap::new(),
            reads_first: false,
        })
    }

    /// Returns the name of the lock. Each mirrored directory has its own.
    pub(super) fn lock_name(prefix: &str) -> String {
        format!("kvdb-{RECIPE}/{}", directory(prefix))
    }

    pub(super) fn room(&self) -> &Room {
        &self.room
    }

    pub(super) const fn own(&self) -> &Revisions {
        self.ownership.own()
    }

    /// Returns [`Position::omits_leased`] as it is stored.
    pub(super) const fn omits_leased(&self) -> Option<bool> {
        self.position.omits_leased
    }

    /// Returns the newest revision of the target that this mirror has written or read.
    fn revision(&self) -> Revision {
        self.lock.written.max(self.kept.written)
    }

    /// Reads the stored position. Returns `None` if there is none, if it belongs to another source, or if it takes other
    /// writers' keys for copies while this mirror must spare them.
    pub(super) async fn read_position(&mut self) -> Result<Option<Position>> {
        let found = self.route.to.engine().peek(&self.kept.key).await?;
        self.kept.written = found.as_ref().map_or(Revision::ZERO, |(_, token)| *token);
        let position = found.and_then(|(value, _)| self.route.position(&value));
        let position = position.filter(|position| !(position.unsurveyed && self.spares_others));
        self.ownership = match &position {
            Some(position) => Ownership::read(&self.route, position, self.kept.written).await?,
            None => Ownership::default(),
        };
        self.position = position.clone().unwrap_or_else(|| self.route.begin(Revision::ZERO));
        self.room.position = self.position.write()?.len();
        Ok(position)
    }

    /// Returns whether the target has a position, of whichever source.
    pub(super) fn has_position(&self) -> bool {
        self.kept.written > Revision::ZERO
    }

    /// Returns [`Position::unexplained`] as it is stored.
    pub(super) fn unexplained(&self) -> Option<String> {
        self.position.unexplained.clone()
    }

    pub(super) async fn save_unexplained(&mut self, unexplained: Option<String>) -> Result<()> {
        self.commit(&mut Batch::default(), &Position { unexplained, ..self.position.clone() }).await
    }

    /// Finds out whether others have changed a copy.
    pub(super) async fn review(&mut self) -> Result<Copies> {
        self.ownership.review(&self.route, self.revision(), self.leased != Policy::Copy).await
    }

    /// See [`Ownership::tidy`].
    pub(super) async fn tidy(&mut self) -> Result<bool> {
        self.ownership.tidy(&self.route, self.revision(), self.leased != Policy::Copy).await
    }

    /// Counts the keys that the target had before a survey as copies, except those written at a revision in `foreign`.
    pub(super) fn adopt(&mut self, foreign: &BTreeSet<Revision>) {
        self.ownership.adopt(self.revision(), foreign);
    }

    /// Notes the revision at which a key was listed, or zero if it is absent. Returns whether the mirror may change the key.
    pub(super) fn expect(&mut self, key: &str, revision: Revision) -> bool {
        let may_change = !self.spares_others || revision == Revision::ZERO || self.own().contains(revision);
        if may_change {
            self.expected.insert(self.info.stored_name(key).into_owned(), revision);
        }
        may_change
    }

    fn expected(&self, key: &str) -> Option<Revision> {
        self.expected.get(&*self.info.stored_name(key)).copied()
    }

    /// Writes the changes and their position atomically. If they are too large for one commit, the changes are written
    /// first and the position last. That is safe because the changes are idempotent. Removes from `batch` the changes
    /// that it has skipped to spare another writer's key.
    ///
    /// # Errors
    /// Returns `LockLost` if this mirror no longer holds the lock, and `NotEmpty` if a change would overwrite another
    /// writer's value. Returns `Contention` if the stored position has changed, perhaps through one of this mirror's writes
    /// that appeared to fail. The caller must then reread it and continue from there.
    pub(super) async fn commit(&mut self, batch: &mut Batch, position: &Position) -> Result<()> {
        if self.leased == Policy::Skip && !self.spares_others {
            self.spare_leased_keys(batch).await?;
        }
        let mut ops = batch.ops();
        let mut size = ops.len();
        let mut has_reread = self.reads_first && ops.iter().any(|op| self.expected(op.key()).is_none());
        if has_reread {
            self.skip_foreign_keys(&ops.clone(), &mut ops, batch).await?;
        }
        loop {
            let part: Vec<TxnOp> = ops.iter().take(size).cloned().collect();
            let is_last = part.len() == ops.len();
            let value = if is_last { position } else { &self.position };
            let value = Position { announced: None, ..value.clone() };
            match (self.write(&part, value).await, part.as_slice()) {
                (Ok(true), _) if is_last => break,
                (Ok(true), _) => drop(ops.drain(..part.len())),
                (Ok(false), _) if has_reread => return Err(contention()),
                (Ok(false), _) => {
                    self.skip_foreign_keys(&part, &mut ops, batch).await?;
                    has_reread = true;
                    continue;
                }
                (Err(error), [op]) if is_too_large(&error) => {
                    let named = |error| if is_rejection(&error) { rejected(error, op.key()) } else { error };
                    if !self.write_alone(op).await.map_err(named)? {
                        batch.skip(op.key());
                    }
                    ops.remove(0);
                }
                // A store may also limit the bytes of the values that one commit replaces.
                (Err(error), [_, _, ..]) if is_too_large(&error) => size = part.len() / 2,
                (Err(error), _) if is_rejection(&error) => return Err(self.name_rejected_key(error, &part).await),
                (Err(error), _) => return Err(error),
            }
            has_reread = false;
        }
        if self.expected.len() > MOST_EXPECTED {
            self.expected.clear();
        }
        Ok(())
    }

    /// Removes the deletions of keys that have a lease in the target.
    async fn spare_leased_keys(&self, batch: &mut Batch) -> Result<()> {
        let mut deletions = batch.ops();
        deletions.retain(|op| matches!(op, TxnOp::Delete { .. }));
        let found = self.route.to.get_many(deletions.iter().map(TxnOp::key)).await?;
        for (op, found) in deletions.iter().zip(found) {
            if found.is_some_and(|pair| pair.is_leased()) {
                batch.skip(op.key());
            }
        }
        Ok(())
    }

    /// Rereads the keys of `part`, and removes the changes to skip from `ops` and `batch`.
    async fn skip_foreign_keys(&mut self, part: &[TxnOp], ops: &mut Vec<TxnOp>, batch: &mut Batch) -> Result<()> {
        let skipped = self.reread(part).await?;
        ops.retain(|op| !skipped.contains(op.key()));
        skipped.iter().for_each(|key| batch.skip(key));
        Ok(())
    }

    /// Reads the keys that `ops` would change. Returns those to skip: another writer's key stays if the source has deleted
    /// it, and needs no write if it has the source's value.
    async fn reread(&mut self, ops: &[TxnOp]) -> Result<BTreeSet<String>> {
        let mut skipped = BTreeSet::new();
        let mut damage = Damage::default();
        let found = self.route.to.get_many(ops.iter().map(TxnOp::key)).await?;
        let first_missing = self.own().first_missing();
        self.reads_first =
            self.spares_others && found.iter().flatten().any(|pair| pair.modified_index >= first_missing);
        for (op, found) in ops.iter().zip(found) {
            if self.expect(op.key(), found.as_ref().map_or(Revision::ZERO, |pair| pair.modified_index)) {
                continue;
            }
            skipped.insert(op.key().to_owned());
            if let (TxnOp::Put { key, value, .. }, Some(theirs)) = (op, found)
                && (theirs.value != *value || theirs.lease.is_some())
            {
                damage.add(key, MirrorAction::Overwrite);
            }
        }
        if !skipped.is_empty() {
            two_way::refuse(&self.route).await?;
        }
        damage.refuse()?;
        Ok(skipped)
    }

    /// Adds the offending key to `error`. A backend rejects a transaction as a whole, so this reads each key to find
    /// one whose name is rejected.
    async fn name_rejected_key(&self, error: Error, ops: &[TxnOp]) -> Error {
        if let Some(key) = error.key().map(str::to_owned) {
            return rejected(error, &key);
        }
        for key in ops.iter().map(TxnOp::key) {
            if ops.len() == 1 {
                return rejected(error, key);
            }
            match self.route.to.get_opts(key, GetOptions::default()).await {
                Ok(_) => {}
                Err(error) if is_rejection(&error) => return rejected(error, key),
                Err(_) => break,
            }
        }
        error
    }

    /// Commits `ops` and rewrites the position, even if it is unchanged, so that a delayed earlier write fails its
    /// condition. Returns `false`, and writes nothing, if one of the keys is not as expected.
    async fn write(&mut self, ops: &[TxnOp], mut position: Position) -> Result<bool> {
        self.ownership.write(&mut position);
        let value = position.write()?;
        self.room.position = value.len();
        let mut when = vec![Compare::Held(self.lock.clone()), Compare::Held(self.kept.clone())];
        let guarded = if self.spares_others { ops } else { &[] };
        when.extend(guarded.iter().map(|op| self.is_copy(op.key())));
        let note = Some(Note { key: self.kept.key.clone(), value });
        let txn = Txn { when, then: ops.to_vec(), note, ..Txn::default() };
        let reply = commit_copies(&self.route.to, txn).await?;
        if reply.succeeded {
            self.kept.written = reply.revision;
            self.position = position;
            self.note_commit(guarded, reply.revision);
            return Ok(true);
        }
        self.still_ours().await?;
        let kept = self.route.to.engine().peek(&self.kept.key).await?;
        let is_unchanged = kept.map_or(Revision::ZERO, |(_, written)| written) == self.kept.written;
        if is_unchanged && !guarded.is_empty() { Ok(false) } else { Err(contention()) }
    }

    /// Returns a condition that holds only if the key is absent or a copy. It can also fail for a copy.
    fn is_copy(&self, key: &str) -> Compare {
        match self.expected(key) {
            Some(revision) => txn::modified(key).eq(revision),
            None => txn::modified(key).lt(self.own().first_missing()),
        }
    }

    fn note_commit(&mut self, ops: &[TxnOp], revision: Revision) {
        self.ownership.note_commit(revision);
        for op in ops {
            self.expect(op.key(), if matches!(op, TxnOp::Put { .. }) { revision } else { Revision::ZERO });
        }
    }

    /// Writes one oversized change without the position. Returns `false` if it is skipped, and fails if the key changes
    /// concurrently.
    async fn write_alone(&mut self, op: &TxnOp) -> Result<bool> {
        let ops = std::slice::from_ref(op);
        if !self.reread(ops).await?.is_empty() {
            return Ok(false);
        }
        let modified = self.expected(op.key()).filter(|revision| *revision > Revision::ZERO);
        let when = Precondition { modified, exists: Some(modified.is_some()), ..Precondition::default() };
        let fence = Some(self.lock.clone());
        if let TxnOp::Put { key, value, ttl, .. } = op {
            // If the mirror stops after the put, the next run recognizes the copy by this announcement.
            let announced = Some(Announced { key: key.clone(), value: fingerprint(value) });
            self.write(&[], Position { announced, ..self.position.clone() }).await?;
            let options = PutOptions { when, fence, ttl: *ttl, ..PutOptions::default() };
            let copy = self.route.to.put_opts(key, value.clone(), options).await?;
            self.note_commit(ops, copy.modified_index);
        } else if modified.is_some() {
            let options = DeleteOptions { when, fence, ..DeleteOptions::default() };
            match self.route.to.delete_opts(crate::Target::Key(op.key()), options).await {
                Err(error) if error != ErrorKind::NotFound => return Err(error),
                _ => self.expected.clear(),
            }
        }
        Ok(true)
    }

    async fn still_ours(&self) -> Result<()> {
        let held = self.route.to.engine().peek(&self.lock.key).await?;
        if held.is_some_and(|(_, token)| token == self.lock.written) {
            return Ok(());
        }
        Err(Error::new(ErrorKind::LockLost, "another mirror may write here now; nothing was written"))
    }

    /// Returns whether `other` is the same store as the target, by checking whether it contains this mirror's lock.
    pub(super) async fn is_same_store(&self, other: &Handle) -> Result<bool> {
        let seen = other.engine().peek(&self.lock.key).await?;
        Ok(seen.is_some_and(|(_, token)| token == self.lock.written))
    }
}

fn contention() -> Error {
    Error::new(ErrorKind::Contention, "the target was changed under the mirror; it continues from the stored position")
}

fn is_too_large(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge { .. })
}

fn is_rejection(error: &Error) -> bool {
    is_too_large(error) || *error == ErrorKind::InvalidArgument
}

/// Adds the key and advice to `error`. Correcting the source is not enough, because a resumed run reads the same
/// revision again.
fn rejected(error: Error, key: &str) -> Error {
    error.with_key(key).with_advice(&format!("after you delete or correct this key in the source, {COMPARE_ADVICE}"))
}
