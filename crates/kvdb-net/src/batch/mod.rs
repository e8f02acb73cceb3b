//! Implements the `batch` option. A call first waits for earlier calls on the same key ([`order`]). A plain put can then share a commit
//! with others ([`puts`]).

mod order;
mod puts;

use std::sync::Arc;

use kvdb_core::backend::Facts;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{AtOnce, Backend, Batch, Fetched, Key, Op, Outcome, Read, Result};

use self::order::Order;
use self::puts::{Put, Puts};
use crate::{Call, Lane};

/// Wraps `store` so that concurrent puts share one commit, and therefore one revision. It also does what [`ordered`] does.
///
/// A call never waits for a later call, and a lone call is sent unchanged. If the store rejects a group, each put is sent
/// individually and gets its own result.
///
/// This function must be called in a Tokio runtime.
#[must_use]
pub fn batched(store: Arc<dyn Backend>) -> Arc<dyn Backend> {
    Arc::new(Batched { puts: Some(Arc::new(Puts::start(&store))), order: Arc::default(), store })
}

/// Wraps `store` so that the gets and writes of one key run in the order in which they began. That is all that the `batch` option needs
/// from a store whose writes share requests anyway.
#[must_use]
pub fn ordered(store: Arc<dyn Backend>) -> Arc<dyn Backend> {
    Arc::new(Batched { puts: None, order: Arc::default(), store })
}

#[derive(derive_more::Debug)]
#[debug("Batched({store:?})")]
struct Batched {
    store: Arc<dyn Backend>,
    order: Arc<Order>,
    puts: Option<Arc<Lane<Puts>>>,
}

impl Decorator for Batched {
    fn inner(&self) -> &dyn Backend {
        &*self.store
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        if *read != Read::default() {
            return self.store.get(key, read).await;
        }
        let store = Arc::clone(&self.store);
        let wanted = key.clone();
        self.order
            .run(key, Call::Read, |turn| async move {
                let _turn = turn;
                store.get(&wanted, &Read::default()).await
            })
            .await
    }

    async fn commit(&self, batch: &Batch) -> Result<Outcome> {
        let [Op::Put { key, .. } | Op::Delete { key, .. }] = batch.ops.as_slice() else {
            return self.store.commit(batch).await;
        };
        let store = Arc::clone(&self.store);
        let lane = self.puts.clone().zip(puts::size(batch));
        let batch = batch.clone();
        let write = |turn| async move {
            match lane {
                Some((lane, bytes)) => lane.call(Put { batch, _turn: turn }, bytes).await,
                None => store.commit(&batch).await,
            }
        };
        self.order.run(key, Call::Write, write).await
    }

    /// The engine's limit would reorder writes, so [`Order`] has its own.
    fn facts(&self) -> Facts {
        Facts { writes_at_once: None, ..self.store.facts() }
    }

    /// Disables the synchronous fast path, whose calls would overtake queued calls.
    fn at_once(&self) -> Option<&dyn AtOnce> {
        None
    }
}
