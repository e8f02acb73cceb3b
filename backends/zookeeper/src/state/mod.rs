//! Defines a handle's shared state. The `keys`, `lease` and `watch` modules implement its operations.

pub(crate) mod acls;
pub(crate) mod leases;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::backend::{Gate, check_batch};
use kvdb_core::{Batch, Limits, Result};
use kvdb_net::Endpoint;
use parking_lot::Mutex;

use crate::config::ZooKeeperConfig;
use crate::connection::{Sessions, Settings};
use crate::state::acls::Acls;
use crate::state::leases::Leases;
use crate::znode::layout::Layout;

/// State shared by calls, watches and the lease reaper. `bounds` and `domains` are never locked across an await.
#[derive(Debug)]
pub(crate) struct Ensemble {
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) gate: Gate,
    pub(crate) leases: Arc<Leases>,
    pub(crate) acls: Acls,
    /// The znodes of the domains that this backend serves.
    pub(crate) domains: Mutex<BTreeSet<String>>,
    /// The session timeout bounds, or `None` until a server has reported them.
    bounds: Mutex<Option<(Duration, Duration)>>,
}

impl Ensemble {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            sessions: Arc::new(Sessions::new(settings)),
            gate: Gate::default(),
            leases: Arc::default(),
            acls: Acls::default(),
            domains: Mutex::default(),
            bounds: Mutex::default(),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        ZooKeeperConfig::limits(self.known_bounds(), self.sessions.settings.request_bytes)
    }

    /// Returns `self`, unless the handle is closed.
    pub(crate) fn open(self: &Arc<Self>) -> Result<&Arc<Self>> {
        self.gate.check().map(|()| self)
    }

    /// Fails if the handle is closed, or if the batch exceeds a limit.
    pub(crate) fn admit(&self, batch: &Batch) -> Result<()> {
        self.gate.check()?;
        check_batch(batch, &self.limits())
    }

    /// Returns the minimum and maximum session timeout, asking the servers if they are not cached yet.
    pub(crate) async fn bounds(&self) -> Result<(Duration, Duration)> {
        if let Some(bounds) = self.known_bounds() {
            return Ok(bounds);
        }
        let _asking = self.sessions.asking.lock().await;
        match self.known_bounds() {
            Some(bounds) => Ok(bounds),
            None => self.refresh_bounds().await,
        }
    }

    pub(crate) fn known_bounds(&self) -> Option<(Duration, Duration)> {
        *self.bounds.lock()
    }

    pub(crate) fn layout(&self) -> Layout {
        self.sessions.settings.layout
    }

    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.sessions.settings.endpoints().iter().map(Endpoint::authority).collect()
    }

    pub(crate) async fn refresh_bounds(&self) -> Result<(Duration, Duration)> {
        let bounds = self.sessions.settings.ask_bounds().await?;
        *self.bounds.lock() = Some(bounds);
        Ok(bounds)
    }
}
