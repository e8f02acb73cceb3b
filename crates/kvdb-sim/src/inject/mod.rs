//! The fault injector of the simulator and of the test suite. It puts a [`Transport`] between the engine and any backend.

mod skipping;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, BoxStream, Error, ErrorKind, Extras, Feed, Fetched, Key,
    KeyRange, LeaseId, LeaseInfo, LockDelay, NativeReply, NativeTxn, Outcome, Page, Read, Result, Revision, Scan,
    WatchSpec, async_trait,
};
pub use skipping::skip_states;
use tokio::sync::oneshot;

/// A call that the engine made.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// `get` of a key, or a check for whether the key has a lock delay.
    Get(Key),
    /// `list` of a range.
    List(KeyRange),
    /// `commit` of a batch.
    Commit(Batch),
    /// `native_txn`.
    NativeTxn(NativeTxn),
    /// `watch`.
    Watch(WatchSpec),
    /// `grant`.
    Grant(Duration),
    /// `keep_alive`.
    KeepAlive(LeaseId),
    /// `revoke`.
    Revoke(LeaseId),
    /// `lease_info`.
    LeaseInfo(LeaseId),
    /// `compact`.
    Compact(Revision),
    /// `admin`.
    Admin,
    /// `close`.
    Close,
}

/// The path between the engine and a store. It decides if and when each request and its reply arrive.
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Carries one call. The store gets the call when `request` is awaited, which may also happen later, in another task.
    ///
    /// Return `Ok` after `request` completes to pass the store's reply to the engine, or an error to replace the reply.
    /// For a list, only the first page goes through the transport.
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>>;

    /// Carries the changes of a watch whose call has just succeeded.
    fn feed(&self, feed: Feed) -> Feed {
        feed
    }

    /// Returns whether a multi-key read counts as a single call, a `Get` of the first key. By default, each key is read
    /// by a separate call, which can have its own fault.
    fn reads_together(&self) -> bool {
        false
    }

    /// Returns another store that gets the next call, as after a failover. Capabilities and limits stay those of the first store.
    fn redirect(&self) -> Option<Arc<dyn Backend>> {
        None
    }
}

/// A backend whose calls go through a [`Transport`].
#[derive(Debug)]
pub struct Injected {
    store: Arc<dyn Backend>,
    transport: Arc<dyn Transport>,
}

impl Injected {
    /// Puts `transport` before `store`.
    #[must_use]
    pub fn new(store: Arc<dyn Backend>, transport: Arc<dyn Transport>) -> Self {
        Self { store, transport }
    }

    fn send<T, F, M>(&self, call: Call, make: M) -> impl Future<Output = Result<T>> + use<T, F, M>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
        M: FnOnce(Arc<dyn Backend>) -> F,
    {
        let (sender, mut reply) = oneshot::channel();
        let store = self.transport.redirect().unwrap_or_else(|| Arc::clone(&self.store));
        let request = make(store).map(|result| drop(sender.send(result)));
        self.transport.carry(call, request.boxed()).map(move |carried| {
            carried?;
            reply.try_recv().map_err(|_| Error::new(ErrorKind::Internal, "the transport did not await the request"))?
        })
    }
}

/// Sends a call whose arguments are references. The request owns copies, because it may outlive the caller.
macro_rules! send {
    ($self:ident, $call:expr, $method:ident($($argument:ident),*)) => {{
        let call = $call;
        $(let $argument = $argument.clone();)*
        $self.send(call, |store| async move { store.$method($(&$argument),*).await }).await
    }};
}

impl Decorator for Injected {
    fn inner(&self) -> &dyn Backend {
        &*self.store
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let (call, key, read) = (Call::Get(key.clone()), key.clone(), *read);
        self.send(call, |store| async move { store.get(&key, &read).await }).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let (call, range, scan) = (Call::List(range.clone()), range.clone(), scan.clone());
        let pages = self.send(call, |store| async move {
            let mut pages = store.list(&range, &scan).fuse();
            Ok(stream::iter(pages.try_next().await?.map(Ok)).chain(pages))
        });
        stream::once(pages).try_flatten().boxed()
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        send!(self, Call::Commit(batch.clone()), commit(batch))
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        send!(self, Call::Watch(spec.clone()), watch(spec)).map(|feed| self.transport.feed(feed))
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.send(Call::Grant(ttl), |store| async move { store.grant(ttl).await }).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        send!(self, Call::KeepAlive(lease.clone()), keep_alive(lease))
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        send!(self, Call::Revoke(lease.clone()), revoke(lease))
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        send!(self, Call::LeaseInfo(lease.clone()), lease_info(lease))
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.send(Call::Compact(before), |store| async move { store.compact(before).await }).await
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        send!(self, Call::NativeTxn(txn.clone()), native_txn(txn))
    }

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        let Some(first) = keys.first().filter(|_| self.transport.reads_together()) else { return Ok(None) };
        let keys = keys.to_vec();
        self.send(Call::Get(first.clone()), |store| async move { store.get_together(&keys).await }).await
    }

    /// Disables synchronous calls, because injecting a fault may involve waiting.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        send!(self, Call::Admin, admin(request))
    }

    fn extras(&self) -> Extras<'_> {
        let extras = self.store.extras();
        Extras { lock_delay: extras.lock_delay.map(|_| self as _), lock_queues: None, ..extras }
    }

    async fn close(&self) -> Result<()> {
        send!(self, Call::Close, close())
    }
}

#[async_trait]
impl LockDelay for Injected {
    fn longest_delay(&self) -> Duration {
        self.store.extras().lock_delay.map_or_default(LockDelay::longest_delay)
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.send(Call::Grant(ttl), |store| async move { lock_delay(&*store)?.grant_with_delay(ttl).await }).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        let key = key.clone();
        self.send(Call::Get(key.clone()), |store| async move { lock_delay(&*store)?.is_delayed(&key).await }).await
    }
}

/// Returns the wrapped store's lock delay, for a decorator that offers `LockDelay` whenever that store does.
///
/// # Errors
/// Returns `Internal` if the store has none.
pub fn lock_delay(store: &dyn Backend) -> Result<&dyn LockDelay> {
    store.extras().lock_delay.ok_or_else(|| Error::new(ErrorKind::Internal, "the wrapped store has no lock delay"))
}
