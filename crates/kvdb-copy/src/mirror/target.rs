//! The target store. Changes and the position are written in one commit, with conditions so that only one mirror writes,
//! and only over its own copies.

use std::collections::{BTreeSet, HashMap, VecDeque};

use kvdb_core::for_recipes::{Change, Expected, Part, Value, Writer, directory, is_too_large, with};
use kvdb_core::{
    Compare, Error, ErrorKind, Fence, GetOptions, Handle, Info, Kvdb, KvdbExt as _, Note, Refusal, Result, Revision,
    Txn,
};

use super::assessment::Damage;
use super::batch::{Batch, Room};
use super::decision::COMPARE_ADVICE;
use super::leased::Policy;
use super::ownership::{Copies, Ownership};
use super::position::{Announced, Position, fingerprint};
use super::revisions::Revisions;
use super::route::Route;
use super::{MirrorAction, Settings, two_way};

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
    pub(super) position: Position,
    pub(super) room: Room,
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

    pub(super) const fn own(&self) -> &Revisions {
        self.ownership.own()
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
        let position = position.filter(|position| !(position.is_unassessed && self.spares_others));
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

    /// Counts the keys that the target had before an assessment as copies, except those written at a revision in `foreign`.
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
        let to = self.route.to.clone();
        let position = &Position { announced: None, ..position.clone() };
        let change =
            |(key, value): (&String, &Option<Value>)| Change::new(key.clone(), value.clone(), self.expectation(key));
        let mut changes: Vec<Change> = batch.changes().iter().map(change).collect();
        let mut has_reread = self.reads_first && changes.iter().any(|change| self.expected(&change.key).is_none());
        if has_reread {
            changes = self.reread(changes, batch).await?;
        }
        let mut writer = Writer::new(&to, changes).atomic_if_possible();
        loop {
            match self.write(&mut writer, position).await {
                Ok(Part::Written { .. }) if writer.pending().is_empty() => break,
                Ok(Part::Written { .. }) => has_reread = false,
                Ok(Part::Conflict(_)) if has_reread => return Err(contention()),
                Ok(Part::Conflict(changes)) => {
                    writer.retry(self.reread(changes, batch).await?);
                    has_reread = true;
                }
                Err(error)
                    if is_too_large(&error)
                        && let Some(change) = writer.take_next() =>
                {
                    let key = change.key.clone();
                    let written = self.write_alone(change, error, batch).await;
                    written.map_err(|error| if is_rejection(&error) { rejected(error, &key) } else { error })?;
                    has_reread = false;
                }
                Err(error) if is_rejection(&error) => {
                    return Err(self.name_rejected_key(error, writer.pending()).await);
                }
                Err(error) => return Err(error),
            }
        }
        if self.expected.len() > MOST_EXPECTED {
            self.expected.clear();
        }
        Ok(())
    }

    /// Removes the deletions of keys that have a lease in the target.
    async fn spare_leased_keys(&self, batch: &mut Batch) -> Result<()> {
        let deletions = batch.changes().iter().filter(|(_, value)| value.is_none());
        let keys: Vec<String> = deletions.map(|(key, _)| key.clone()).collect();
        for (key, found) in keys.iter().zip(self.route.to.get_many(&keys).await?) {
            if found.is_some_and(|pair| pair.is_leased()) {
                batch.skip(key);
            }
        }
        Ok(())
    }

    /// Reads the keys of `changes`, and returns the changes with what they must expect now. Removes those of other writers' keys,
    /// also from `batch`: such a key stays if the source has deleted it, and needs no write if it has the source's value.
    async fn reread(&mut self, changes: Vec<Change>, batch: &mut Batch) -> Result<Vec<Change>> {
        let mut damage = Damage::default();
        let found = self.route.to.get_many(changes.iter().map(|change| &change.key)).await?;
        let first_missing = self.own().first_missing();
        self.reads_first =
            self.spares_others && found.iter().flatten().any(|pair| pair.modified_index >= first_missing);
        let count = changes.len();
        let mut remaining = Vec::new();
        for (change, found) in changes.into_iter().zip(found) {
            if self.expect(&change.key, found.as_ref().map_or(Revision::ZERO, |pair| pair.modified_index)) {
                remaining.push(Change { expected: self.expectation(&change.key), ..change });
                continue;
            }
            batch.skip(&change.key);
            if let (Some(ours), Some(theirs)) = (change.written(), found)
                && (theirs.value != ours.bytes || theirs.lease.is_some())
            {
                damage.add(&change.key, MirrorAction::Overwrite);
            }
        }
        if remaining.len() < count {
            two_way::refuse(&self.route).await?;
        }
        damage.refuse()?;
        Ok(remaining)
    }

    /// Adds the offending key to `error`. A backend rejects a transaction as a whole, so this reads each key to find
    /// one whose name is rejected.
    async fn name_rejected_key(&self, error: Error, changes: &VecDeque<Change>) -> Error {
        if let Some(key) = error.key().map(str::to_owned) {
            return rejected(error, &key);
        }
        for Change { key, .. } in changes {
            if changes.len() == 1 {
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

    /// Commits the writer's next part. The last part has `position`. Any other rewrites the stored one, so that a delayed earlier
    /// write fails its condition. Returns a conflict only if one of the keys is not as expected.
    async fn write(&mut self, writer: &mut Writer<'_, Handle>, position: &Position) -> Result<Part> {
        let mut sent = position.clone();
        let frame = |is_last| {
            sent = if is_last { position.clone() } else { Position { announced: None, ..self.position.clone() } };
            self.ownership.write(&mut sent);
            let value = sent.write()?;
            self.room.position = value.len();
            let when = vec![Compare::Held(self.lock.clone()), Compare::Held(self.kept.clone())];
            Ok(with!(Txn::default(), when, note = Some(Note { key: self.kept.key.clone(), value })))
        };
        let part = writer.next_with(frame).await?;
        match &part {
            Part::Written { changes, revision } => {
                self.kept.written = *revision;
                self.position = sent;
                self.note_commit(if self.spares_others { changes } else { &[] }, *revision);
            }
            Part::Conflict(changes) => {
                if !self.is_locked_in(&self.route.to).await? {
                    let message = "another mirror may write here now; nothing was written";
                    return Err(Error::new(ErrorKind::LockLost, message));
                }
                let kept = self.route.to.engine().peek(&self.kept.key).await?;
                let is_unchanged = kept.map_or(Revision::ZERO, |(_, written)| written) == self.kept.written;
                if !is_unchanged || !self.spares_others || changes.is_empty() {
                    return Err(contention());
                }
            }
        }
        Ok(part)
    }

    /// Returns a state that only an absent key or a copy can be in. A copy may also be in another state.
    fn expectation(&self, key: &str) -> Expected {
        match self.expected(key) {
            _ if !self.spares_others => Expected::Anything,
            Some(revision) => Expected::revision(revision),
            None => Expected::OlderThan(self.own().first_missing()),
        }
    }

    fn note_commit(&mut self, changes: &[Change], revision: Revision) {
        self.ownership.note_commit(revision);
        for change in changes {
            self.expect(&change.key, if change.written().is_some() { revision } else { Revision::ZERO });
        }
    }

    /// Writes one change without the position, because the two are `too_large` for one commit. Fails if the key changes
    /// concurrently.
    async fn write_alone(&mut self, change: Change, too_large: Error, batch: &mut Batch) -> Result<()> {
        let to = self.route.to.clone();
        let Some(mut change) = self.reread(vec![change], batch).await?.pop() else { return Ok(()) };
        change.expected = Expected::revision(self.expected(&change.key).unwrap_or_default());
        if let Some(value) = &change.value {
            // If the mirror stops after the put, the next run recognizes the copy by this announcement.
            let announced = Some(Announced { key: change.key.clone(), value: fingerprint(&value.bytes) });
            self.write(&mut Writer::new(&to, []), &Position { announced, ..self.position.clone() }).await?;
        }
        match Writer::new(&to, [change]).next_alone(too_large, Some(self.lock.clone())).await? {
            Part::Written { changes, revision } => self.note_commit(&changes, revision),
            Part::Conflict(_) => return Err(contention()),
        }
        Ok(())
    }

    /// Returns whether `store` has this mirror's lock. Only the target can have it, whichever handle is used.
    pub(super) async fn is_locked_in(&self, store: &Handle) -> Result<bool> {
        let seen = store.engine().peek(&self.lock.key).await?;
        Ok(seen.is_some_and(|(_, token)| token == self.lock.written))
    }
}

fn contention() -> Error {
    Error::new(ErrorKind::Contention, "the target was changed under the mirror; it continues from the stored position")
}

fn is_rejection(error: &Error) -> bool {
    is_too_large(error) || *error == ErrorKind::InvalidArgument
}

/// Adds the key and advice to `error`. Correcting the source is not enough, because a resumed run reads the same
/// revision again.
fn rejected(error: Error, key: &str) -> Error {
    error
        .with_key(key)
        .with_advice("delete or correct this key in the source")
        .refused(Refusal::NeedsComparison, COMPARE_ADVICE)
}
