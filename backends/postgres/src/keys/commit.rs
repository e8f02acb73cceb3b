//! Sends a group of writes on one connection, and makes them durable with one flush.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::future::{Either, maybe_done, select};
use futures_util::poll;
use kvdb_core::{Error, ErrorKind, Result, Retry};
use kvdb_net::Call as Kind;
use tokio::sync::SemaphorePermit;

use crate::call::{Call, ReplyRow};
use crate::connection::client::Client;
use crate::connection::link::{Link, SILENT};
use crate::connection::session;
use crate::connection::signal::Notification;
use crate::error::error;

/// A group up to this size reaches the server promptly on any network. While a larger group is in transit, a healthy
/// connection can look lost.
const SMALL: usize = 64 << 10;

/// A call that changes keys.
#[derive(Clone)]
pub(crate) struct Write {
    pub(crate) call: Call,
    /// The size of all keys and values.
    pub(crate) bytes: usize,
    pub(crate) notification: Notification,
}

/// The rows of each call, or its error.
pub(crate) type Replies = Vec<Result<Vec<ReplyRow>>>;

/// Sends the writes, and waits until their results are on disk. The future must be polled to its end, because an unread reply blocks
/// all later replies. `slot` is released early if the connection falls silent, because the next group then takes another one.
pub(crate) async fn send(
    client: &Arc<Client>,
    slot: Option<SemaphorePermit<'_>>,
    writes: Vec<Write>,
) -> Result<Replies> {
    let link = client.link_for_writes().await?;
    let is_small = writes.iter().map(|write| write.bytes).sum::<usize>() <= SMALL;
    let exchange = pin!(exchange(client, &link, writes));
    let silence = pin!(client.loses(&link));
    match select(exchange, silence).await {
        Either::Left((replies, _)) => Ok(replies),
        Either::Right(((), exchange)) => {
            drop(slot);
            if is_small {
                tokio::spawn(abort_if_lost(Arc::clone(client), Arc::clone(&link)));
            }
            Ok(exchange.await)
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
async fn exchange(client: &Client, link: &Arc<Link>, writes: Vec<Write>) -> Replies {
    // This needs a direct connection: behind a pooler, a later `publish` could reach another server than the write.
    let alone = link.is_direct && matches!(&writes[..], [write] if write.call.can_flush());
    let mut notification = Notification::default();
    let mut calls = Vec::with_capacity(writes.len());
    for write in writes {
        notification.add(write.notification);
        let call = write.call.alone(alone);
        link.parse(&call).await;
        // A call is sent when it is first polled.
        calls.push(Box::pin(maybe_done(link.run(call))));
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
    let replies = replies.into_iter().map(|reply| match (reply, &lost) {
        (Ok(_), Some(lost)) => Err(unsure(lost)),
        (Ok(rows), None) if is_undone(&rows) => {
            Err(unsure(&Error::new(ErrorKind::Unavailable, "the server stopped before the write was on disk")))
        }
        (reply, _) => reply.map_err(|source| error(Kind::Write, source)),
    });
    replies.collect()
}

/// Returns the ambiguous error for a write that ran but was not confirmed on disk. A crash may still undo that write.
fn unsure(lost: &Error) -> Error {
    Error::new(lost.kind().clone(), lost.message().to_owned()).with_retry(Retry::Ambiguous)
}
