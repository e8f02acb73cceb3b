//! Adds jobs: with a due time (contract 13.36), a priority (13.46), a record (13.43), a key (13.42) or a group (13.47).

use std::time::{Duration, SystemTime};

use kvdb_core::for_recipes::{to_json, with};
use kvdb_core::{
    Error, ErrorKind, IntoValue, KvAction, KvPair, Kvdb, KvdbExt as _, Result, Retry, Tx, Txn, TxnOp, TxnResult, txn,
};
use serde::Serialize;
use tokio::time::Instant;

use super::layout::{IdOptions, JobKeys, KeyEntry};
use super::{Priority, Queue};

const MOST_KEY_BYTES: usize = 1024;

/// A put is repeated only if its job's record would outlive the repetition by this long, which allows for a slow request and for
/// clocks that differ.
const REPEAT_MARGIN: Duration = Duration::from_secs(30);

/// A builder for adding jobs with options.
///
/// Start with [`Queue::after`], [`at`](Queue::at), [`priority`](Queue::priority), [`group`](Queue::group), [`keep_finished`](Queue::keep_finished)
/// or [`with_key`](Queue::with_key), add further options in any order, and end with a `put` method:
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
/// use kvdb::recipes::{Priority, Queue};
///
/// let exports = Queue::new(&kv, "exports");
/// let export = exports.with_key("export/7").priority(Priority::High).keep_finished(Duration::from_hours(24));
/// let id = export.put_value(&7).await?;
/// # assert_eq!(exports.job(&id).await?.unwrap().priority, Priority::High);
/// # Ok(()) }
/// ```
///
/// `K` is `String` if the job has a key.
#[derive(Clone, Copy, Debug)]
#[must_use = "this adds no job until one of its puts is called"]
pub struct NewJob<'a, K = ()> {
    queue: &'a Queue,
    due: Due,
    options: IdOptions<'a>,
    key: K,
}

/// The builder that [`Queue::after`] and [`Queue::at`] return.
pub type Delayed<'a> = NewJob<'a>;

#[derive(Clone, Copy, Debug)]
enum Due {
    After(Duration),
    At(SystemTime),
}

/// Where a new job is stored.
struct Place {
    id: String,
    key: String,
}

impl<'a, K> NewJob<'a, K> {
    /// See [`Queue::after`].
    pub const fn after(mut self, delay: Duration) -> Self {
        self.due = Due::After(delay);
        self
    }

    /// See [`Queue::at`].
    pub const fn at(mut self, time: SystemTime) -> Self {
        self.due = Due::At(time);
        self
    }

    /// See [`Queue::priority`].
    pub const fn priority(mut self, priority: Priority) -> Self {
        self.options.priority = priority;
        self
    }

    /// See [`Queue::keep_finished`].
    pub const fn keep_finished(mut self, period: Duration) -> Self {
        self.options.kept_for = period;
        self
    }

    /// See [`Queue::group`].
    pub const fn group(mut self, group: &'a str) -> Self {
        self.options.group = Some(group);
        self
    }

    fn place(&self, key: Option<&str>) -> Place {
        let engine = self.queue.kv.engine();
        let id = match self.due {
            Due::After(delay) => engine.job_id_after(delay),
            Due::At(time) => engine.job_id_at(time),
        };
        let id = self.options.add_to(id, key);
        let is_delayed = !matches!(self.due, Due::After(Duration::ZERO));
        Place { key: self.queue.layout().new_job(&id, is_delayed), id }
    }
}

impl<'a> NewJob<'a> {
    pub(super) const fn new(queue: &'a Queue) -> Self {
        let options = IdOptions { priority: Priority::Normal, kept_for: Duration::ZERO, group: None };
        Self { queue, due: Due::After(Duration::ZERO), options, key: () }
    }

    /// See [`Queue::with_key`].
    pub fn with_key(self, key: impl Into<String>) -> NewJob<'a, String> {
        NewJob { queue: self.queue, due: self.due, options: self.options, key: key.into() }
    }

    /// Like [`Queue::put`], but with this builder's options.
    ///
    /// # Errors
    /// Returns the same errors as [`Queue::put`].
    pub async fn put(self, value: impl IntoValue + Send) -> Result<String> {
        let Place { id, key } = self.place(None);
        self.queue.kv.create(&key, value.into_value()).await?;
        Ok(id)
    }

    /// Like [`Queue::put_value`], but with this builder's options.
    ///
    /// # Errors
    /// Returns the same errors as [`Queue::put_value`].
    pub fn put_value<T: Serialize + ?Sized>(self, value: &T) -> impl Future<Output = Result<String>> + Send {
        let value = to_json(value);
        async move { self.put(value?).await }
    }

    /// Like [`Queue::put_op`], but with this builder's options.
    ///
    /// The job's id is the last part of the operation's [key](TxnOp::key).
    #[must_use = "the job is added when a transaction commits this"]
    pub fn put_op(self, value: impl IntoValue) -> TxnOp {
        txn::put(self.place(None).key, value)
    }

    /// Like [`Queue::put_value_op`], but with this builder's options.
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON.
    pub fn put_value_op<T: Serialize + ?Sized>(self, value: &T) -> Result<TxnOp> {
        Ok(self.put_op(to_json(value)?))
    }
}

impl NewJob<'_, String> {
    /// Adds the job unless a job with its key exists, and returns the id of the job that has the key.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is empty, and `TooLarge` if it has more than 1,024 bytes. See also the
    /// [common errors](kvdb_core::Kvdb#errors).
    ///
    /// If the outcome is unknown, call `put` again. That adds no second job for as long as the first one exists or
    /// [its record](Queue::keep_finished) is kept.
    pub async fn put(self, value: impl IntoValue + Send) -> Result<String> {
        let mut doubt = None;
        let added = self.add(value.into_value(), &mut doubt).await;
        added.map_err(|error| doubt.unwrap_or(error))
    }

    /// Like `put`, but serializes the value as JSON.
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON. Otherwise, it fails like `put`.
    pub fn put_value<T: Serialize + ?Sized>(self, value: &T) -> impl Future<Output = Result<String>> + Send {
        let value = to_json(value);
        async move { self.put(value?).await }
    }

    /// Like `put`, but adds the job when `tx` commits. If a job with the key exists, the transaction's other writes still apply.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mail = kvdb::recipes::Queue::new(&kv, "mail");
    /// let sign_up = kv.run_transaction(async |tx| {
    ///     tx.put("users/7", "ann")?;
    ///     mail.with_key("welcome/7").put_in(&tx, "welcome, ann").await
    /// });
    /// sign_up.await?;
    /// # assert_eq!(mail.len().await?, 1);
    /// # Ok(()) }
    /// ```
    ///
    /// The transaction must use the same store and domain as the queue.
    ///
    /// # Errors
    /// Returns the same errors for the key as `put`, or one of the [common errors](kvdb_core::Kvdb#errors) if a read fails.
    pub async fn put_in(self, tx: &Tx<'_, impl Kvdb + ?Sized>, value: impl IntoValue + Send) -> Result<String> {
        let found = tx.get(&self.queue.key_entry(&self.key)?).await?;
        if let Some(owner) = self.owner(found.as_ref()).await? {
            return Ok(owner);
        }
        let (id, writes) = self.writes(value.into_value());
        writes.into_iter().try_for_each(|write| tx.write(write).map(drop))?;
        Ok(id)
    }

    /// Like `put_in`, but serializes the value as JSON.
    ///
    /// # Errors
    /// Returns `Serialization` if the value cannot be serialized as JSON. Otherwise, it fails like `put_in`.
    pub async fn put_value_in<T: Serialize + ?Sized>(
        self,
        tx: &Tx<'_, impl Kvdb + ?Sized>,
        value: &T,
    ) -> Result<String> {
        self.put_in(tx, to_json(value)?).await
    }

    /// Returns a new id, and the writes that add the job and take its key.
    pub(super) fn writes(&self, value: kvdb_core::Bytes) -> (String, Vec<TxnOp>) {
        let Place { id, key } = self.place(Some(&self.key));
        let entry = self.queue.layout().put_key_entry(KeyEntry { id: &id, key: &self.key });
        (id, vec![txn::put(key, value), entry])
    }

    /// Adds the job. Sets `doubt` to the error of a write whose outcome is unknown.
    async fn add(&self, value: kvdb_core::Bytes, doubt: &mut Option<Error>) -> Result<String> {
        let queue = self.queue;
        let entry = queue.key_entry(&self.key)?;
        let (id, then) = self.writes(value);
        let mut add = with!(Txn::default(), when = vec![txn::absent(&entry)], then, otherwise = vec![txn::get(&entry)]);
        let began = Instant::now();
        loop {
            let found = match queue.commit(add.clone()).await {
                Ok(reply) if reply.succeeded => return Ok(id),
                Ok(reply) => reply.results.first().and_then(TxnResult::pair).cloned(),
                Err(error) if error.retry() == Retry::Ambiguous && error != ErrorKind::Timeout && doubt.is_none() => {
                    *doubt = Some(error);
                    queue.kv.get(&entry).await?
                }
                Err(error) => return Err(error),
            };
            if let Some(owner) = self.owner(found.as_ref()).await? {
                return Ok(owner);
            }
            // The first write may have added a job that has already ended. Only a record would show that.
            if let Some(doubt) = doubt.take_if(|_| began.elapsed() + REPEAT_MARGIN > self.options.kept_for) {
                return Err(doubt);
            }
            add.when =
                vec![found.map_or_else(|| txn::absent(&entry), |stale| txn::modified(&entry).eq(stale.modified_index))];
        }
    }

    /// Returns the id in a key's entry, unless that job is gone.
    pub(super) async fn owner(&self, entry: Option<&KvPair>) -> Result<Option<String>> {
        let Some(KeyEntry { id, .. }) = entry.and_then(KeyEntry::read) else { return Ok(None) };
        let Queue { kv, .. } = self.queue;
        let layout = self.queue.layout();
        // A transaction reads its own writes with this action.
        let is_uncommitted = entry.is_some_and(|entry| entry.action == KvAction::Unknown);
        let exists = is_uncommitted || JobKeys::read(kv, layout, id).await?.state(layout, self.queue.now()).is_some();
        Ok(exists.then(|| id.to_owned()))
    }
}

impl Queue {
    /// Checks a job key, and returns where its entry is stored.
    pub(super) fn key_entry(&self, key: &str) -> Result<String> {
        let error = match key.len() {
            1..=MOST_KEY_BYTES => return Ok(self.layout().key_entry(key)),
            0 => Error::invalid("the job's key is empty; name what the job does, such as `export/7`"),
            bytes => {
                let message =
                    format!("the job's key has {bytes} bytes, and the limit is {MOST_KEY_BYTES}; use its hash");
                Error::new(ErrorKind::TooLarge { limit: MOST_KEY_BYTES }, message)
            }
        };
        Err(error.with_key(self.name.as_str()))
    }
}
