//! Tracks whether a handle's store exists, and creates or migrates it if necessary.
//!
//! A handle that has seen its store never creates one. If the store vanishes, a restore may be about to begin, and an empty store
//! would make it fail and report the saved keys as absent. Calls fail as in an outage until the store is back.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering::Relaxed};

use kvdb_core::Result;
use kvdb_net::Attempts;
use tokio::sync::watch;

use crate::call::Call;
use crate::config::{Create, PostgresConfig};
use crate::connection::link::Link;
use crate::connection::recovery::Epochs;
use crate::connection::schema::{self, Found, READ_ONLY_LEVEL, RECOVERY_LEVEL};
use crate::connection::signal::Notification;
use crate::connection::subscription::{Mode, Subscription};
use crate::error::{NOTICE, read_error, unexpected, vanished};

/// How many leases one transaction may end. Such a transaction blocks writers for a few milliseconds.
const LEASES: i64 = 100;

/// What a handle knows about its store.
#[derive(Debug, Default)]
pub(crate) struct Store {
    create: Create,
    /// See [`PostgresConfig::own_history`].
    own_history: Option<i64>,
    level: AtomicUsize,
    pub(crate) is_prepared: AtomicBool,
    pub(crate) preparing: Attempts,
    /// Lets concurrent writes that need a higher level share one attempt to migrate it.
    pub(crate) migrating: Attempts,
    /// Whether the handle has warned that the store needs a migration.
    has_warned: AtomicBool,
    /// See [`Found::created`]. It is 0 if unknown.
    pub(crate) created: AtomicI64,
    pub(crate) epochs: Epochs,
    pub(crate) subscription: Subscription,
    pub(crate) has_inbox: watch::Sender<bool>,
}

impl Store {
    pub(crate) fn new(config: &PostgresConfig) -> Self {
        Self { create: config.create, own_history: config.own_history(), ..Self::default() }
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

    /// Checks the store on a new connection, and creates or migrates it if the options ask for that.
    pub(crate) async fn open(&self, link: &Link) -> Result<()> {
        let mut found = self.inspect(link).await?;
        if found.level > 0 && self.subscription.detect(link).await? {
            self.record(&found);
            return Ok(());
        }
        if found.level == 0 && self.create == Create::Never {
            return Err(schema::not_found(&link.schema));
        }
        // Only the first connection tries a migration.
        if self.may_provide() && self.level() == 0 {
            found = schema::provide(link, found).await?;
        }
        self.adopt(link, found).await.map(drop)
    }

    /// Inspects the schema.
    ///
    /// # Errors
    /// Returns `Unavailable` if the handle's store has vanished, and `InvalidConfig` if the schema belongs to another program.
    pub(crate) async fn inspect(&self, link: &Link) -> Result<Found> {
        let has_seen_store = self.level() > 0;
        let found = schema::inspect(link).await?;
        if has_seen_store && found.level == 0 {
            return Err(vanished(&format!("the schema `{}` has no store", link.schema)));
        }
        found.unless_foreign(&link.schema)
    }

    /// Remembers a store. A missing one is ignored, because another connection may have created it since.
    pub(crate) fn record(&self, found: &Found) {
        if found.level > 0 {
            self.created.store(found.created.unwrap_or(0), Relaxed);
            self.epochs.observe(found.epoch.as_deref().unwrap_or_default().as_bytes());
            self.level.store(found.level, Relaxed);
            self.note_inbox(found.has_inbox);
        }
    }

    pub(crate) fn note_inbox(&self, exists: bool) {
        self.has_inbox.send_if_modified(|known| std::mem::replace(known, exists) != exists);
    }

    /// Returns whether a new connection may create or migrate the store.
    fn may_provide(&self) -> bool {
        match self.create {
            Create::AtOnce => true,
            Create::OnWrite => self.is_prepared.load(Relaxed),
            Create::Never => false,
        }
    }

    /// Inspects the store again, because a migration or a restore may have changed its level. Returns the level.
    pub(crate) async fn refresh(&self, link: &Link) -> Result<usize> {
        self.adopt(link, self.inspect(link).await?).await
    }

    /// Like [`Store::refresh`], but also creates or migrates the store.
    pub(crate) async fn provide(&self, link: &Link) -> Result<usize> {
        let mut found = self.inspect(link).await?;
        // A migration affects the other clients, so a passing write starts one only if this release needs it.
        if self.create != Create::OnWrite || found.level < RECOVERY_LEVEL {
            found = schema::provide(link, found).await?;
        }
        self.adopt(link, found).await
    }

    /// Remembers the store that was found, and returns its level. Also writes this client's `history_revisions` to the store, so
    /// that clients with the default do not delete that history.
    async fn adopt(&self, link: &Link, found: Found) -> Result<usize> {
        self.record(&found);
        if self.create != Create::OnWrite {
            self.warn_if_outdated(link);
        }
        if let Some(kept) = self.own_history.filter(|_| found.level > READ_ONLY_LEVEL) {
            link.run(Call::new("kvdb_keep").number(kept)).await.map_err(read_error)?;
        }
        Ok(found.level)
    }

    /// Warns once if the store takes writes, but no claims.
    pub(crate) fn warn_if_outdated(&self, link: &Link) {
        if self.is_below(RECOVERY_LEVEL) && !self.is_read_only() && !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(target: NOTICE, "{}", schema::not_migrated(&link.schema, self.level()).message());
        }
    }

    /// Does the work that a passive handle has skipped when it connected, and makes it active.
    pub(crate) async fn activate(&self, link: &Link) -> Result<()> {
        if self.may_provide() {
            self.provide(link).await?;
        } else {
            self.refresh(link).await?;
        }
        expire_leases(link).await?;
        self.subscription.change(Mode::Passive, Mode::Active);
        Ok(())
    }

    /// Returns the call that deletes old history. If `passing` is set, the server leaves the work to the client on duty, if there
    /// is one.
    pub(crate) fn trim_call(&self, passing: bool) -> Call {
        Call::new("kvdb_trim").number(self.own_history).flag(passing)
    }
}

/// Deletes the keys of all leases that have expired.
pub(crate) async fn expire_leases(link: &Link) -> Result<()> {
    loop {
        let rows = link.call(Call::new("expire_leases").number(LEASES)).await?;
        let ended = rows.first().and_then(|row| row.number).ok_or_else(unexpected)?;
        // This also publishes the writes of clients that died before they could do it.
        link.call(Call::new("publish")).await?;
        if ended > 0 {
            link.notify(Notification::all().payload()).await?;
        }
        if ended < LEASES {
            return Ok(());
        }
    }
}
