use std::sync::Arc;

use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{Backend, Capabilities, Pin};

/// A backend without some of its capabilities. The engine refuses calls that need them before it asks the store.
#[derive(Debug)]
pub struct Without {
    inner: Arc<dyn Backend>,
    lacks: Capabilities,
    pinless: bool,
}

impl Without {
    /// `inner` without these capabilities.
    #[must_use]
    pub fn new(inner: Arc<dyn Backend>, lacks: Capabilities) -> Self {
        Self { inner, lacks, pinless: false }
    }

    /// `inner` without pins, so that its snapshots are copies.
    #[must_use]
    pub fn pins(inner: Arc<dyn Backend>) -> Self {
        Self { inner, lacks: Capabilities::empty(), pinless: true }
    }
}

impl Decorator for Without {
    fn inner(&self) -> &dyn Backend {
        &*self.inner
    }

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities() - self.lacks
    }

    /// A pin keeps history, so a store that cannot read the past has none.
    fn pin(&self) -> Option<Pin> {
        let pinless = self.pinless || self.lacks.intersects(Capabilities::REVISION_READS | Capabilities::WATCH_RESUME);
        if pinless { None } else { self.inner.pin() }
    }
}
