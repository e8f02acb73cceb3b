//! The handle for a shared file. It runs each call on the file directly, or forwards it to the owner.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvdb_core::backend::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, BoxStream, Capabilities, Error, ErrorKind, Feed, Fetched, Gate,
    Key, KeyRange, LeaseId, LeaseInfo, Limits, NativeReply, NativeTxn, Outcome, Page, Pin, Read, Result, Retry,
    Revision, Scan, WatchSpec, async_trait, check_batch, check_txn,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::link::{Link, Replies};
use super::role::{HandOvers, Role, Routing, Seeker};
use super::wire::{self, Call, Reply};
use crate::backend::CAPABILITIES;
use crate::store::Facts;
use crate::{RedbBackend, RedbConfig, backup};

/// How often the owner's own idle watches report their revision, from which they resume after a hand-over.
const PROGRESS: Duration = Duration::from_secs(5);

/// The upper bound for the `timeout` of opening, so that computing its deadline cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(366 * 24 * 3600);

/// One of several handles of a file, in any process.
#[derive(derive_more::Debug)]
#[debug("SharedBackend {{ path: {path:?}, is_owner: {}, .. }}", routing.owned.load().is_some())]
pub(crate) struct SharedBackend {
    routing: Arc<Routing>,
    path: String,
    limits: Limits,
    task: Mutex<Option<JoinHandle<Result<()>>>>,
}

enum Route {
    File(Arc<RedbBackend>),
    Owner(Arc<Link>),
}

impl SharedBackend {
    /// Opens the file, or connects to its owner and waits up to `timeout` for a reply.
    pub(crate) async fn open(path: &Path, config: RedbConfig) -> Result<Self> {
        let timeout = config.timeout.min(TIMEOUT_MAX);
        let (role, mut roles) = watch::channel(Role::Idle);
        let (hand_overs, requests) = mpsc::unbounded_channel();
        let routing = Arc::new(Routing {
            hand_overs,
            role,
            wanted: Notify::new(),
            owned: ArcSwapOption::empty(),
            first: OnceLock::new(),
            gate: Gate::default(),
        });
        let limits = config.limits();
        let hand_overs = HandOvers { requests, left_until: Instant::now() };
        let seeker = Seeker { routing: Arc::clone(&routing), path: path.to_owned(), config, file: None, hand_overs };
        let task = Mutex::new(Some(tokio::spawn(seeker.run())));
        let backend = Self { routing, path: path.display().to_string(), limits, task };
        // Like calls, give up after nine tenths of the timeout, so that our error naming the owner comes before the generic
        // timeout error.
        let deadline = Instant::now() + timeout - timeout / 10;
        loop {
            let role = roles.borrow_and_update().clone();
            match role {
                Role::Ended(failure) => return Err(failure.error()),
                _ if backend.routing.first.get().is_some() => return Ok(backend),
                Role::Owner | Role::Peer(_) => return Ok(backend),
                Role::Seeking(failure) => {
                    drop(tokio::time::timeout_at(deadline, roles.changed()).await.map_err(|_| failure.error())?)
                }
                // No deadline applies, because loading a large file can take arbitrarily long.
                Role::Idle | Role::Loading => drop(roles.changed().await),
            }
        }
    }
}

impl Routing {
    /// Returns where a call goes. Waits while the file has no owner; an error means that nothing was sent.
    async fn route(&self) -> Result<Route> {
        self.gate.check()?;
        if let Some(backend) = self.owned.load_full() {
            return Ok(Route::File(backend));
        }
        let (mut roles, mut late) = (self.role.subscribe(), wire::handed_over());
        loop {
            let role = roles.borrow_and_update().clone();
            match (role, self.owned.load_full()) {
                (_, Some(backend)) => return Ok(Route::File(backend)),
                (Role::Peer(link), _) => return Ok(Route::Owner(link)),
                (Role::Ended(failure), _) => return Err(failure.error()),
                (Role::Seeking(failure), _) => late = failure.error(),
                (Role::Idle, _) => self.wanted.notify_one(),
                (Role::Loading | Role::Owner, _) => {}
            }
            match Gate::queue_deadline() {
                Some(deadline) if tokio::time::timeout_at(deadline, roles.changed()).await.is_err() => {
                    return Err(late.with_retry(Retry::Safe));
                }
                Some(_) => {}
                None => drop(roles.changed().await),
            }
        }
    }

    /// Turns `Closed` into a retryable error if a hand-over closed the file. The handle itself is still open, and the next
    /// owner can serve the call.
    fn of_file(&self, error: Error) -> Error {
        if error == ErrorKind::Closed && self.gate.check().is_ok() { wire::handed_over() } else { error }
    }

    /// Starts a list at the present owner.
    async fn pages(&self, range: &KeyRange, scan: &Scan) -> Result<BoxStream<'static, Result<Page>>> {
        let replies = match self.route().await? {
            Route::File(backend) => return Ok(backend.list(range, scan)),
            Route::Owner(link) => link.start(Call::List(range.clone(), scan.clone()))?,
        };
        let next = |mut replies: Replies| async move {
            match replies.in_time().await? {
                Reply::Page(page) => Ok(Some((page, replies))),
                Reply::Done => Ok(None),
                _ => Err(mismatched()),
            }
        };
        Ok(stream::try_unfold(replies, next).boxed())
    }
}

/// A list that resumes at the same revision if the owner changes.
struct Listing {
    routing: Arc<Routing>,
    /// The remaining range.
    range: KeyRange,
    scan: Scan,
    pages: Option<BoxStream<'static, Result<Page>>>,
    /// The first page's count, set once that page has been returned.
    first: Option<Option<u64>>,
}

impl Listing {
    async fn next(mut self) -> Result<Option<(Page, Self)>> {
        loop {
            self.routing.gate.check()?;
            let pages = match &mut self.pages {
                Some(pages) => pages,
                None => self.pages.insert(self.routing.pages(&self.range, &self.scan).await?),
            };
            let mut page = match pages.try_next().await.map_err(|error| wire::as_outage(self.routing.of_file(error))) {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(None),
                // The engine repeats a list whose first page fails.
                Err(error)
                    if self.first.is_none() || error != ErrorKind::Unavailable || error.retry() != Retry::Safe =>
                {
                    return Err(error);
                }
                Err(_) if self.scan.count_only => return Ok(None),
                Err(_) => {
                    self.pages = None;
                    continue;
                }
            };
            page.count = *self.first.get_or_insert(page.count);
            (self.scan.read.at, self.scan.total) = (Some(page.revision), false);
            self.scan.limit = self.scan.limit.map(|limit| limit.saturating_sub(page.entries.len() + page.names.len()));
            if let Some(last) = page.names.last().or(page.entries.last().map(|entry| &entry.key)) {
                self.range = self.range.beyond(last.clone(), self.scan.reverse);
            }
            return Ok(Some((page, self)));
        }
    }
}

fn mismatched() -> Error {
    Error::new(ErrorKind::Internal, "the process that serves the file sent the reply to another call: report this")
}

/// Makes a single-reply call, either directly on the file or through the owner, whose reply must match `$reply`.
macro_rules! call {
    ($self:ident.$method:ident($($argument:expr),*), $call:expr, $reply:pat => $result:expr) => {
        match $self.routing.route().await? {
            Route::File(backend) => {
                let reply = Backend::$method(&*backend, $($argument),*).await;
                reply.map_err(|error| wire::as_retryable($self.routing.of_file(error)))
            }
            Route::Owner(link) => match link.start($call)?.in_time().await.map_err(wire::as_retryable)? {
                $reply => Ok($result),
                _ => Err(mismatched()),
            },
        }
    };
}

#[async_trait]
impl Backend for SharedBackend {
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES | Capabilities::SHARED
    }

    fn limits(&self) -> Limits {
        self.limits.clone()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let get =
            async { call!(self.get(key, read), Call::Get(key.clone(), *read), Reply::Fetched(fetched) => fetched) };
        get.await.map_err(wire::as_outage)
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let listing = Listing {
            routing: Arc::clone(&self.routing),
            range: range.clone(),
            scan: scan.clone(),
            pages: None,
            first: None,
        };
        stream::try_unfold(listing, Listing::next).boxed()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let message = || check_batch(batch, &self.limits).map(|()| Call::Commit(batch.clone()));
        call!(self.commit(batch), message()?, Reply::Outcome(outcome) => outcome)
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        let mut replies = match self.routing.route().await? {
            Route::File(backend) => {
                let routing = Arc::clone(&self.routing);
                let corrected = move |error| wire::as_outage(routing.of_file(error));
                let feed = kvdb_mvcc::watch_with_progress(&backend.store, &backend.gate, spec, Some(PROGRESS))
                    .map_err(&corrected)?;
                return Ok(Feed { revision: feed.revision, changes: feed.changes.map_err(corrected).boxed() });
            }
            Route::Owner(link) => link.start(Call::Watch(spec.clone()))?,
        };
        let Reply::Watching(revision) = replies.in_time().await.map_err(wire::as_outage)? else {
            return Err(mismatched());
        };
        let next = |(mut replies, routing): (Replies, Arc<Routing>)| async move {
            routing.gate.check()?;
            let Reply::Changes(changes) = replies.next().await? else { return Err(mismatched()) };
            Ok(Some((changes, (replies, routing))))
        };
        Ok(Feed { revision, changes: stream::try_unfold((replies, Arc::clone(&self.routing)), next).boxed() })
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        call!(self.grant(ttl), Call::Grant(ttl), Reply::Lease(lease, ttl) => (lease, ttl))
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        call!(self.keep_alive(lease), Call::KeepAlive(lease.clone()), Reply::Ttl(ttl) => ttl)
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        call!(self.revoke(lease), Call::Revoke(lease.clone()), Reply::Done => ())
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        call!(self.lease_info(lease), Call::LeaseInfo(lease.clone()), Reply::LeaseInfo(info) => info)
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        let message = || check_txn(txn, &self.limits).map(|()| Call::Txn(txn.clone()));
        call!(self.native_txn(txn), message()?, Reply::Txn(reply) => reply)
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        call!(self.compact(before), Call::Compact(before), Reply::Done => ())
    }

    /// A peer cannot pin, because a pin would not survive a take-over, so its snapshots are copies. If this handle took a
    /// snapshot as the owner and then handed over, the snapshot reads from the next owner's history.
    fn pin(&self) -> Option<Pin> {
        self.routing.owned.load().as_ref()?.pin()
    }

    fn at_once(&self) -> Option<&dyn AtOnce> {
        self.routing.owned.load().is_some().then_some(self)
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        if matches!(request, AdminRequest::HandOver) {
            let (done, is_done) = oneshot::channel();
            // Both fail only if the handle has shut down, in which case it no longer holds the file.
            let _ = (self.routing.hand_overs.send(done), is_done.await);
            return Ok(AdminReply::Done);
        }
        let AdminRequest::Backup { path } = request else { return Err(Error::unsupported(request.needs())) };
        let mut replies = match self.routing.route().await? {
            Route::File(backend) => return backend.admin(request).await.map_err(|error| self.routing.of_file(error)),
            Route::Owner(link) => link.start(Call::Backup)?,
        };
        let (path, runtime): (PathBuf, _) = (path.clone(), tokio::runtime::Handle::current());
        let chunks = std::iter::from_fn(move || match runtime.block_on(replies.next()) {
            Ok(Reply::Chunk(chunk)) => Some(Ok(chunk)),
            Ok(Reply::Done) => None,
            other => Some(other.and(Err(mismatched()))),
        });
        tokio::task::spawn_blocking(move || backup::receive(chunks, &path)).await.map_err(backup::broke_off)??;
        Ok(AdminReply::Done)
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        match (self.routing.owned.load_full(), self.routing.first.get()) {
            (Some(backend), _) => backend.details(),
            (None, Some(&(store, epoch))) => Facts { path: Some(self.path.clone()), store, epoch }.details(),
            (None, None) => Vec::new(),
        }
    }

    /// If this handle is the owner, finishes its peers' calls and closes the file.
    async fn close(&self) -> Result<()> {
        self.routing.gate.close();
        let task = self.task.lock().take();
        match task {
            Some(task) => task.await.unwrap_or(Ok(())),
            None => Ok(()),
        }
    }
}

impl AtOnce for SharedBackend {
    /// On error, falls back to the async call, because the file may just have been handed over.
    fn get(&self, key: &Key, read: &Read) -> Option<Result<Fetched>> {
        self.routing.gate.check().ok()?;
        AtOnce::get(&**self.routing.owned.load().as_ref()?, key, read).filter(Result::is_ok)
    }

    fn commit(&self, _batch: &Batch) -> Option<Result<Outcome>> {
        None
    }
}

impl Drop for SharedBackend {
    fn drop(&mut self) {
        self.routing.gate.close();
    }
}
