//! Adds jobs that are due later, and cancels jobs (contract 13.36, 13.37).

use std::time::{Duration, SystemTime};

use super::parked::SCHEDULED_JOBS;
use super::tries::Tries;
use super::{FAILED, Queue};
use crate::{IntoValue, KvPair, KvdbExt as _, Result, Revision, TxnOp, TxnResult, txn};

/// Adds jobs that are due later. Returned by [`Queue::after`] and [`Queue::at`].
#[derive(Clone, Copy, Debug)]
#[must_use = "this adds no job until one of its puts is called"]
pub struct Delayed<'a> {
    queue: &'a Queue,
    due: Due,
}

#[derive(Clone, Copy, Debug)]
enum Due {
    After(Duration),
    At(SystemTime),
}

struct NewJob {
    id: String,
    key: String,
}

impl Delayed<'_> {
    fn new_job(self) -> NewJob {
        let engine = self.queue.kv.engine();
        let id = match self.due {
            Due::After(delay) => engine.job_id_after(delay),
            Due::At(time) => engine.job_id_at(time),
        };
        let directory = if matches!(self.due, Due::After(Duration::ZERO)) { "jobs" } else { SCHEDULED_JOBS };
        NewJob { key: self.queue.key(directory, &id), id }
    }

    /// As [`Queue::put`], for a job that is due later.
    ///
    /// # Errors
    /// As [`Queue::put`].
    pub async fn put(self, value: impl IntoValue + Send) -> Result<String> {
        let NewJob { id, key } = self.new_job();
        self.queue.kv.create(&key, value.into_value()).await?;
        Ok(id)
    }

    /// As [`Queue::put_value`], for a job that is due later.
    ///
    /// # Errors
    /// As [`Queue::put_value`].
    pub fn put_value<T: serde::Serialize + ?Sized>(self, value: &T) -> impl Future<Output = Result<String>> + Send {
        let value = crate::types::to_json(value);
        async move { self.put(value?).await }
    }

    /// As [`Queue::put_op`], for a job that is due later. The last part of the operation's [key](TxnOp::key) is the job's id.
    #[must_use = "the job is added when a transaction commits this"]
    pub fn put_op(self, value: impl IntoValue) -> TxnOp {
        txn::put(self.new_job().key, value)
    }

    /// As [`Queue::put_value_op`], for a job that is due later.
    ///
    /// # Errors
    /// `Serialization`.
    pub fn put_value_op<T: serde::Serialize + ?Sized>(self, value: &T) -> Result<TxnOp> {
        Ok(self.put_op(crate::types::to_json(value)?))
    }
}

impl Queue {
    /// Delays the jobs of the following put. No worker gets such a job before it is due by that worker's clock.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    /// let mail = kvdb::recipes::Queue::new(&kv, "mail");
    /// let id = mail.after(Duration::from_secs(3 * 24 * 3600)).put_value("remind user 7").await?;
    /// assert_eq!(mail.stats().await?.scheduled, 1);
    ///
    /// // The user has replied in time.
    /// assert!(mail.cancel(&id).await?);
    /// # Ok(()) }
    /// ```
    #[doc(alias("delay", "schedule"))]
    pub const fn after(&self, delay: Duration) -> Delayed<'_> {
        Delayed { queue: self, due: Due::After(delay) }
    }

    /// As [`Queue::after`], with the time at which the jobs are due. A time in the past puts them before later jobs.
    pub const fn at(&self, time: SystemTime) -> Delayed<'_> {
        Delayed { queue: self, due: Due::At(time) }
    }

    /// Removes a job that waits: for a worker, for its time or for its next attempt.
    ///
    /// Returns `false` if the job runs, is finished or is dead. A job whose worker has died runs until its TTL is over.
    ///
    /// # Errors
    /// The errors of a transaction. If the outcome is unknown, call it again: `false` can then also mean that it was removed.
    pub async fn cancel(&self, id: &str) -> Result<bool> {
        let keys = ["claims", "tries", "jobs", SCHEDULED_JOBS].map(|directory| self.key(directory, id));
        loop {
            let read = keys.iter().fold(self.kv.txn(), |all, key| all.then(txn::get(key))).await?;
            let pair = |index: usize| read.results.get(index).and_then(TxnResult::pair);
            let is_running = |claim: &KvPair| claim.lease.is_some() && claim.value != FAILED;
            let parked = pair(1).and_then(|tries| Tries::read(tries).parked).map(|key| format!("{}/{key}", self.name));
            if pair(0).is_some_and(is_running) || (parked.is_none() && pair(2).is_none() && pair(3).is_none()) {
                return Ok(false);
            }
            let mut removal = self.kv.txn();
            for (index, key) in keys.iter().enumerate() {
                let revision = pair(index).map_or(Revision::ZERO, |pair| pair.modified_index);
                removal = removal.when(txn::modified(key).eq(revision)).then(txn::delete(key));
            }
            if let Some(key) = parked {
                removal = removal.then(txn::delete(key));
            }
            if removal.await?.succeeded {
                return Ok(true);
            }
        }
    }
}
