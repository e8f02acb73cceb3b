//! Prepares a handle for a call that changes the store: creates or migrates the store, and activates a passive handle.
//!
//! The futures of the steps that run only once are large. They are boxed, because every pending write would embed them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use kvdb_core::Result;

use crate::config::Create;
use crate::connection::client::Client;
use crate::connection::schema::{self, READ_ONLY_LEVEL};
use crate::connection::subscription::{self, Mode};

/// Like [`before_change`], but also fails with `ReadOnly` if the store is at [`READ_ONLY_LEVEL`] and the handle cannot migrate it.
pub(crate) async fn ensure_writable(client: &Arc<Client>) -> Result<()> {
    before_change(client).await?;
    ensure_level(client, READ_ONLY_LEVEL + 1).await
}

/// Fails with `ReadOnly` if the store exists below the level `needed`, and the handle cannot migrate it. Otherwise, a connected
/// handle sends no request.
pub(crate) async fn ensure_level(client: &Arc<Client>, needed: usize) -> Result<()> {
    if client.store.level() == 0 {
        // A new handle learns the level when it connects.
        client.link().await?;
    }
    let reached = || (!client.store.is_below(needed)).then_some(());
    if reached().is_some() {
        return Ok(());
    }
    let migration = Box::pin(migrate(Arc::clone(client), needed));
    client.lookups.unless_late(client.store.migrating.make(reached, migration)).await
}

/// Inspects an old store again, because another client may have migrated it, and migrates it if the handle may.
async fn migrate(client: Arc<Client>, needed: usize) -> Result<()> {
    let link = client.link_for_writes().await?;
    let level = match client.config.create {
        Create::Never => link.promptly(client.store.refresh(&link)).await?,
        Create::AtOnce | Create::OnWrite => link.promptly(client.store.provide(&link)).await?,
    };
    if level < needed { Err(schema::not_migrated(&link.schema, level)) } else { Ok(()) }
}

/// Must precede each write. The first call creates the store if that was deferred, and deletes old history, because a
/// short-lived client may never go on duty (see `upkeep`).
pub(crate) async fn before_write(client: &Arc<Client>) -> Result<()> {
    ensure_writable(client).await?;
    let prepared = || client.store.is_prepared.load(Relaxed).then_some(());
    if prepared().is_some() {
        return Ok(());
    }
    client.lookups.unless_late(client.store.preparing.make(prepared, Box::pin(prepare(Arc::clone(client))))).await
}

async fn prepare(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    if client.config.create == Create::OnWrite {
        link.promptly(client.store.provide(&link)).await?;
        client.store.warn_if_outdated(&link);
    }
    if client.store.is_read_only() {
        return Err(schema::not_migrated(&link.schema, READ_ONLY_LEVEL));
    }
    client.store.is_prepared.store(true, Relaxed);
    // The write can proceed even if trimming fails.
    let _ = link.promptly(link.call(client.store.trim_call(true))).await;
    Ok(())
}

/// Returns whether the handle is passive. A new handle connects first to find that out.
pub(crate) async fn must_only_read(client: &Arc<Client>) -> Result<bool> {
    if client.store.subscription.mode() == Mode::Active {
        client.link().await?;
    }
    Ok(client.store.subscription.is_passive())
}

/// Must precede each call with which the app changes the store.
pub(crate) async fn before_change(client: &Arc<Client>) -> Result<()> {
    if client.store.subscription.mode() == Mode::Writing {
        return Ok(());
    }
    if must_only_read(client).await? {
        let is_done = || (!client.store.subscription.is_passive()).then_some(());
        client.store.subscription.activating.make(is_done, Box::pin(activate_for_write(Arc::clone(client)))).await?;
    }
    client.store.subscription.change(Mode::Active, Mode::Writing);
    Ok(())
}

async fn activate_for_write(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    link.promptly(subscription::refuse_if_enabled(&link)).await?;
    link.promptly(client.store.activate(&link)).await
}
