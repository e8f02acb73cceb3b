//! The option `batch`: concurrent puts and gets of a handle share transactions.
//!
//! A call first takes its turn on its key ([`order`]). Then it joins the next group of its kind ([`lane`]), which is sent
//! as one transaction ([`request`]).

mod lane;
mod order;
mod request;

use std::fmt;
use std::sync::Arc;

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{AtOnce, Backend, Batch, Fetched, Key, Op, Outcome, Read, Result};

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

    /// Such calls would overtake those that wait.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }
}
