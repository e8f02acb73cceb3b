//! The option `batch`: concurrent puts and gets of a handle share transactions.
//!
//! A call first takes its turn on its key ([`order`]). Then it joins the next group of its kind ([`lane`]), which is sent
//! as one transaction ([`request`]).

mod lane;
mod order;
mod request;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::{BoxStream, Bytes, async_trait};
use kvdb_core::{
    AdminReply, AdminRequest, AtOnce, Backend, Batch, Capabilities, Feed, Fetched, Key, KeyRange, LeaseId, LeaseInfo,
    Limits, NativeReply, NativeTxn, Op, Outcome, Page, Pin, Read, Result, Revision, Scan, WatchSpec,
};

use self::lane::Lane;
use self::order::Order;

/// Returns a backend that sends concurrent puts of `store` in one commit, and concurrent gets in one read of at most
/// `max_gets` keys. Those use [`Backend::native_txn`], or else [`Backend::get_together`].
///
/// No call waits for a later one, and a lone call is sent as it is. Puts of one commit have the same revision. If the
/// store refuses a group, each of its calls is sent alone and gets its own result. Gets and writes of one single key run
/// in the order in which they began.
///
/// `on_get` is called with the result of each linearizable get, for a store whose watches must know of it.
///
/// It must be called in a Tokio runtime.
#[must_use]
pub fn batched(
    store: Arc<dyn Backend>,
    max_gets: usize,
    on_get: impl Fn(&Key, &Fetched) + Send + Sync + 'static,
) -> Arc<dyn Backend> {
    let order = Arc::new(Order::default());
    let limits = store.limits();
    Arc::new(Batched {
        gets: Lane::start(&store, &order, max_gets),
        writes: Lane::start(&store, &order, limits.batch_ops.min(limits.leases_per_batch)),
        on_get,
        store,
    })
}

struct Batched<F> {
    store: Arc<dyn Backend>,
    gets: Arc<Lane<Key>>,
    writes: Arc<Lane<Batch>>,
    on_get: F,
}

impl<F> fmt::Debug for Batched<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Batched").field(&self.store).finish()
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<F: Fn(&Key, &Fetched) + Send + Sync + 'static> Backend for Batched<F> {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn limits(&self) -> Limits {
        self.store.limits()
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        if *read != Read::default() {
            return self.store.get(key, read).await;
        }
        self.gets.call(key, key.clone()).await.inspect(|fetched| (self.on_get)(key, fetched))
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        self.store.list(range, scan)
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        match batch.ops.as_slice() {
            [Op::Put { key, .. } | Op::Delete { key, .. }] => self.writes.call(key, batch.clone()).await,
            _ => self.store.commit(batch).await,
        }
    }

    async fn watch(&self, spec: &WatchSpec) -> Result<Feed> {
        self.store.watch(spec).await
    }

    async fn grant(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.store.grant(ttl).await
    }

    async fn keep_alive(&self, lease: &LeaseId) -> Result<Duration> {
        self.store.keep_alive(lease).await
    }

    async fn revoke(&self, lease: &LeaseId) -> Result<()> {
        self.store.revoke(lease).await
    }

    async fn lease_info(&self, lease: &LeaseId) -> Result<LeaseInfo> {
        self.store.lease_info(lease).await
    }

    async fn compact(&self, before: Revision) -> Result<()> {
        self.store.compact(before).await
    }

    async fn native_txn(&self, txn: &NativeTxn) -> Result<NativeReply> {
        self.store.native_txn(txn).await
    }

    async fn get_together(&self, keys: &[Key]) -> Result<Option<Vec<Fetched>>> {
        self.store.get_together(keys).await
    }

    fn pin(&self) -> Option<Pin> {
        self.store.pin()
    }

    async fn admin(&self, request: &AdminRequest) -> Result<AdminReply> {
        self.store.admin(request).await
    }

    fn portworx_lock(&self, domain: &str, name: &str, id: &str) -> Result<(Key, Bytes)> {
        self.store.portworx_lock(domain, name, id)
    }

    async fn delete_abandoned_lock(&self, key: &Key) -> Result<bool> {
        self.store.delete_abandoned_lock(key).await
    }

    fn lock_delay(&self) -> Option<Duration> {
        self.store.lock_delay()
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.store.grant_with_delay(ttl).await
    }

    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        self.store.is_delayed(key).await
    }

    /// Such calls would overtake those that wait.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        self.store.details()
    }

    async fn close(&self) -> Result<()> {
        self.store.close().await
    }
}
