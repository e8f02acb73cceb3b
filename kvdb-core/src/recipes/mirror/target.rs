//! The target store. Changes and the position are written in one commit, with conditions so that only one mirror writes.

use super::batch::{Batch, Room};
use super::decision::COMPARE_ADVICE;
use super::position::Position;
use super::route::Route;
use crate::engine::for_recipes::directory;
use crate::types::Note;
use crate::{
    Bytes, CallOptions, Compare, Error, ErrorKind, Fence, GetOptions, Handle, KvPair, Kvdb, Precondition, PutOptions,
    Result, Revision, Txn, TxnOp,
};

/// The name of this recipe in the lock and in the key of the position.
pub(super) const RECIPE: &str = "mirror";

pub(super) struct Target {
    to: Handle,
    /// The fence of this mirror's lock.
    lock: Fence,
    /// The position's key and the revision of its last write, which is zero if the key does not exist.
    kept: Fence,
    /// The position as of that write. It is only meaningful once the target has a position of this source.
    position: Position,
    room: Room,
}

impl Target {
    pub(super) fn new(route: &Route, lock: Fence) -> Result<Self> {
        let Route { to, prefix, .. } = route;
        let position = route.begin(Revision::ZERO);
        let key = to.engine().note_key(RECIPE, prefix)?;
        let room = Room::new(&to.limits(), &to.info().domain, [&lock.key, &key], &key, position.write()?.len());
        let kept = Fence::new(key, Revision::ZERO, Revision::ZERO);
        Ok(Self { to: to.clone(), lock, kept, position, room })
    }

    /// Returns the name of the lock. Each mirrored directory has its own.
    pub(super) fn lock_name(prefix: &str) -> String {
        format!("kvdb-{RECIPE}/{}", directory(prefix))
    }

    pub(super) fn room(&self) -> &Room {
        &self.room
    }

    /// Returns whether the mirror may have written `copy` without its position, because they don't fit in one commit.
    pub(super) fn may_lack_position(&self, copy: &KvPair) -> bool {
        copy.modified_index > self.position.own(self.kept.written)
            && !Batch::of(copy.key.clone(), Some(copy.value.clone()), &self.room).fits(&self.room)
    }

    /// Reads the stored position. Returns `None` if there is none, or if it belongs to another source.
    pub(super) async fn read_position(&mut self, route: &Route) -> Result<Option<Position>> {
        let found = self.to.engine().peek(&self.kept.key).await?;
        self.kept.written = found.as_ref().map_or(Revision::ZERO, |(_, token)| *token);
        let position = found.and_then(|(value, _)| route.position(&value));
        self.position = position.clone().unwrap_or_else(|| route.begin(Revision::ZERO));
        Ok(position)
    }

    /// Returns whether the target has a position, of whichever source.
    pub(super) fn has_position(&self) -> bool {
        self.kept.written > Revision::ZERO
    }

    /// Saves the position at the start of a comparison. The comparison is about to visit every key of the target, so they
    /// all count as the mirror's own from now on.
    pub(super) async fn begin(&mut self, position: &Position) -> Result<()> {
        self.write(Vec::new(), position.clone()).await
    }

    /// Writes the changes and their position atomically. If they are too large for one commit, the changes are written
    /// first and the position last. That is safe because the changes are idempotent.
    ///
    /// # Errors
    /// Returns `LockLost` if this mirror no longer holds the lock. Returns `Contention` if the stored position has
    /// changed, perhaps through one of this mirror's writes that appeared to fail. The caller must then reread it and
    /// continue from there.
    pub(super) async fn commit(&mut self, batch: &Batch, position: &Position) -> Result<()> {
        let mut ops = batch.ops();
        // A commit that copies no key must not adopt the keys that others have written since the last copy.
        let copies = ops.iter().any(|op| matches!(op, TxnOp::Put { .. }));
        let committed = (!copies).then(|| self.position.own(self.kept.written));
        if !batch.fits(&self.room)
            && let Some((key, value)) = batch.only()
        {
            self.alone(key, value)
                .await
                .map_err(|error| if is_rejection(&error) { rejected(error, key) } else { error })?;
            ops.clear();
        }
        let mut size = ops.len();
        loop {
            let is_last = size >= ops.len();
            let mut value = if is_last { position.clone() } else { self.position.clone() };
            value.committed = committed;
            match self.write(ops.iter().take(size).cloned().collect(), value).await {
                // A store may also limit the bytes of the values that one commit replaces.
                Err(error) if size > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => size /= 2,
                Ok(()) if !is_last => drop(ops.drain(..size)),
                Err(error) if is_rejection(&error) => {
                    ops.truncate(size);
                    return Err(self.name_rejected_key(error, &ops).await);
                }
                result => return result,
            }
        }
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
            match self.to.get_opts(key, GetOptions::default()).await {
                Ok(_) => {}
                Err(error) if is_rejection(&error) => return rejected(error, key),
                Err(_) => break,
            }
        }
        error
    }

    /// Commits `ops` and rewrites the position, even if it is unchanged, so that a delayed earlier write fails its
    /// condition.
    async fn write(&mut self, ops: Vec<TxnOp>, position: Position) -> Result<()> {
        let txn = Txn {
            when: vec![Compare::Held(self.lock.clone()), Compare::Held(self.kept.clone())],
            then: ops,
            note: Some(Note { key: self.kept.key.clone(), value: position.write()? }),
            ..Txn::default()
        };
        let reply = self.to.txn_opts(txn, CallOptions::default()).await?;
        if reply.succeeded {
            self.kept.written = reply.revision;
            self.position = position;
            return Ok(());
        }
        self.still_ours().await?;
        Err(Error::new(ErrorKind::Contention, "the position of the mirror was changed; it continues from the new one"))
    }

    /// Writes one oversized change without the position. A put fails if the key changes concurrently.
    async fn alone(&self, key: &str, value: Option<&Bytes>) -> Result<()> {
        let fence = Some(self.lock.clone());
        let Some(value) = value else {
            let options = crate::DeleteOptions { fence, ..crate::DeleteOptions::default() };
            return match self.to.delete_opts(crate::Target::Key(key), options).await {
                Err(error) if *error.kind() != ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            };
        };
        let when = match self.to.get_opts(key, GetOptions::default()).await? {
            Some(pair) => Precondition { modified: Some(pair.modified_index), ..Precondition::default() },
            None => Precondition { exists: Some(false), ..Precondition::default() },
        };
        let options = PutOptions { when, fence, ..PutOptions::default() };
        self.to.put_opts(key, value.clone(), options).await.map(drop)
    }

    async fn still_ours(&self) -> Result<()> {
        let held = self.to.engine().peek(&self.lock.key).await?;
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

fn is_rejection(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::TooLarge { .. } | ErrorKind::InvalidArgument)
}

/// Adds the key and advice to `error`. Correcting the source is not enough, because a resumed run reads the same
/// revision again.
fn rejected(error: Error, key: &str) -> Error {
    error.with_key(key).with_advice(&format!("after you delete or correct this key in the source, {COMPARE_ADVICE}"))
}
