//! Moves the jobs that apps have added in their own SQL transactions into the queue (contract 13.50).
//!
//! The transaction that writes the jobs also deletes their rows, and fails if one is gone. So any process may move rows at any time.
//! A lock only keeps all workers from reading each row.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use kvdb_core::backend::{Backoff, InboxCount, InboxRow};
use kvdb_core::for_recipes::{DomainInbox, EmptyInbox, is_too_large, sleep, with};
use kvdb_core::{Error, ErrorKind, Handle, Kvdb as _, KvdbExt as _, LockOptions, Result, Txn, txn};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::waiter::worker_lock;
use super::{NewJob, Priority, Queue};
use crate::supervisor::is_interruption;

const PAUSE_AFTER_REFUSAL: Duration = Duration::from_secs(10);

/// For how long the rows behind the same oldest row are moved one by one. Each locked row takes a part of a second.
const SINGLE_MOVES: Duration = Duration::from_secs(3);

/// How many attempts in a row may fail to move the oldest row.
const MOST_CONFLICTS: u32 = 16;

kvdb_core::inventory::submit! { EmptyInbox(|kv, directory| empty(kv, directory).boxed()) }

impl Queue {
    /// On PostgreSQL, installs the inbox through which apps add jobs in their own transactions, and returns the name of its schema.
    ///
    /// Call this once as the store's owner, or run `kvdb queue install-inbox`. The `roles`, and those that may use the store, can
    /// then add a job from any driver or a trigger:
    ///
    /// ```sql
    /// SELECT kvdb_inbox.put('myapp', 'mail', $1, key => 'welcome/7');
    /// ```
    ///
    /// Workers move the committed rows into their queues, exactly once. It is safe to call this again, for example to add a role.
    /// See `kvdb::guide::queues` for the other arguments.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the store is not PostgreSQL or a role doesn't exist, and `PermissionDenied` if the handle's role
    /// may not create a schema. See also the [common errors](kvdb_core::Kvdb#errors).
    pub async fn install_inbox(kv: &Handle, roles: &[&str]) -> Result<String> {
        let lacks_inbox = || Error::invalid("only a store in PostgreSQL has an inbox; add jobs with `put` instead");
        kv.engine().inbox().ok_or_else(lacks_inbox)?.install(roles).await
    }

    pub(crate) async fn inbox_count(&self) -> Result<InboxCount> {
        Ok(counts(&self.kv, &self.name).await?.into_iter().find(|count| count.queue == self.name).unwrap_or_default())
    }
}

/// Counts the rows of the queues in a directory. Call this before reading their keys, so that no job is missed while it moves.
pub(super) async fn counts(kv: &Handle, directory: &str) -> Result<Vec<InboxCount>> {
    let Some(inbox) = kv.engine().inbox() else { return Ok(Vec::new()) };
    inbox.counts(directory).await
}

/// Moves the rows that are waiting for the queues in a directory.
pub(crate) async fn empty(kv: &Handle, directory: &str) -> Result<()> {
    let Some(inbox) = kv.engine().inbox() else { return Ok(()) };
    let waiting = Vec::from_iter(inbox.counts(directory).await?.into_iter().filter(|count| count.waiting > 0));
    let mut moved = Ok(());
    for count in &waiting {
        match move_rows(&Queue::new(kv, &count.queue), inbox, count.last_row).await {
            // A locked row must not hold up the other queues.
            Err(error) if error == ErrorKind::Contention => moved = Err(error),
            result => result?,
        }
    }
    moved?;
    // A worker may have moved some of them, and counting waits until its jobs are visible.
    if waiting.is_empty() { Ok(()) } else { inbox.counts(directory).await.map(drop) }
}

/// The task with which a worker moves rows.
#[derive(Default)]
pub(super) struct Mover(OnceLock<AbortOnDropHandle<()>>);

impl Mover {
    /// Starts the task, unless a clone of the queue has done so. It makes no request until the inbox is installed.
    pub(super) fn start(&self, queue: &Queue) {
        if queue.kv.engine().inbox().is_some() {
            // The task gets a queue of its own, because it must end with the last clone of this one.
            let moving = || keep_moving(Queue::new(&queue.kv, &queue.name), worker_lock(queue));
            self.0.get_or_init(|| AbortOnDropHandle::new(queue.kv.engine().runtime().spawn(moving())));
        }
    }
}

async fn keep_moving(queue: Queue, lock: LockOptions) {
    let Some(inbox) = queue.kv.engine().inbox() else { return };
    let mut backoff = Backoff::new();
    let moving = async {
        while inbox.arrivals(&queue.name).next().await.is_some() {
            let Err(error) = move_while_locked(&queue, inbox, lock.clone(), &mut backoff).await else { continue };
            if is_interruption(&error) {
                backoff.pause().await;
            } else {
                tracing::warn!(event = "call_refused", %error, name = queue.name, "cannot move jobs from the inbox; retrying");
                sleep(PAUSE_AFTER_REFUSAL).await;
            }
        }
    };
    tokio::select! {
        biased;
        () = queue.kv.engine().until_closed() => {}
        () = moving => {}
    }
}

async fn move_while_locked(
    queue: &Queue,
    inbox: DomainInbox<'_>,
    lock: LockOptions,
    backoff: &mut Backoff,
) -> Result<()> {
    let lock = queue.kv.lock_opts(&queue.layout().inbox_lock(), lock).await?;
    let mut arrivals = inbox.arrivals(&queue.name);
    let moving = async {
        while arrivals.next().await.is_some() {
            move_rows(queue, inbox, i64::MAX).await?;
            backoff.reset();
        }
        Ok(())
    };
    lock.while_held(moving).await?
}

/// Moves a queue's oldest rows, until none is left up to the number `last`.
async fn move_rows(queue: &Queue, inbox: DomainInbox<'_>, last: i64) -> Result<()> {
    let mut conflicts = 0;
    let mut oldest = None;
    let mut single_moves_began = None;
    loop {
        let rows = inbox.rows(&queue.name).await?;
        let Some(first) = rows.first().filter(|row| row.id <= last) else { return Ok(()) };
        // Such a wrapper may rebuild the transaction without its rows, and other movers would store the values without it.
        if queue.kv.for_nested_txns().is_none() {
            let message =
                "a handle whose wrappers change stored values cannot move jobs from the inbox; add them with `put`";
            return Err(Error::new(ErrorKind::InvalidConfig, message).with_key(queue.name.as_str()));
        }
        if oldest.replace(first.id) == Some(first.id) {
            conflicts += 1;
        } else {
            conflicts = 0;
            single_moves_began = None;
        }
        if conflicts > MOST_CONFLICTS {
            let message = "another transaction keeps rows of the inbox locked; end it";
            return Err(Error::new(ErrorKind::Contention, message).with_key(queue.name.as_str()));
        }
        // If one row is locked or invalid, the others go without it.
        if conflicts > 1 || move_batch(queue, &rows).await?.is_err() {
            let began = *single_moves_began.get_or_insert_with(Instant::now);
            for row in &rows {
                if let Err(error) = move_batch(queue, std::slice::from_ref(row)).await? {
                    inbox.reject(row.id, error.message()).await?;
                    tracing::warn!(event = "job_rejected", queue = queue.name, row = row.id, %error, "a row of the inbox cannot become a job");
                }
                // This comes last, so that the oldest row is always tried.
                if began.elapsed() > SINGLE_MOVES {
                    break;
                }
            }
        }
    }
}

/// Moves rows in one transaction, unless another process is faster. The inner error says that one of them cannot become a job.
async fn move_batch(queue: &Queue, rows: &[InboxRow]) -> Result<Result<()>> {
    match async { queue.commit(jobs_for(queue, rows).await?).await }.await {
        Err(error) if error == ErrorKind::InvalidArgument || is_too_large(&error) => Ok(Err(error)),
        Err(error) if error != ErrorKind::Modified => Err(error),
        _ => Ok(Ok(())),
    }
}

/// Returns the transaction that turns rows into jobs. It fails if one of their keys has changed hands in the meantime.
async fn jobs_for(queue: &Queue, rows: &[InboxRow]) -> Result<Txn> {
    let mut add = with!(Txn::default(), inbox_rows = rows.iter().map(|row| row.id).collect());
    let entries = rows.iter().filter_map(|row| row.key.as_deref()).map(|key| queue.key_entry(key));
    let entries = entries.collect::<Result<Vec<_>>>()?;
    let mut found = entries.iter().zip(queue.kv.get_many(entries.clone()).await?);
    let mut keys = HashSet::new();
    for row in rows {
        let job = new_job(queue, row)?;
        let too_large = || Error::invalid(format!("the value has more than {} bytes", queue.kv.limits().value_bytes));
        let value = row.value.clone().ok_or_else(too_large)?;
        let Some((key, (entry, found))) = row.key.as_ref().and_then(|key| Some((key, found.next()?))) else {
            add.then.push(job.put_op(value));
            continue;
        };
        let job = job.with_key(key);
        if keys.insert(entry) && job.owner(found.as_ref()).await?.is_none() {
            add.when
                .push(found.map_or_else(|| txn::absent(entry), |stale| txn::modified(entry).eq(stale.modified_index)));
            add.then.extend(job.writes(value).1);
        }
    }
    Ok(add)
}

fn new_job<'a>(queue: &'a Queue, row: &'a InboxRow) -> Result<NewJob<'a>> {
    let unknown =
        || Error::invalid(format!("`{}` is not a priority; use high, normal or low", row.priority.escape_debug()));
    let priority = Priority::ALL.into_iter().find(|known| known.to_string().eq_ignore_ascii_case(&row.priority));
    let job = queue.priority(priority.ok_or_else(unknown)?).keep_finished(row.keep_finished);
    let job = row.run_at.map_or(job, |time| job.at(time));
    Ok(row.group.as_deref().map_or(job, |group| job.group(group)))
}
