//! Watches. Each watch has its own gRPC stream, which is read only when the consumer asks for more. While the stream is idle,
//! the watch requests progress notifications. A feed's *position* is the revision up to which it has delivered every change.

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

use crate::connection::client::Client;
use crate::connection::cluster::Cluster;
use crate::convert::{entry, mismatched, number, revision, shown};
use crate::error::{error, status_error};
use crate::keys::range::{Span, start_key};
use crate::keys::read::{present, range};
use lineage::{Broken, Lineage, diverged, restored};
use proxy::Peer;
use turns::Turns;

/// The upper bound for the `watch_progress_interval` option.
const INTERVAL_MAX: Duration = Duration::from_hours(24);

/// What a handle's watches share.
#[derive(derive_more::Debug)]
pub(crate) struct Watches {
    cluster: Arc<Cluster>,
    /// Lineages contain values, which may be secret.
    #[debug(skip)]
    broken: Broken,
    turns: Turns,
    /// The pause between progress requests on an idle watch.
    interval: Duration,
}

impl Watches {
    pub(crate) fn new(cluster: Arc<Cluster>, interval: Duration) -> Self {
        Self { cluster, broken: Broken::default(), turns: Turns::default(), interval: interval.min(INTERVAL_MAX) }
    }
}

/// Registers a watch.
///
/// A member can lag behind the cluster, so a feed of new changes starts after the cluster's current revision, which is
/// read during registration. Older changes that reach the member late are not delivered.
pub(crate) async fn open(watches: &Arc<Watches>, spec: &WatchSpec) -> Result<Feed> {
    let Some(span) = Span::of(&spec.range) else { return quiet(watches, spec).await };
    let client = watches.cluster.client()?;
    let place = spec.after.map(|after| (spec.range.clone(), after));
    let before = place.as_ref().and_then(|place| watches.broken.find(place));
    let resumed = place.filter(|_| before.is_some());
    let feed = register(watches, &client, spec, span, before).await?;
    if let Some(place) = resumed {
        watches.broken.remove(&place);
    }
    Ok(feed)
}

/// `before` is the lineage of the interrupted feed that this one resumes, if any.
async fn register(
    watches: &Arc<Watches>,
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
            // Deliver the error through the feed. If registration failed with it, the engine would assume a lagging member.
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
    let mut follower = Follower::new(Arc::clone(watches), stream, spec, span, spec.after.unwrap_or(revision));
    follower.lineage = lineage;
    match spec.after {
        None => {}
        // There is no history to deliver: every change that comes is new.
        Some(after) if after == revision => follower.caught_up(revision),
        Some(_) => follower.catch_up(revision).await?,
    }
    Ok(Feed { revision, changes: feed(follower) })
}

/// Registers a watch on a new stream. Returns the stream and the member's header. The stream delivers every change after the
/// header's revision. The header is `None` if `etcd grpc-proxy` merges the watch into an existing one, because the proxy then
/// [makes a revision up](https://github.com/etcd-io/etcd/blob/11da6aeca17e1c55e8095f35c34d23dc514a25c9/server/proxy/grpcproxy/watch_broadcast.go).
async fn create(client: &Client, spec: &WatchSpec, span: Span) -> Result<(WatchStream, Option<PbResponseHeader>)> {
    let broken = |source| error(Call::Read, source);
    // The previous entry is always requested, because a deletion needs it (contract 2.4).
    let mut options = WatchOptions::new().with_range(span.end).with_fragment().with_prev_key();
    if let Some(after) = spec.after {
        // The start revision is inclusive. etcd sends changes immediately to a watch that starts in the future, but
        // only every 100 ms to one that starts in the past.
        options = options.with_start_revision(number(after).saturating_add(1));
    }
    let mut watch = client.etcd.watch_client().max_decoding_message_size(usize::MAX);
    let mut stream = watch.watch(span.key, Some(options)).await.map_err(broken)?;
    let created = stream.message().await.map_err(broken)?.ok_or_else(ended)?.0;
    if created.canceled {
        return Err(refused(&created));
    }
    Ok((stream, created.header.filter(|header| header.cluster_id != 0)))
}

/// Returns the feed of a range that cannot contain a key.
async fn quiet(watches: &Arc<Watches>, spec: &WatchSpec) -> Result<Feed> {
    let revision = present(&*watches.cluster.client()?, start_key(&spec.range)).await?;
    if let Some(after) = spec.after
        && after > revision
    {
        return Err(future_revision(revision));
    }
    let caught_up = stream::iter(spec.after.map(|_| Ok(Changes::Progress(revision))));
    let watches = Arc::clone(watches);
    let end = stream::once(async move {
        watches.cluster.closed().await;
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

/// How long a feed that is catching up waits before it requests progress. etcd sends history every 100 ms, and ignores
/// progress requests until it has done so.
const CATCH_UP: Duration = Duration::from_millis(110);

/// The receiving end of a watch.
///
/// While the stream is idle, the follower requests progress every [`Watches::interval`]. The reply proves that the
/// member is alive. It also advances the feed's position, so that a reconnect does not start at a compacted revision.
/// If nothing arrives for two intervals, the feed ends and the engine registers it on another member. When many watches
/// are idle, [`Turns`] rate-limits their requests. Time spent waiting for a turn does not count as silence.
///
/// At most one reply is buffered. If the consumer stops reading, flow control makes the member wait.
///
/// This relies on etcd sending all changes up to a revision before it reports that revision as progress, which holds
/// since etcd 3.4.25 and 3.5.8. [`Batches::complete`] explains how older versions are handled.
struct Follower {
    watches: Arc<Watches>,
    stream: WatchStream,
    peer: Peer,
    /// Whether the store has yet to reach the watch's start revision. Until it does, etcd ignores progress requests
    /// (`progressIfSync` in its `mvcc/watchable_store.go`).
    is_ahead: bool,
    range: KeyRange,
    span: Span,
    /// Every change up to this revision has been delivered.
    position: Revision,
    lineage: Lineage,
    batches: Batches,
    /// Whether put events include the previous entry.
    previous: bool,
    /// A reply whose missing previous entries are being read.
    unfinished: Option<PbWatchResponse>,
    last_reply: Instant,
    /// When progress is requested next.
    ask_at: Instant,
    /// The pause after the next request.
    pause: Duration,
    /// Whether this watch has been given a turn since the last reply.
    has_turn: bool,
}

impl Follower {
    /// Follows a registered watch, and delivers the changes above `floor`.
    fn new(watches: Arc<Watches>, stream: WatchStream, spec: &WatchSpec, span: Span, floor: Revision) -> Self {
        let (last_reply, pause) = (Instant::now(), watches.interval);
        let batches = Batches::new(floor);
        Self {
            watches,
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

    /// Records that there is no history to replay up to `revision`.
    fn caught_up(&mut self, revision: Revision) {
        self.is_ahead = true;
        self.batches.promise(revision);
        self.batches.advance(revision);
    }

    /// Arranges to report progress once the history up to `revision` has been delivered. Waits for the first change or
    /// progress report, because only that proves that the history has not been compacted.
    async fn catch_up(&mut self, revision: Revision) -> Result<()> {
        self.batches.promise(revision);
        self.pause = CATCH_UP.min(self.watches.interval);
        self.ask_at = Instant::now() + self.pause;
        while self.batches.is_empty() {
            self.step().await?;
        }
        Ok(())
    }

    async fn step(&mut self) -> Result<()> {
        if self.unfinished.is_none() {
            let needs_turn = !self.has_turn && !self.batches.owes_progress();
            let (watches, ask_at) = (&self.watches, self.ask_at);
            let due = async move {
                tokio::time::sleep_until(ask_at).await;
                if needs_turn {
                    // Boxed, because it is large and a busy watch never needs it.
                    Box::pin(watches.turns.wait(watches.interval)).await;
                }
            };
            self.unfinished = tokio::select! {
                biased;
                () = self.watches.cluster.closed() => return Err(Gate::closed_error()),
                reply = self.stream.message() => Some(reply.map_err(|source| error(Call::Read, source))?.ok_or_else(ended)?.0),
                () = due => {
                    if needs_turn {
                        self.begin_turn();
                    }
                    return self.tick().await.inspect_err(|_| self.watches.turns.report_silence());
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
            // Resuming at the position would skip this change. The detail lets a mirror see that etcd itself lost no data.
            ErrorKind::Compacted { .. } if may_be_late => {
                diverged(self.position, "a proxy delivered a change too late").with_detail(WatchRevisionCompacted)
            }
            _ => error,
        })?;
        (self.last_reply, self.is_ahead, self.has_turn) = (Instant::now(), false, false);
        if !self.batches.owes_progress() {
            self.pause = self.watches.interval;
        } else if is_complete {
            // The member may have sent all of the history by now.
            self.ask();
        }
        self.ask_at = self.last_reply + self.pause;
        Ok(())
    }

    /// Fetches the previous entries that etcd omitted. etcd registers a watch before it records that the watch wants
    /// them (`recvLoop` in `v3rpc/watch.go`), so on a busy server the first events can arrive without them.
    async fn read_missing_previous(&mut self) -> Result<()> {
        // Start with the newest event: if its previous revision is compacted, so are all earlier ones.
        for event in self.unfinished.iter_mut().flat_map(|reply| &mut reply.events).rev() {
            let (Some(kv), None) = (&event.kv, &event.prev_kv) else { continue };
            if event.r#type != DELETE && !(self.previous && kv.version > 1) {
                continue;
            }
            let (mut client, before) =
                (self.watches.cluster.client()?.kv_unbounded(), kv.mod_revision.saturating_sub(1));
            // Boxed, because it is large and seldom needed.
            let read = Box::pin(client.get(kv.key.clone(), Some(GetOptions::new().with_revision(before))));
            let silent =
                |_| Error::new(ErrorKind::Unavailable, "etcd did not return the previous value of a key in time");
            let reply = tokio::time::timeout(self.watches.interval.saturating_mul(2), read).await.map_err(silent)?;
            match reply.map_err(|source| error(Call::Read, source)) {
                Ok(mut reply) => event.prev_kv = reply.0.kvs.pop(),
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Gives the member a full interval to reply, however long the watch waited for its turn.
    fn begin_turn(&mut self) {
        let now = Instant::now();
        self.last_reply = self.last_reply.max(now.checked_sub(self.watches.interval).unwrap_or(now));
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
        let (now, interval) = (Instant::now(), self.watches.interval);
        if now.duration_since(self.last_reply) >= interval.saturating_mul(2) {
            // If the consumer has not polled the feed for a while, the silence is not the member's fault.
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
        // Back off. If there is no history, the first reply completes the catch-up. If the history is long, frequent
        // requests do not help.
        self.pause = self.pause.saturating_mul(2).min(interval);
        Ok(())
    }

    /// Returns whether the store is still at the feed's position. If so, this read counts as a progress notification.
    async fn is_still_ahead(&mut self) -> Result<bool> {
        let (client, interval) = (self.watches.cluster.client()?, self.watches.interval);
        let current = tokio::time::timeout(interval, self.lineage.check(&client, &self.span.key, self.position));
        self.is_ahead = current.await.map_err(|_| silent(interval))?? == self.position;
        if self.is_ahead {
            (self.last_reply, self.has_turn) = (Instant::now(), false);
            self.ask_at = self.last_reply + interval;
        }
        Ok(self.is_ahead)
    }

    /// Requests progress. `etcd_client` sends the request immediately unless 100 requests are already queued.
    fn ask(&mut self) {
        // A proxy logs each progress request as an error.
        if !matches!(self.peer, Peer::Proxy(_)) {
            let _ = self.stream.request_progress().now_or_never();
        }
    }

    /// Adds a reply of etcd to the batches. All changes of a revision are in one reply, but a reply can come in several
    /// fragments.
    ///
    /// # Errors
    /// Fails if etcd cancelled the watch. Returns `Compacted` if progress was reported before the changes that it covers.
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
                    self.watches.broken.add((self.range.clone(), self.position), std::mem::take(&mut self.lineage));
                }
                return Err(error);
            }
        }
    }
}

/// etcd's `EventType::Delete`.
const DELETE: i32 = 1;

/// Converts an event. A delete always includes the previous entry, and a put includes it only if `wanted` is set.
fn change(event: PbEvent, wanted: bool) -> Result<(Revision, Change)> {
    let kv = event.kv.ok_or_else(mismatched)?;
    let at = revision(kv.mod_revision);
    let change = if event.r#type == DELETE {
        // etcd does not report whether the key was deleted because its lease ended.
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
