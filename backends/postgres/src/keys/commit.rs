//! Group commit. Writes that arrive while others are waiting for the disk are sent as one group, and share the next flush.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::{Either, maybe_done, select};
use futures_util::poll;
use kvdb_core::backend::Gate;
use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::{Call as Kind, Grouped, Grouping, SharedError};
use tokio::sync::oneshot;

use crate::call::{Call, ReplyRow};
use crate::connection::client::Client;
use crate::connection::link::{Link, SILENT};
use crate::connection::session;
use crate::connection::signal::Notification;
use crate::error::error;

/// One group waits for the disk while the next one is evaluated.
const GROUPING: Grouping = Grouping { calls: 64, bytes: 4 << 20, groups: 2 };

/// A group up to this size reaches the server promptly on any network. While a larger group is in transit, a healthy
/// connection can look lost.
const SMALL: usize = 64 << 10;

/// A call that changes keys.
pub(crate) struct Write {
    pub(crate) call: Call,
    /// The size of all keys and values.
    pub(crate) bytes: usize,
    pub(crate) notification: Notification,
}

struct Job {
    write: Write,
    done: oneshot::Sender<Result<Vec<ReplyRow>>>,
    /// Set by the sender before it sends, or by the caller when it cancels. The side that sets it first wins.
    taken: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(crate) struct Writer {
    client: Arc<Client>,
    groups: Grouped<Job>,
}

impl Writer {
    pub(crate) fn start(client: &Arc<Client>) -> Self {
        let sender = Arc::clone(client);
        let groups = Grouped::start(GROUPING, move |jobs| send(Arc::clone(&sender), jobs));
        Self { client: Arc::clone(client), groups }
    }

    /// Queues a write, and waits until its result is on disk.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a write that has been sent.
    pub(crate) async fn write(&self, write: Write) -> Result<Vec<ReplyRow>> {
        let (done, reply) = oneshot::channel();
        let taken = Arc::new(AtomicBool::new(false));
        let bytes = write.bytes;
        self.groups.add(Job { write, done, taken: Arc::clone(&taken) }, bytes)?;
        let cancelled = async {
            let error = self.client.lookups.until_late(1).await;
            (!self.client.is_connected() && !taken.swap(true, Relaxed)).then_some(error)
        };
        tokio::select! {
            biased;
            reply = reply => reply.map_err(|_| Gate::closed_error())?,
            Some(error) = cancelled => Err(error.into()),
        }
    }
}

/// Sends a group of calls and waits for the replies. Returns early if the connection falls silent, to unblock the next group.
async fn send(client: Arc<Client>, mut jobs: Vec<Job>) {
    // Skip the writes whose callers have already given up.
    jobs.retain(|job| !job.done.is_closed());
    if jobs.is_empty() {
        return;
    }
    let link = match client.link_for_writes().await {
        Ok(link) => link,
        // Nothing was sent.
        Err(error) => {
            let error = SharedError::new(error);
            for job in jobs {
                let _ = job.done.send(Err(error.error()));
            }
            return;
        }
    };
    // More callers may have given up while the connection was being opened.
    jobs.retain(|job| !job.done.is_closed() && !job.taken.swap(true, Relaxed));
    if jobs.is_empty() {
        return;
    }
    let is_small = jobs.iter().map(|job| job.write.bytes).sum::<usize>() <= SMALL;
    let exchange = Box::pin(exchange(Arc::clone(&client), Arc::clone(&link), jobs));
    if let Either::Right(((), exchange)) = select(exchange, pin!(client.loses(&link))).await {
        tokio::spawn(exchange);
        if is_small {
            tokio::spawn(abort_if_lost(Arc::clone(&client), Arc::clone(&link)));
        }
    }
}

/// Closes a silent connection if the server is not working on a call, so that its writes fail before their timeout.
async fn abort_if_lost(client: Arc<Client>, silent: Arc<Link>) -> Result<()> {
    let other = client.link().await?;
    if !other.promptly(session::has_slow_call(&other, &silent)).await? && silent.silence() >= SILENT {
        silent.abort();
    }
    Ok(())
}

/// Pipelines the calls, or sends them one by one behind a pooler. Each call is a separate transaction that does not wait for
/// the disk. `publish` then flushes all of them, and the watches are notified. A single call on a direct connection waits for
/// the disk itself, unless another client is writing.
async fn exchange(client: Arc<Client>, link: Arc<Link>, jobs: Vec<Job>) {
    // This needs a direct connection: behind a pooler, a later `publish` could reach another server than the write.
    let alone = jobs.len() == 1 && link.is_direct;
    let mut notification = Notification::default();
    let mut calls = Vec::with_capacity(jobs.len());
    let mut waiting = Vec::with_capacity(jobs.len());
    for job in jobs {
        notification.add(job.write.notification);
        let call = job.write.call.alone(alone);
        link.parse(&call).await;
        // A call is sent when it is first polled.
        calls.push(Box::pin(maybe_done(link.run(call))));
        waiting.push(job.done);
    }
    let publish = Call::new("publish");
    link.parse(&publish).await;
    if link.is_direct {
        for call in &mut calls {
            let _ = poll!(call);
        }
    }
    // The reply to a notification is not awaited. If a handle misses one, its poll finds the change within 5 s.
    let payload = notification.payload();
    let notify = || {
        if !payload.is_empty() {
            link.notify_unawaited(payload.clone());
        }
    };
    // If other clients were watching at the last write, notify immediately. Otherwise the replies show whether to notify.
    let watched = client.watched.load(Relaxed) && link.is_direct;
    let mut is_on_disk = false;
    if alone && let Some(call) = calls.first_mut() {
        if watched {
            notify();
        }
        call.as_mut().await;
        let reply = call.as_mut().output_mut().and_then(|reply| reply.as_ref().ok()?.last());
        is_on_disk = reply.is_some_and(ReplyRow::is_on_disk);
    }
    let mut published = pin!(maybe_done(link.run(publish)));
    if !is_on_disk && link.is_direct {
        let _ = poll!(&mut published);
        if watched {
            notify();
        }
    }
    let mut replies = Vec::with_capacity(calls.len());
    for mut call in calls {
        call.as_mut().await;
        replies.extend(call.as_mut().take_output());
    }
    let is_watched = replies.iter().flatten().any(|reply| !reply.last().is_some_and(ReplyRow::is_unwatched));
    client.watched.store(is_watched, Relaxed);
    if is_watched && !watched && link.is_direct {
        notify();
    }
    let mut lost = None;
    let mut life = None;
    if !is_on_disk {
        published.as_mut().await;
        match published.take_output() {
            Some(Ok(rows)) => life = rows.first().and_then(|row| row.number),
            Some(Err(source)) => lost = Some(error(Kind::Write, source)),
            None => {}
        }
    }
    if is_watched && !link.is_direct {
        notify();
    }
    // Behind a pooler, the server can crash between a write and `publish`, which then finds nothing to wait for.
    let is_undone = |rows: &[ReplyRow]| {
        let written = rows.last().and_then(ReplyRow::life);
        !link.is_direct && written.is_some() && written != life
    };
    // `is_unwatched` ignores this connection's own watches, so wake them here.
    if client.signal.has_watches() {
        client.signal.notified(&payload);
    }
    for (done, reply) in waiting.into_iter().zip(replies) {
        let reply = match (reply, &lost) {
            (Ok(_), Some(lost)) => Err(unsure(lost)),
            (Ok(rows), None) if is_undone(&rows) => {
                Err(unsure(&Error::new(ErrorKind::Unavailable, "the server stopped before the write was on disk")))
            }
            (reply, _) => reply.map_err(|source| error(Kind::Write, source)),
        };
        let _ = done.send(reply);
    }
}

/// Returns the ambiguous error for a write that ran but was not confirmed on disk. A crash may still undo that write.
fn unsure(lost: &Error) -> Error {
    Error::new(lost.kind().clone(), lost.message().to_owned()).with_retry(kvdb_core::Retry::Ambiguous)
}
