use std::sync::Arc;

use kvdb_core::{Backend, Limits};

use super::forward;

/// A store with tighter limits, to check that the engine enforces them: the inner store would accept more.
#[derive(Debug)]
pub struct Limited {
    inner: Arc<dyn Backend>,
    limits: Limits,
}

impl Limited {
    /// `tighten` changes the store's own limits.
    pub fn new(inner: Arc<dyn Backend>, tighten: impl FnOnce(&mut Limits)) -> Self {
        let mut limits = inner.limits();
        tighten(&mut limits);
        Self { inner, limits }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Backend for Limited {
    fn limits(&self) -> Limits {
        self.limits.clone()
    }

    forward! {
        capabilities get list commit watch grant keep_alive revoke lease_info compact native_txn get_together pin at_once
        admin portworx_lock lock_delay grant_with_delay is_delayed delete_abandoned_lock details close
    }
}
