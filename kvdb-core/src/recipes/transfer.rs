//! Copies and moves keys (contract 13.21). It writes only the new keys, and deletes only keys whose copy was written.

use std::collections::HashSet;

use crate::engine::for_recipes::directory;
use crate::{Error, ErrorKind, Handle, KvPair, Kvdb, KvdbExt, Result, txn};

/// A copy or a move of a key, or of a directory.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("staging/color", "red").await?;
/// let moved = kvdb::recipes::Transfer::tree(&kv, "staging", "live").rename().await?;
/// assert_eq!((moved.keys, moved.is_atomic), (1, true));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "call `copy` or `rename`"]
pub struct Transfer {
    kv: Handle,
    from: String,
    to: String,
    is_tree: bool,
    overwrites: bool,
}

/// The result of a [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transferred {
    /// The number of keys.
    pub keys: u64,
    /// Whether it was one transaction. Otherwise all keys were copied first, and readers could see a part of them.
    pub is_atomic: bool,
}

/// What a transaction does with its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Copy,
    Delete,
    Move,
}

impl Transfer {
    /// For one key. Sends nothing.
    pub fn key(kv: &Handle, from: &str, to: &str) -> Self {
        let [from, to] = [from, to].map(|name| kv.info().stored_name(name).into_owned());
        Self { kv: kv.clone(), from, to, is_tree: false, overwrites: false }
    }

    /// For all keys below a directory. Other keys below `to` stay. Sends nothing.
    pub fn tree(kv: &Handle, from: &str, to: &str) -> Self {
        let key = Self::key(kv, from, to);
        Self { from: directory(&key.from).into_owned(), to: directory(&key.to).into_owned(), is_tree: true, ..key }
    }

    /// Sets whether existing keys are overwritten. By default they are not.
    pub const fn overwrite(mut self, overwrites: bool) -> Self {
        self.overwrites = overwrites;
        self
    }

    /// Copies the keys.
    ///
    /// # Errors
    /// Before anything is written: `NotFound` without keys, `AlreadyExists`, and `InvalidArgument` for a key with a lease or
    /// directories that contain each other. `Modified` if somebody wrote one of the keys meanwhile. The message tells if a
    /// part was done.
    ///
    /// # Cancel safety
    /// If the future is dropped, a part of the keys may be copied. No value is lost.
    pub async fn copy(self) -> Result<Transferred> {
        self.run(Step::Copy).await
    }

    /// Moves the keys.
    ///
    /// # Errors
    /// As [`Transfer::copy`]. A key that was written after it was copied is not deleted.
    ///
    /// # Cancel safety
    /// As [`Transfer::copy`].
    pub async fn rename(self) -> Result<Transferred> {
        self.run(Step::Move).await
    }

    async fn run(&self, step: Step) -> Result<Transferred> {
        let pairs = self.read().await?;
        let done = |is_atomic| Transferred { keys: pairs.len() as u64, is_atomic };
        match self.apply(&pairs, step).await {
            Err(error) if matches!(error.kind(), ErrorKind::TooLarge { .. }) => {}
            applied => return applied.map(|()| done(true)),
        }
        self.in_parts(&pairs, Step::Copy).await?;
        if step == Step::Move {
            self.in_parts(&pairs, Step::Delete).await?;
        }
        Ok(done(false))
    }

    fn target(&self, pair: &KvPair) -> String {
        format!("{}{}", self.to, pair.key.strip_prefix(&self.from).unwrap_or_default())
    }

    /// Reads the keys, and checks all that can be checked before a write.
    async fn read(&self) -> Result<Vec<KvPair>> {
        let (kv, from, to) = (&self.kv, &self.from, &self.to);
        if from == to || (self.is_tree && (from.starts_with(to) || to.starts_with(from))) {
            return Err(Error::invalid("the source and the target overlap; name another target").with_key(to));
        }
        let pairs = if self.is_tree { kv.list(from).await? } else { Vec::from_iter(kv.get(from).await?) };
        if pairs.is_empty() {
            return Err(Error::new(ErrorKind::NotFound, "there is nothing to copy").with_key(from));
        }
        let taken: HashSet<String> = match (self.overwrites, self.is_tree) {
            (true, _) => HashSet::new(),
            (false, true) => kv.list(to).names().await?.into_iter().collect(),
            (false, false) => kv.get(to).await?.map(|pair| pair.key).into_iter().collect(),
        };
        for pair in &pairs {
            let target = self.target(pair);
            if pair.lease.is_some() {
                return Err(Error::invalid("it has a TTL or a lease, which its copy would outlive").with_key(&pair.key));
            }
            if taken.contains(&target) {
                return Err(Error::new(ErrorKind::AlreadyExists, "nothing was written").with_key(target));
            }
            kv.engine().check_target(crate::Target::Key(&target))?;
        }
        Ok(pairs)
    }

    async fn apply(&self, pairs: &[KvPair], step: Step) -> Result<()> {
        let mut all = self.kv.txn();
        for pair in pairs {
            all = all.when(txn::modified(&*pair.key).eq(pair.modified_index));
            if step != Step::Delete {
                all = all.then(txn::put(self.target(pair), &pair.value));
                if !self.overwrites {
                    all = all.when(txn::absent(self.target(pair)));
                }
            }
            if step != Step::Copy {
                all = all.then(txn::delete(&*pair.key));
            }
        }
        if all.await?.succeeded {
            return Ok(());
        }
        Err(Error::new(ErrorKind::Modified, "somebody wrote one of the keys meanwhile").with_key(&self.from))
    }

    /// Halves the size of a transaction until the store takes it. `TooLarge` means that nothing was written.
    async fn in_parts(&self, pairs: &[KvPair], step: Step) -> Result<()> {
        let (mut rest, mut size) = (pairs, (self.kv.limits().batch_ops / 3).max(1));
        while !rest.is_empty() {
            let (part, later) = rest.split_at(size.min(rest.len()));
            match self.apply(part, step).await {
                Ok(()) => rest = later,
                Err(error) if part.len() > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => {
                    size = part.len() / 2
                }
                Err(error) => {
                    let (done, all) = (pairs.len() - rest.len(), pairs.len());
                    let state = if step == Step::Copy {
                        "were copied, and none deleted"
                    } else {
                        "were deleted, after all were copied"
                    };
                    let message = format!("{done} of {all} keys {state}");
                    return Err(Error::new(error.kind().clone(), message).with_retry(error.retry()).with_source(error));
                }
            }
        }
        Ok(())
    }
}
