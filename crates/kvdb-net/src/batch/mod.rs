//! Implements the `batch` option, which combines a handle's concurrent puts and gets into transactions.
//!
//! A call first waits for earlier calls on the same key ([`order`]). It then joins the next group of gets or writes
//! ([`lane`]), which is sent as one transaction ([`request`]).

mod lane;
mod order;
mod request;

use std::fmt;
use std::sync::Arc;

use kvdb_core::backend::Facts;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{AtOnce, Backend, Batch, Fetched, Key, Op, Outcome, Read, Result};

use self::lane::Lane;
use self::order::Order;

/// Wraps `store` so that concurrent puts share one commit, and concurrent gets share one read of at most `max_gets`
/// keys. Shared reads use [`Backend::native_txn`] if the store supports it, and [`Backend::get_together`] otherwise.
///
/// A call never waits for a later call, and a lone call is sent unchanged. Puts that share a commit have the same
/// revision. If the store rejects a group, each call is sent individually and gets its own result. Gets and writes on
/// the same key run in the order they began.
///
/// `on_get` receives the result of each linearizable get, for backends whose watches depend on those results.
///
/// This function must be called in a Tokio runtime.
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

impl<F: Fn(&Key, &Fetched) + Send + Sync + 'static> Decorator for Batched<F> {
    fn inner(&self) -> &dyn Backend {
        &*self.store
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        if *read != Read::default() {
            return self.store.get(key, read).await;
        }
        self.gets.call(key, key.clone()).await.inspect(|fetched| (self.on_get)(key, fetched))
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        match batch.ops.as_slice() {
            [Op::Put { key, .. } | Op::Delete { key, .. }] => self.writes.call(key, batch.clone()).await,
            _ => self.store.commit(batch).await,
        }
    }

    /// The lanes have their own limit.
    fn facts(&self) -> Facts {
        Facts { writes_at_once: None, ..self.store.facts() }
    }

    /// Disables the synchronous fast path, whose calls would overtake queued calls.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }
}
