//! The interface to a store's inbox (contract 13.50). Any release can change it.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures_core::stream::BoxStream;

use crate::{Bytes, NativeReply, NativeTxn, Result};

/// A table beside the store, to which apps add jobs in their own transactions. Until it is installed, it counts as empty.
///
/// A queue is named by the absolute key of its directory, without a trailing slash.
#[async_trait]
pub trait Inbox: Send + Sync {
    /// Creates or updates the inbox, lets these roles add jobs, and returns its name.
    async fn install(&self, roles: &[&str]) -> Result<String>;

    /// Counts the rows of each queue whose name begins with `prefix`. A later read of the store sees the job of each row that is gone.
    async fn counts(&self, prefix: &str) -> Result<Vec<InboxCount>>;

    /// Returns a queue's oldest rows that are not rejected, about as many as fit into a transaction.
    async fn rows(&self, queue: &str) -> Result<Vec<InboxRow>>;

    /// Runs `txn`, and deletes the rows in the same commit if it succeeds. Returns `None`, and does neither, if a row is gone.
    async fn commit(&self, txn: &NativeTxn, rows: &[i64]) -> Result<Option<NativeReply>>;

    /// Sets aside a row that cannot become a job.
    async fn reject(&self, row: i64, reason: &str) -> Result<()>;

    /// Returns a stream that yields once the inbox is installed, and then whenever the queue may have new rows.
    fn arrivals(&self, queue: &str) -> BoxStream<'static, ()>;
}

/// How many rows a queue has in the inbox.
#[derive(Clone, Debug, Default)]
pub struct InboxCount {
    /// The queue's name.
    pub queue: String,
    /// The rows that have yet to become jobs.
    pub waiting: u64,
    /// The rows that cannot become jobs.
    pub rejected: u64,
    /// The highest number of a row.
    pub last_row: i64,
    /// When the first waiting row is due.
    pub first_due: Option<SystemTime>,
}

/// A job as an app has inserted it. Nothing in it has been validated.
#[derive(Clone, Debug)]
pub struct InboxRow {
    /// The row's number.
    pub id: i64,
    /// The job's value, or `None` if it is too large for the store.
    pub value: Option<Bytes>,
    /// The job's key.
    pub key: Option<String>,
    /// When the job is due.
    pub run_at: Option<SystemTime>,
    /// The name of the job's priority.
    pub priority: String,
    /// The job's group.
    pub group: Option<String>,
    /// How long the job's record is kept.
    pub keep_finished: Duration,
}
