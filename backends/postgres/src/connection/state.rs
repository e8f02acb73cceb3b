//! Defines the state that a handle's calls, watches and background tasks share. `client` manages its connections, and `store`
//! and `subscription` record what a connection finds.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};

use kvdb_core::backend::Gate;
use kvdb_net::{Attempts, Health, Lookups, Pool, Server, ServerHealth};
use parking_lot::Mutex;

use crate::config::PostgresConfig;
use crate::config::address::Address;
use crate::connection::link::Link;
use crate::connection::login::Login;
use crate::connection::primary::Primaries;
use crate::connection::recovery::Epochs;
use crate::connection::schema::{Found, READ_ONLY_LEVEL};
use crate::connection::session::Sessions;
use crate::connection::signal::Signal;

/// The connections to the primary. They are opened on demand: sequential calls share one, and concurrent calls open more.
pub(crate) struct Client {
    pub(crate) config: PostgresConfig,
    pub(crate) store: Store,
    pub(crate) subscription: Subscription,
    pub(crate) login: Login,
    pub(crate) hosts: Pool<Host>,
    pub(crate) primaries: Primaries,
    pub(crate) links: Mutex<Vec<Arc<Link>>>,
    /// Attempts to open a connection.
    pub(crate) attempts: Attempts,
    pub(crate) lookups: Lookups,
    pub(crate) signal: Arc<Signal>,
    /// Whether another client had watches at the last write.
    pub(crate) watched: AtomicBool,
    pub(crate) gate: Gate,
    /// Starts the handle's background tasks. It runs once, when the first connection is open.
    pub(crate) start_tasks: fn(&Arc<Self>),
    /// Whether the background tasks were started.
    pub(crate) maintained: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) address: Address,
    pub(crate) health: Health,
    pub(crate) sessions: Sessions,
}

impl Server for Host {
    fn is_ejected(&self) -> bool {
        self.health.state() != ServerHealth::Healthy
    }
}

impl Client {
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.hosts.servers().iter().map(|host| host.address.to_string()).collect()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.endpoints()).finish()
    }
}

/// What a handle knows about its store.
#[derive(Debug, Default)]
pub(crate) struct Store {
    pub(crate) level: AtomicUsize,
    pub(crate) is_prepared: AtomicBool,
    pub(crate) preparing: Attempts,
    /// Lets concurrent writes that need a higher level share one attempt to migrate it.
    pub(crate) migrating: Attempts,
    /// Whether the handle has warned that the store needs a migration.
    pub(crate) has_warned: AtomicBool,
    /// See [`Found::created`]. It is 0 if unknown.
    pub(crate) created: AtomicI64,
    pub(crate) epochs: Epochs,
}

impl Store {
    /// Remembers a store. A missing one is ignored, because another connection may have created it since.
    pub(crate) fn record(&self, found: &Found) {
        if found.level > 0 {
            self.created.store(found.created.unwrap_or(0), Relaxed);
            self.epochs.observe(found.epoch.as_deref().unwrap_or_default().as_bytes());
            self.level.store(found.level, Relaxed);
        }
    }

    /// See [`Found::level`].
    pub(crate) fn level(&self) -> usize {
        self.level.load(Relaxed)
    }

    /// Returns whether the store existed below this level when the handle last inspected it.
    pub(crate) fn is_below(&self, level: usize) -> bool {
        (1..level).contains(&self.level())
    }

    /// Returns whether the store was at [`READ_ONLY_LEVEL`] when the handle last inspected it.
    pub(crate) fn is_read_only(&self) -> bool {
        self.level() == READ_ONLY_LEVEL
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The handle maintains the store. It becomes `Passive` if it finds a subscription.
    #[default]
    Active,
    /// The handle only reads. It becomes `Active` when the subscription ends, or when a client writes while it is disabled.
    Passive,
    /// The app has written, so only an enabled subscription makes the handle `Passive` again.
    Writing,
}

/// What a handle knows about a logical subscription that updates its store.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    pub(crate) mode: Mutex<Mode>,
    pub(crate) has_warned: AtomicBool,
    /// Lets concurrent first writes share one activation.
    pub(crate) activating: Attempts,
}

impl Subscription {
    pub(crate) fn is_passive(&self) -> bool {
        *self.mode.lock() == Mode::Passive
    }

    pub(crate) fn change(&self, from: Mode, to: Mode) {
        let mut mode = self.mode.lock();
        if *mode == from {
            *mode = to;
        }
    }
}
