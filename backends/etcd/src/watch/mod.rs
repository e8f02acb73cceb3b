//! Watches. Each one has its own stream, which is only read when the watch's reader wants more. While the stream is
//! quiet, the watch requests its progress.

mod lineage;
mod proxy;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use etcd_client::proto::{PbEvent, PbResponseHeader, PbWatchResponse};
use etcd_client::{GetOptions, WatchOptions, WatchStream};
use futures_util::future;
use futures_util::{FutureExt, stream};
use kvdb_core::backend::Gate;
use kvdb_core::portworx::DetailedError::WatchRevisionCompacted;
use kvdb_core::{Change, Changes, Error, ErrorKind, Feed, Key, KeyRange, Result, Revision, WatchSpec};
use kvdb_net::{Batches, Call, Source, compacted, feed, future_revision};
use tokio::time::Instant;
use tonic::Status;

use crate::backend::Shared;
use crate::client::Client;
use crate::convert::{entry, mismatched, number, revision, shown};
use crate::error::{error, status_error};
use crate::range::{Span, probe_key};
use crate::read::{present, range};
pub(crate) use lineage::Broken;
use lineage::{Lineage, diverged, restored};
use proxy::Peer;
pub(crate) use turns::Turns;

/// Registers a watch.
///
/// A member can lag behind the store. So a feed of new changes starts after the store's own revision, which is read
/// while the watch is registered. Older changes that the member receives late are not delivered.
pub(crate) async fn open(shared: &Arc<Shared>, spec: &WatchSpec) -> Result<Feed> {
    let Some(span) = Span::of(&spec.range) else { return quiet(shared, spec).await };
    let client = shared.client()?;
    let place = spec.after.map(|after| (spec.range.clone(), after));
    let before = place.as_ref().and_then(|place| shared.broken.find(place));
    let resumed = place.filter(|_| before.is_some());
    let feed = register(shared, &client, spec, span, before).await?;
    if let Some(place) = resumed {
        shared.broken.remove(&place);
    }
    Ok(feed)
}

/// `before` is the lineage of the broken feed that this one resumes.
async fn register(
    shared: &Arc<Shared>,
    client: &Client,
    spec: &WatchSpec,
    span: Span,
    before: Option<Lineage>,
) -> Result<Feed> {
    let first_key = || range(client, &span.key, GetOptions::new());
    let store = async { if spec.after.is_none() { first_key().await.map(Some) } else { Ok(None) } };
    let ((stream, member), mut store) =
        future::try_join(client.stream(|| create(client, spec, span.clone())), store).await?;
    let mut revision = member.as_ref().map_or(Revision::ZERO, |header| revision(header.revision));
    let mut lineage = Lineage::default();
    if let (Some(before), Some(after)) = (before, spec.after) {
        lineage = before;
        match lineage.check(client, &span.key, after).await {
            Ok(current) => revision = current,
            // It is an item of the feed, because the engine takes a refusal for that of a member that lags.
            Err(error) if matches!(error.kind(), ErrorKind::FutureRevision { .. }) => {
                return Ok(Feed { revision: after, changes: Box::pin(stream::iter([Err(error)])) });
            }
            Err(error) => return Err(error),
        }
    } else if spec.after.is_some_and(|after| after > revision || member.is_none()) {
        store = Some(first_key().await?);
    }
    lineage.accept(member.as_ref());
    if let Some(reply) = store {
        let current = shown(reply.header.as_ref())?;
        revision = revision.max(current);
        lineage.accept(reply.header.as_ref());
        if spec.after.unwrap_or(revision) == current {
            lineage.note_read(span.key.clone(), reply);
        }
    }
    if spec.after.is_some_and(|after| after > revision) {
        return Err(future_revision(revision));
    }
    let mut follower = Follower::new(Arc::clone(shared), stream, spec, span, spec.after.unwrap_or(revision));
    follower.lineage = lineage;
    match spec.after {
        None => {}
        // There is no history to deliver: every change that comes is new.
        Some(after) if after == revision => follower.caught_up(revision),
        Some(_) => follower.catch_up(revision).await?,
    }
    Ok(Feed { revision, changes: feed(follower) })
}

/// Returns a stream with a registered watch, and the member's header. The stream delivers every change above its revision.
/// There is none if `etcd grpc-proxy` adds the watch to one that it has, because it then
/// [makes a revision up](https://github.com/etcd-io/etcd/blob/11da6aeca17e1c55e8095f35c34d23dc514a25c9/server/proxy/grpcproxy/watch_broadcast.go).
async fn create(client: &Client, spec: &WatchSpec, span: Span) -> Result<(WatchStream, Option<PbResponseHeader>)> {
    let broken = |source| error(Call::Read, source);
    // The previous entry is always requested, because a deletion needs it (contract 2.4).
    let mut options = WatchOptions::new().with_range(span.end).with_fragment().with_prev_key();
    if let Some(after) = spec.after {
        // The start revision is inclusive. A watch from a future revision gets changes at once, one from the past every
        // 100 ms.
        options = options.with_start_revision(number(after).saturating_add(1));
    }
    let mut watch = client.watch().max_decoding_message_size(usize::MAX);
    let mut stream = watch.watch(span.key, Some(options)).await.map_err(broken)?;
    let created = stream.message().await.map_err(broken)?.ok_or_else(ended)?.0;
    if created.canceled {
        return Err(refused(&created));
    }
    Ok((stream, created.header.filter(|header| header.cluster_id != 0)))
}

/// Returns the feed of a range that cannot contain a key.
async fn quiet(shared: &Arc<Shared>, spec: &WatchSpec) -> Result<Feed> {
    let revision = present(&*shared.client()?, probe_key(&spec.range)).await?;
    if let Some(after) = spec.after
        && after > revision
    {
        return Err(future_revision(revision));
    }
    let caught_up = stream::iter(spec.after.map(|_| Ok(Changes::Progress(revision))));
    let shared = Arc::clone(shared);
    let end = stream::once(async move {
        shared.closed().await;
        Err(Gate::closed_error())
    });
    Ok(Feed { revision, changes: Box::pin(stream::StreamExt::chain(caught_up, end)) })
}

fn ended() -> Error {
    Error::new(ErrorKind::Unavailable, "etcd ended the watch")
}

fn silent(interval: Duration) -> Error {
    Error::new(ErrorKind::Unavailable, format!("etcd reported no progress within {:?}", interval.saturating_mul(2)))
}

/// How soon a feed requests the progress that it has promised. etcd sends history every 100 ms, and does not reply to a
/// request for progress before that.
const CATCH_UP: Duration = Duration::from_millis(110);

/// The reader's end of a watch.
///
/// While the stream is quiet, its progress is requested every [`Shared::interval`]. The reply proves that the member is
/// alive. It also advances the feed's position, so that the position is not compacted when the watch reconnects. If
/// nothing arrives for two intervals, the feed ends, and the engine registers it on another member. Many quiet
/// watches ask less often, see [`Turns`]; the time that one waits for its turn does not count as silence.
///
/// At most one reply of etcd is queued. If the reader stops, the stream's window fills up, and the member waits.
///
/// This relies on etcd sending all changes up to a revision before it reports that revision as progress. That is so
/// since etcd 3.4.25 and 3.5.8; [`Batches::complete`] explains how older versions are handled.
struct Follower {
    shared: Arc<Shared>,
    stream: WatchStream,
    peer: Peer,
    /// The store has not reached the first revision of the watch. Until it does, etcd ignores requests for progress
    /// (`progressIfSync` in its `mvcc/watchable_store.go`).
    is_ahead: bool,
    range: KeyRange,
    span: Span,
    /// Every change up to this revision is delivered.
    position: Revision,
    lineage: Lineage,
    batches: Batches,
    /// Whether puts have the previous entry.
    previous: bool,
    /// A reply whose missing previous entries are being read.
    unfinished: Option<PbWatchResponse>,
    /// When the last reply arrived.
    last_reply: Instant,
    /// When progress is requested next.
    ask_at: Instant,
    /// The pause after the next request.
    pause: Duration,
    /// It has got a turn since the last reply.
    has_turn: bool,
}

impl Follower {
    /// Follows a registered watch, and delivers the changes above `floor`.
    fn new(shared: Arc<Shared>, stream: WatchStream, spec: &WatchSpec, span: Span, floor: Revision) -> Self {
        let (last_reply, pause) = (Instant::now(), shared.interval());
        let batches = Batches::new(floor);
        Self {
            shared,
            stream,
            peer: Peer::Unknown,
            is_ahead: false,
            range: spec.range.clone(),
            span,
            position: floor,
            lineage: Lineage::default(),
            batches,
            previous: spec.previous,
            unfinished: None,
            last_reply,
            ask_at: last_reply + pause,
            pause,
            has_turn: false,
        }
    }

    /// Notes that there is no history up to `revision`.
    fn caught_up(&mut self, revision: Revision) {
        self.is_ahead = true;
        self.batches.promise(revision);
        self.batches.advance(revision);
    }

    /// Promises to report progress after the history up to `revision`. Waits for the first change of the history,
    /// because only then it is certain that the history is not compacted.
    async fn catch_up(&mut self, revision: Revision) -> Result<()> {
        self.batches.promise(revision);
        self.pause = CATCH_UP.min(self.shared.interval());
        self.ask_at = Instant::now() + self.pause;
        while self.batches.is_empty() {
            self.step().await?;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<()> {
        if self.unfinished.is_none() {
            let needs_turn = !self.has_turn && !self.batches.owes_progress();
            let (shared, ask_at) = (&self.shared, self.ask_at);
            let due = async move {
                tokio::time::sleep_until(ask_at).await;
                if needs_turn {
                    // Boxed, because it is large and a busy watch never needs it.
                    Box::pin(shared.turns.wait(shared.interval())).await;
                }
            };
            self.unfinished = tokio::select! {
                biased;
                () = self.shared.closed() => return Err(Gate::closed_error()),
                reply = self.stream.message() => Some(reply.map_err(|source| error(Call::Read, source))?.ok_or_else(ended)?.0),
                () = due => {
                    if needs_turn {
                        self.begin_turn();
                    }
                    return self.tick().await.inspect_err(|_| self.shared.turns.report_silence());
                }
            };
        }
        if let Some(refusal) = self.unfinished.take_if(|reply| self.peer == Peer::Identifying && reply.created) {
            self.peer = Peer::Member;
            if refusal.header.is_none_or(|header| header.cluster_id == 0) {
                (self.peer, self.ask_at) = (Peer::Proxy(None), Instant::now());
            }
            return Ok(());
        }
        self.read_missing_previous().await?;
        let reply = self.unfinished.take().ok_or_else(mismatched)?;
        let is_complete = !reply.events.is_empty() && !reply.fragment;
        match self.peer {
            Peer::Proxy(_) => self.peer = Peer::Proxy(None),
            Peer::Unknown | Peer::Asked if reply.events.is_empty() && !reply.created => self.peer = Peer::Member,
            _ => {}
        }
        let may_be_late = matches!(self.peer, Peer::Proxy(_)) && !reply.canceled;
        self.take(reply).map_err(|error| match error.kind() {
            // To resume at the position would skip this change. The detail shows a mirror that etcd has lost nothing.
            ErrorKind::Compacted { .. } if may_be_late => {
                diverged(self.position, "a proxy delivered a change too late").with_detail(WatchRevisionCompacted)
            }
            _ => error,
        })?;
        (self.last_reply, self.is_ahead, self.has_turn) = (Instant::now(), false, false);
        if !self.batches.owes_progress() {
            self.pause = self.shared.interval();
        } else if is_complete {
            // The member may have sent all of the history by now.
            self.ask();
        }
        self.ask_at = self.last_reply + self.pause;
        Ok(())
    }

    /// Reads the previous entries that etcd has left out. It registers a watch first, and only then notes that the watch
    /// wants them (`recvLoop` in its `v3rpc/watch.go`). So on a busy server the first events can come without them.
    async fn read_missing_previous(&mut self) -> Result<()> {
        // The newest first: if one is compacted, all earlier ones are, too.
        for event in self.unfinished.iter_mut().flat_map(|reply| &mut reply.events).rev() {
            let (Some(kv), None) = (&event.kv, &event.prev_kv) else { continue };
            if event.r#type != DELETE && !(self.previous && kv.version > 1) {
                continue;
            }
            let (mut client, before) = (self.shared.client()?.kv_unbounded(), kv.mod_revision.saturating_sub(1));
            // Boxed, because it is large and seldom needed.
            let read = Box::pin(client.get(kv.key.clone(), Some(GetOptions::new().with_revision(before))));
            let silent =
                |_| Error::new(ErrorKind::Unavailable, "etcd did not return the previous value of a key in time");
            let reply = tokio::time::timeout(self.shared.interval().saturating_mul(2), read).await.map_err(silent)?;
            match reply.map_err(|source| error(Call::Read, source)) {
                Ok(mut reply) => event.prev_kv = reply.0.kvs.pop(),
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Leaves the member a whole interval for its reply, however long the wait for the turn was.
    fn begin_turn(&mut self) {
        let now = Instant::now();
        self.last_reply = self.last_reply.max(now.checked_sub(self.shared.interval()).unwrap_or(now));
        (self.ask_at, self.has_turn) = (now, true);
    }

    async fn tick(&mut self) -> Result<()> {
        if let Peer::Proxy(settled) = self.peer {
            // Boxed, because it is large and seldom needed.
            return Box::pin(self.tick_behind_proxy(settled)).await;
        }
        if self.is_ahead && Box::pin(self.is_still_ahead()).await? {
            return Ok(());
        }
        let (now, interval) = (Instant::now(), self.shared.interval());
        if now.duration_since(self.last_reply) >= interval.saturating_mul(2) {
            // If the feed was not read for a while, it could not receive anything.
            let unread = now.duration_since(self.ask_at) > interval / 2;
            if !unread {
                return Err(silent(interval));
            }
            self.last_reply = now.checked_sub(interval).unwrap_or(now);
        }
        self.ask();
        self.ask_at = now + self.pause;
        match self.peer {
            Peer::Unknown => (self.peer, self.ask_at) = (Peer::Asked, self.ask_at.min(now + interval / 4)),
            Peer::Asked => self.identify_peer(),
            _ => {}
        }
        self.ask_at = self.ask_at.min(self.last_reply + interval.saturating_mul(2));
        // Without history, the first reply completes the range. With a long history, more frequent requests do not
        // help.
        self.pause = self.pause.saturating_mul(2).min(interval);
        Ok(())
    }

    /// Reads the store's revision. While that is the feed's position, the read stands in for a report of progress.
    async fn is_still_ahead(&mut self) -> Result<bool> {
        let (client, interval) = (self.shared.client()?, self.shared.interval());
        let current = tokio::time::timeout(interval, self.lineage.check(&client, &self.span.key, self.position));
        self.is_ahead = current.await.map_err(|_| silent(interval))?? == self.position;
        if self.is_ahead {
            (self.last_reply, self.has_turn) = (Instant::now(), false);
            self.ask_at = self.last_reply + interval;
        }
        Ok(self.is_ahead)
    }

    /// Requests progress. The client sends the request at once unless a hundred are queued already.
    fn ask(&mut self) {
        // A proxy logs each one as an error.
        if !matches!(self.peer, Peer::Proxy(_)) {
            let _ = self.stream.request_progress().now_or_never();
        }
    }

    /// Adds a reply of etcd to the batches. All changes of a revision are in one reply, but a reply can come in several
    /// fragments.
    ///
    /// # Errors
    /// The reason why etcd ended the watch; `Compacted` if progress was reported before the changes that it covers.
    fn take(&mut self, response: PbWatchResponse) -> Result<()> {
        if !self.lineage.accept(response.header.as_ref()) {
            return Err(restored(shown(response.header.as_ref())?));
        }
        if response.canceled {
            return Err(refused(&response));
        }
        if response.events.is_empty() {
            // The reply to a request for progress.
            if !response.created {
                self.batches.advance(shown(response.header.as_ref())?);
            }
            return Ok(());
        }
        for event in response.events {
            let (revision, change) = change(event, self.previous)?;
            self.batches.push(revision, change)?;
        }
        if response.fragment { Ok(()) } else { self.batches.complete() }
    }
}

impl Source for Follower {
    /// # Cancel safety
    /// Dropping the future loses nothing: a reply is moved into `unfinished` or `batches` before the next wait.
    async fn next(&mut self) -> Result<Changes> {
        loop {
            if let Some(changes) = self.batches.pop() {
                let (Changes::Batch { revision, .. } | Changes::Progress(revision) | Changes::Resync { revision, .. }) =
                    &changes;
                self.position = *revision;
                if let Changes::Batch { changes, .. } = &changes
                    && let Some(last) = changes.last()
                {
                    self.lineage.note_change(last);
                }
                return Ok(changes);
            }
            if let Err(error) = self.step().await {
                if !matches!(error.kind(), ErrorKind::FutureRevision { .. }) {
                    self.shared.broken.add((self.range.clone(), self.position), std::mem::take(&mut self.lineage));
                }
                return Err(error);
            }
        }
    }
}

/// etcd's `EventType::Delete`.
const DELETE: i32 = 1;

/// Converts an event. A put has the previous entry only if `wanted`, a deletion always.
fn change(event: PbEvent, wanted: bool) -> Result<(Revision, Change)> {
    let kv = event.kv.ok_or_else(mismatched)?;
    let at = revision(kv.mod_revision);
    let change = if event.r#type == DELETE {
        // etcd does not show whether a lease's end deleted the key.
        let previous = event.prev_kv.map(entry);
        Change::Delete { key: Key::new(kv.key), revision: at, expired: false, previous }
    } else {
        Change::Put { entry: entry(kv), previous: event.prev_kv.filter(|_| wanted).map(entry) }
    };
    Ok((at, change))
}

/// Returns the reason why etcd ended a watch.
fn refused(response: &PbWatchResponse) -> Error {
    if response.compact_revision != 0 {
        return compacted(revision(response.compact_revision));
    }
    if response.cancel_reason.is_empty() {
        return ended();
    }
    // Older servers send the text of a whole gRPC error.
    let words =
        response.cancel_reason.rsplit_once(" desc = ").map_or(response.cancel_reason.as_str(), |(_, words)| words);
    status_error(Call::Read, Status::unknown(words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_watch_has_its_reason() {
        let end = |compact_revision, reason: &str| {
            let response =
                PbWatchResponse { compact_revision, cancel_reason: reason.to_owned(), ..PbWatchResponse::default() };
            refused(&response).kind().clone()
        };
        assert_eq!(end(7, ""), ErrorKind::Compacted { oldest: Revision::new(7) });
        assert_eq!(end(0, ""), ErrorKind::Unavailable);
        for prefix in ["", "rpc error: code = PermissionDenied desc = "] {
            assert_eq!(end(0, &format!("{prefix}etcdserver: permission denied")), ErrorKind::PermissionDenied);
        }
    }
}
