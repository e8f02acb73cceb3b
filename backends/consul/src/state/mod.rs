//! Defines a handle's shared state. The `keys`, `lease` and `watch` modules implement its operations.

pub(crate) mod acls;
pub(crate) mod key_cache;
pub(crate) mod last_index;
pub(crate) mod returned;
pub(crate) mod sessions;
pub(crate) mod sightings;
pub(crate) mod ttl_bounds;
pub(crate) mod waiters;

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;
use kvdb_core::backend::Gate;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::connection::Client;
use crate::protocol::marker::Depth;
use crate::state::acls::Acls;

/// A permit for one blocking query at a time. The query's task and its caller both hold a reference.
pub(crate) type Permit = Arc<OwnedSemaphorePermit>;

/// The state that calls and watches share. None of its locks is held across an await, and no two are held together.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) gate: Gate,
    pub(crate) keys: key_cache::KeyCache,
    pub(crate) last_index: last_index::LastIndex,
    pub(crate) depth: Depth,
    pub(crate) sessions: sessions::OwnSessions,
    /// Permits for blocking queries that serve one watch.
    pub(crate) own_queries: Arc<Semaphore>,
    pub(crate) queries: waiters::SharedQueries,
    pub(crate) sightings: sightings::Sightings,
    pub(crate) returned: returned::Returned,
    pub(crate) acls: Acls,
    pub(crate) bounds: ttl_bounds::Bounds,
    pub(crate) node: Mutex<sessions::Node>,
    /// The longest lock delay that this handle asks for.
    pub(crate) lock_delay: Duration,
}

impl Cluster {
    /// Returns how long the agent holds a blocking query.
    pub(crate) fn wait(&self) -> Duration {
        self.client.config.watch_wait
    }

    /// Runs a blocking query until it ends or the handle is closed, even if the caller is cancelled. The agent counts the
    /// connection until the query ends, even if the client closes it (measured on 1.8.7), so the permit must be held that long.
    pub(crate) async fn to_its_end<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        self: &Arc<Self>,
        permit: &Permit,
        query: impl FnOnce(Arc<Self>) -> F,
    ) -> Result<T> {
        let (mut closed, query) = (self.gate.subscribe(), query(Arc::clone(self)));
        let permit = Arc::clone(permit);
        let task = tokio::spawn(async move {
            let _permit = permit;
            tokio::select! {
                _ = closed.wait_for(|closed| *closed) => Err(Gate::closed_error()),
                reply = query => reply,
            }
        });
        task.await.map_err(|_| Gate::closed_error())?
    }
}
