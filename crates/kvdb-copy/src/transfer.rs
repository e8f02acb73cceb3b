//! Copies and moves keys (contract 13.21). It writes only the new keys, and deletes only keys whose copy was written.

use std::collections::HashMap;
use std::sync::Arc;

use kvdb_core::for_recipes::{Change, Expected, KEYS_PER_PART, Part, Value, Writer, directory, is_too_large};
use kvdb_core::{Error, ErrorKind, Handle, KvPair, Kvdb, KvdbExt, Result, txn};

/// Copies or moves a key or a directory within a store.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # kv.put("staging/color", "red").await?;
/// let moved = kvdb::recipes::Transfer::tree(&kv, "staging", "live").rename().await?;
/// assert_eq!((moved.keys, moved.is_atomic), (1, true));
/// # Ok(()) }
/// ```
#[derive(Clone, derive_more::Debug)]
#[must_use = "call `copy` or `rename`"]
pub struct Transfer {
    kv: Handle,
    from: String,
    to: String,
    is_tree: bool,
    overwrites: bool,
    resumes: bool,
    #[debug("..")]
    on_progress: Arc<dyn Fn(&TransferProgress) + Send + Sync>,
}

/// The progress of a [`Transfer`] that needs several transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferProgress {
    /// The number of keys in the source.
    pub keys: u64,
    /// The number of keys that have been copied, including by an earlier run.
    pub copied: u64,
    /// The number of keys that a move has deleted from the source.
    pub deleted: u64,
}

/// The result of a [`Transfer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transferred {
    /// The number of keys that were copied or moved.
    pub keys: u64,
    /// Whether the transfer ran as a single transaction. If not, all keys were copied before any were deleted, and
    /// readers may have seen a partial copy.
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
    /// Prepares to transfer a single key. This does not contact the store.
    pub fn key(kv: &Handle, from: &str, to: &str) -> Self {
        let [from, to] = [from, to].map(|name| kv.info().stored_name(name).into_owned());
        let on_progress = Arc::new(|_: &TransferProgress| {});
        Self { kv: kv.clone(), from, to, is_tree: false, overwrites: false, resumes: false, on_progress }
    }

    /// Prepares to transfer all keys below a directory, keeping any other keys below `to`. This does not contact the
    /// store.
    pub fn tree(kv: &Handle, from: &str, to: &str) -> Self {
        let key = Self::key(kv, from, to);
        Self { from: directory(&key.from).into_owned(), to: directory(&key.to).into_owned(), is_tree: true, ..key }
    }

    /// Sets whether existing keys are overwritten. By default they are not.
    pub const fn overwrite(mut self, overwrites: bool) -> Self {
        self.overwrites = overwrites;
        self
    }

    /// Resumes an interrupted directory transfer. This has no effect when you transfer a single key.
    ///
    /// A target key counts as already copied if it is permanent and has the same value as its source key. However, if
    /// the directory has at most 1,000 keys and fits in one transaction, existing target keys still cause
    /// `AlreadyExists`, unless you are finishing a move in which every key has already been copied.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// # kv.put("staging/color", "red").await?;
    /// let transfer = kvdb::recipes::Transfer::tree(&kv, "staging", "live").resume();
    /// transfer.on_progress(|done| println!("{} of {} keys", done.copied, done.keys)).rename().await?;
    /// # Ok(()) }
    /// ```
    pub const fn resume(mut self) -> Self {
        self.resumes = self.is_tree;
        self
    }

    /// Sets a callback that runs before each transaction if the transfer needs more than one. It must not block.
    pub fn on_progress(mut self, callback: impl Fn(&TransferProgress) + Send + Sync + 'static) -> Self {
        self.on_progress = Arc::new(callback);
        self
    }

    /// Copies the keys. Jobs that were added in SQL to a queue in the source directory first become keys there, even if the copy
    /// then fails.
    ///
    /// # Errors
    /// Before it copies any key, this method checks for the following errors:
    ///
    /// - `NotFound`: The source has no keys.
    /// - `AlreadyExists`: A target key exists, and neither [`Transfer::overwrite`] nor [`Transfer::resume`] allows it.
    /// - `InvalidArgument`: The source and the target overlap, or a source key has a lease or a TTL, or the handle
    ///   cannot address a source key because of `trim_slashes`.
    ///
    /// Returns `Modified` if another writer changes one of the keys before it is copied. A copy that needs several
    /// transactions doesn't notice a write to a key that it has already copied, and succeeds. If a transfer fails
    /// partway, the error message says how many keys were transferred. See also the [common errors](kvdb_core::Kvdb#errors).
    ///
    /// # Cancel safety
    /// If you drop the future, the copy may be incomplete, but no value is lost. Use [`Transfer::resume`] to finish it.
    pub async fn copy(self) -> Result<Transferred> {
        self.run(Step::Copy).await
    }

    /// Moves the keys.
    ///
    /// # Errors
    /// Returns the same errors as [`Transfer::copy`]. If a source key is written after it has been copied, the move
    /// fails with `Modified` and does not delete that key. In ZooKeeper's plain layout, the move can also fail with
    /// `NotEmpty` if a source key has keys below it.
    ///
    /// # Cancel safety
    /// If you drop the future, the move may be incomplete, but no value is lost. Use [`Transfer::resume`] to finish it.
    pub async fn rename(self) -> Result<Transferred> {
        self.run(Step::Move).await
    }

    async fn run(&self, step: Step) -> Result<Transferred> {
        if self.is_tree {
            kvdb_recipes::internal::empty_inbox(&self.kv, &self.from).await?;
        }
        let (pairs, copied) = self.read().await?;
        let (old, new) = pairs.split_at(copied);
        let done = |is_atomic| Transferred { keys: pairs.len() as u64, is_atomic };
        let continues = !old.is_empty() && (pairs.len() > KEYS_PER_PART || (step == Step::Move && new.is_empty()));
        if !continues {
            match (self.at_once(&pairs, step).await, old.first()) {
                (Err(error), _) if is_too_large(&error) => {}
                // A transfer this small is atomic, so the existing key cannot be left over from an interrupted run.
                (Err(error), Some(pair)) if *error.kind() == ErrorKind::Modified => return Err(self.exists(pair)),
                (applied, _) => return applied.map(|()| done(true)),
            }
        }
        self.in_parts(new, pairs.len(), Step::Copy).await?;
        if step == Step::Move {
            self.in_parts(&pairs, pairs.len(), Step::Delete).await?;
        }
        Ok(done(false))
    }

    fn target(&self, pair: &KvPair) -> String {
        format!("{}{}", self.to, pair.key.strip_prefix(&self.from).unwrap_or_default())
    }

    fn exists(&self, pair: &KvPair) -> Error {
        Error::new(ErrorKind::AlreadyExists, "this run wrote nothing").with_key(self.target(pair))
    }

    /// Reads the source keys and runs every check that is possible before writing. Returns the pairs, with those that
    /// have already been copied first, and the number of such pairs.
    async fn read(&self) -> Result<(Vec<KvPair>, usize)> {
        let (kv, from, to) = (&self.kv, &self.from, &self.to);
        if from == to || (self.is_tree && (from.starts_with(to) || to.starts_with(from))) {
            return Err(Error::invalid("the source and the target overlap; name another target").with_key(to));
        }
        let pairs = if self.is_tree { kv.list(from).await? } else { Vec::from_iter(kv.get(from).await?) };
        if pairs.is_empty() {
            let message = if self.is_tree { "the directory has no keys" } else { "the key does not exist" };
            return Err(Error::new(ErrorKind::NotFound, message).with_key(from));
        }
        // Keep a target key's value only if the key could be a copy from an earlier run.
        let as_copy = |pair: KvPair| (pair.key, (self.resumes && pair.lease.is_none()).then_some(pair.value));
        let mut taken: HashMap<_, _> = match (self.overwrites, self.is_tree) {
            (true, _) => HashMap::new(),
            (false, true) => kv.list(to).names().await?.into_iter().map(|name| (name, None)).collect(),
            (false, false) => kv.get(to).await?.map(as_copy).into_iter().collect(),
        };
        if self.resumes && pairs.iter().any(|pair| taken.contains_key(&self.target(pair))) {
            taken = kv.list(to).await?.into_iter().map(as_copy).collect();
        }
        let info = kv.info();
        for pair in &pairs {
            let target = self.target(pair);
            if info.stored_name(&pair.key) != pair.key {
                let message = "this key cannot be named with `trim_slashes=true`; open the store without that option";
                return Err(Error::invalid(message).with_key(&pair.key));
            }
            if pair.lease.is_some() {
                return Err(Error::invalid("it has a TTL or a lease, which its copy would outlive").with_key(&pair.key));
            }
            if taken.get(&target).is_some_and(|copy| copy.as_ref() != Some(&pair.value)) {
                return Err(self.exists(pair));
            }
            kv.engine().check_target(kvdb_core::Target::Key(&target))?;
        }
        let (mut pairs, new): (Vec<_>, Vec<_>) =
            pairs.into_iter().partition(|pair| taken.contains_key(&self.target(pair)));
        let copied = pairs.len();
        pairs.extend(new);
        Ok((pairs, copied))
    }

    fn copy_of(&self, pair: &KvPair) -> Change {
        let expected = if self.overwrites { Expected::Anything } else { Expected::Absent };
        Change::new(self.target(pair), Some(Value::permanent(pair.value.clone())), expected)
    }

    fn changes(&self, pairs: &[KvPair], step: Step) -> Vec<Change> {
        let deletion = |pair: &KvPair| Change::new(pair.key.clone(), None, Expected::WrittenAt(pair.modified_index));
        let requiring = |change, condition| Change { requires: Some(Box::new(condition)), ..change };
        let is_unchanged = |pair: &KvPair| txn::modified(&*pair.key).eq(pair.modified_index);
        match step {
            Step::Copy => pairs.iter().map(|pair| requiring(self.copy_of(pair), is_unchanged(pair))).collect(),
            // Without this condition, two moves in opposite directions could delete both keys.
            Step::Delete => {
                pairs.iter().map(|pair| requiring(deletion(pair), txn::present(self.target(pair)))).collect()
            }
            Step::Move => pairs.iter().flat_map(|pair| [self.copy_of(pair), deletion(pair)]).collect(),
        }
    }

    fn check(&self, part: &Part) -> Result<()> {
        match part {
            Part::Written { .. } => Ok(()),
            Part::Conflict(_) => {
                Err(Error::new(ErrorKind::Modified, "somebody wrote one of the keys meanwhile").with_key(&self.from))
            }
        }
    }

    async fn at_once(&self, pairs: &[KvPair], step: Step) -> Result<()> {
        self.check(&Writer::new(&self.kv, self.changes(pairs, step)).all_at_once().await?)
    }

    /// Applies `step` in several transactions. `all` counts the keys of an earlier run too.
    async fn in_parts(&self, pairs: &[KvPair], all: usize, step: Step) -> Result<()> {
        let mut writer = Writer::new(&self.kv, self.changes(pairs, step));
        while let left @ 1.. = writer.pending().len() {
            let keys = all as u64;
            let done = (all - left) as u64;
            (self.on_progress)(&match step {
                Step::Copy => TransferProgress { keys, copied: done, deleted: 0 },
                Step::Delete | Step::Move => TransferProgress { keys, copied: keys, deleted: done },
            });
            // Yield so that the caller can cancel, even if the store's calls always complete immediately.
            tokio::task::yield_now().await;
            if let Err(error) = writer.next().await.and_then(|part| part.iter().try_for_each(|part| self.check(part))) {
                let state = if step == Step::Copy {
                    "were copied, and none deleted"
                } else {
                    "were deleted, after all were copied"
                };
                let next = if self.resumes { "; run it again to continue" } else { "" };
                let message = format!("{done} of {all} keys {state}, and {left} are left{next}");
                return Err(Error::new(error.kind().clone(), message).with_retry(error.retry()).with_source(error));
            }
        }
        Ok(())
    }
}
