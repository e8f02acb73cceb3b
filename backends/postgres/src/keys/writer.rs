//! Groups a handle's concurrent writes. Plain puts share one statement, and all writes of a group share one flush.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::Gate;
use kvdb_core::{Batch, Error, ErrorKind, NativeTxn, Op, Result, Retry};
use kvdb_net::{Call as Kind, Courier, Grouping, Lane, PutSet, Results, SharedError};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_postgres::types::Type;

use crate::call::{Blob, Call, ReplyRow, number};
use crate::connection::client::Client;
use crate::connection::schema::PUT_SET_LEVEL;
use crate::connection::signal::Notification;
use crate::error::{is_missing_function, unexpected};
use crate::keys::commit::{self, Replies, Write};
use crate::keys::program::{self, Program};

const GROUPING: Grouping = Grouping::prompt(64, 4 << 20);

/// One group waits for the disk while the next one is evaluated. Writes take turns in the server, so more would only add flushes.
const GROUPS_AT_ONCE: usize = 2;

pub(crate) enum Request {
    /// A batch, which may join a set of puts.
    Commit(Batch),
    Call(Write),
}

#[derive(Debug)]
pub(crate) struct Writer(Lane<WriteCourier>);

impl Writer {
    pub(crate) fn start(client: &Arc<Client>) -> Self {
        let slots = Semaphore::new(GROUPS_AT_ONCE);
        Self(Lane::start(WriteCourier { client: Arc::clone(client), slots, unreachable: Mutex::default() }, GROUPING))
    }

    /// Sends a write, and waits until its result is on disk.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a write that has been sent.
    pub(crate) async fn write(&self, request: Request) -> Result<Vec<ReplyRow>> {
        let courier = self.0.courier();
        // The lane has no timer for a retry that begins after its queue deadline. Waiting for a connection would end as ambiguous.
        if !courier.client.is_connected() && Gate::queue_deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            return Err(courier.cause_of_wait().unwrap_or_else(Gate::not_sent));
        }
        let size = |op: &Op| if let Op::Put { key, value, .. } = op { key.len() + value.len() } else { 0 };
        let bytes = match &request {
            Request::Commit(batch) => batch.ops.iter().map(size).sum(),
            Request::Call(write) => write.bytes,
        };
        self.0.call(request, bytes).await.map_err(|error| match error.retry() {
            Retry::Safe if error == ErrorKind::Timeout => courier.cause_of_wait().unwrap_or(error),
            _ => error,
        })
    }
}

impl Request {
    /// Returns the call that runs only this request.
    fn to_write(&self, recovery_delay: Duration) -> Result<Write> {
        match self {
            Self::Call(write) => Ok(write.clone()),
            Self::Commit(batch) => match program::put_one(batch, recovery_delay) {
                Some(put) => Ok(put),
                None => Ok(Program::new(&NativeTxn::from(batch))?.into_write(recovery_delay)),
            },
        }
    }
}

struct WriteCourier {
    client: Arc<Client>,
    /// Only the lane's tasks hold these permits, so a caller that stops polling keeps none.
    slots: Semaphore,
    /// Why the last attempt to connect has failed, until one succeeds.
    unreachable: Mutex<Option<SharedError>>,
}

impl Courier for WriteCourier {
    type Request = Request;
    type Reply = Vec<ReplyRow>;
    const CALL: Kind = Kind::Write;
    const RUNS_TO_END: bool = true;

    async fn ready(&self) -> Result<()> {
        drop(self.slots.acquire().await);
        let failure = self.client.link_for_writes().await.err().map(SharedError::new);
        self.unreachable.lock().clone_from(&failure);
        failure.map_or(Ok(()), |failure| Err(failure.error()))
    }

    async fn send_alone(&self, request: &Request) -> Result<Vec<ReplyRow>> {
        self.send(self.writes([request])?).await?.pop().ok_or_else(unexpected)?
    }

    async fn send_together(&self, requests: &[Request]) -> Result<Results<Vec<ReplyRow>>> {
        let has_sets = self.client.store.level() >= PUT_SET_LEVEL;
        let mut set = PutSet::default();
        let joins =
            requests.iter().map(|request| has_sets && matches!(request, Request::Commit(batch) if set.add(batch)));
        let is_in_set: Vec<bool> = joins.collect();
        let part =
            |in_set| requests.iter().zip(&is_in_set).filter(move |(_, is)| **is == in_set).map(|(request, _)| request);
        let mut writes = self.writes(part(false))?;
        if set.puts.is_empty() {
            return Ok(self.send(writes).await?.into_iter().map(Some).collect());
        }
        writes.insert(0, put_set(&set));
        let mut replies = self.send(writes).await?.into_iter();
        let of_set = match replies.next().ok_or_else(unexpected)?.map(|rows| split(rows, set.puts.len())) {
            Ok(Some(replies)) => Ok(replies),
            Err(error) if error.retry() == Retry::Ambiguous => Err(error),
            // Callers retry an outage themselves. A restore of an earlier level can remove only this function, though.
            Err(error) if error == ErrorKind::Unavailable && !is_missing_function(&error) => Err(error),
            // The set has written nothing, perhaps because of one put. Each now gets its own result.
            Ok(None) | Err(_) => async { self.send(self.writes(part(true))?).await }.await,
        };
        let mut of_set = of_set.map(Vec::into_iter).map_err(SharedError::new);
        let results = is_in_set.iter().map(|is_in_set| match &mut of_set {
            _ if !is_in_set => replies.next(),
            Ok(replies) => replies.next(),
            Err(error) => Some(Err(error.error())),
        });
        Ok(results.collect())
    }
}

impl WriteCourier {
    async fn send(&self, writes: Vec<Write>) -> Result<Replies> {
        commit::send(&self.client, self.slots.acquire().await.ok(), writes).await
    }

    /// Explains why a write was still queued at its deadline, if the handle has no connection.
    fn cause_of_wait(&self) -> Option<Error> {
        if self.client.is_connected() {
            return None;
        }
        // A permanent error was returned when it happened, and may have been repaired since.
        let passing =
            || self.unreachable.lock().as_ref().map(SharedError::error).filter(|error| error.retry() == Retry::Safe);
        self.client.lookups.late(1).map(Error::from).or_else(passing)
    }

    /// Returns a separate call for each request.
    fn writes<'a>(&self, requests: impl IntoIterator<Item = &'a Request>) -> Result<Vec<Write>> {
        requests.into_iter().map(|request| request.to_write(self.client.config.recovery_delay)).collect()
    }
}

/// Returns the call of `kvdb_put_set`, which `sql/functions/writes.sql` describes.
fn put_set(set: &PutSet<'_>) -> Write {
    let mut notification = Notification::default();
    for put in &set.puts {
        notification.key(put.key.as_bytes());
    }
    let keys: Vec<Blob> = set.puts.iter().map(|put| Blob(put.key.clone().into_bytes())).collect();
    let values: Vec<Blob> = set.puts.iter().map(|put| Blob(put.value.clone())).collect();
    let wanted: Vec<Option<i64>> = set.puts.iter().map(|put| put.condition.map(program::wanted)).collect();
    let absent: Vec<Blob> = set.absent.iter().map(|&key| Blob(key.clone().into_bytes())).collect();
    let bytes = keys.iter().chain(&values).map(|blob| blob.0.len()).sum();
    let call = Call::new("kvdb_put_set")
        .with(keys, Type::BYTEA_ARRAY)
        .with(values, Type::BYTEA_ARRAY)
        .with(wanted, Type::INT8_ARRAY)
        .with(absent, Type::BYTEA_ARRAY);
    Write { call, bytes, notification }
}

/// Converts the rows of a set to those that `put` would have returned for each of its puts, unless the set was refused.
fn split(mut rows: Vec<ReplyRow>, puts: usize) -> Option<Replies> {
    let last = rows.pop().filter(|last| last.part != 0)?;
    let mut replies = vec![vec![ReplyRow::new(0, 0, last.number.unwrap_or_default())]; puts];
    for mut written in rows {
        let place = usize::try_from(std::mem::replace(&mut written.op, 1)).unwrap_or_default();
        if let Some(reply) = replies.get_mut(place.wrapping_sub(1)) {
            let outcome = ReplyRow::new(0, 1, number(written.modified()));
            *reply = vec![written, outcome];
        }
    }
    Some(replies.into_iter().map(Ok).collect())
}
