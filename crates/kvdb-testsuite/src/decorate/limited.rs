use std::sync::Arc;

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{Backend, Limits};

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

impl Decorator for Limited {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn limits(&self) -> Limits {
        self.limits.clone()
    }
}
