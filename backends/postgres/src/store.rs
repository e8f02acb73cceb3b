//! Tracks whether a handle's store exists, creates it if necessary, and prepares the first write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use kvdb_core::Result;
use kvdb_core::backend::Gate;
use kvdb_net::{Attempts, Call as Kind};
use tokio::time::{Instant, sleep};

use crate::call::Call;
use crate::client::Client;
use crate::config::Create;
use crate::error::error;
use crate::link::Link;
use crate::schema::{self, Found, NOTICE, READ_ONLY_LEVEL};
use crate::socket::within_dial;
use crate::{subscription, upkeep};

/// The longest a handle waits for a restore before it recreates a vanished store. This is half the default `timeout`, so that
/// a call still succeeds in a program that resets its database.
const RESTORE_WAIT: Duration = Duration::from_secs(5);
/// How often a waiting handle checks whether the store has appeared.
const RESTORE_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(crate) struct Store {
    level: AtomicUsize,
    is_prepared: AtomicBool,
    preparing: Attempts,
    /// Lets concurrent writes to a read-only store share one attempt to migrate it.
    migrating: Attempts,
    /// The last [restore](schema::begun_restore) that the handle has waited for in vain, or 0.
    stalled_restore: AtomicU32,
}

impl Store {
    /// See [`schema::Found::level`].
    pub(crate) fn level(&self) -> usize {
        self.level.load(Relaxed)
    }

    /// Returns whether the store was at [`READ_ONLY_LEVEL`] when the handle last inspected it.
    pub(crate) fn is_read_only(&self) -> bool {
        self.level() == READ_ONLY_LEVEL
    }
}

/// Checks the store on a new connection, and creates or migrates it if the options ask for that.
///
/// If the handle's store has vanished, this only marks the connection, and the caller must continue with [`replace`].
pub(crate) async fn open(client: &Client, link: &mut Link) -> Result<()> {
    let found = schema::inspect_any(link).await?;
    link.lacks_store = may_provide(client) && must_wait(client, link, &found).await?;
    if link.lacks_store { Ok(()) } else { adopt(client, link, found.unless_foreign(&link.schema)?).await }
}

/// Waits for a restore of a store that has vanished, and creates an empty store if none appears.
pub(crate) async fn replace(client: &Client, link: &Link) -> Result<()> {
    let found = wait_for_restore(client, link).await?;
    within_dial(client.config.dial_timeout, adopt(client, link, found)).await
}

/// Returns whether a new connection may create or migrate the store.
fn may_provide(client: &Client) -> bool {
    match client.config.create {
        Create::AtOnce => true,
        Create::OnWrite => client.store.is_prepared.load(Relaxed),
        Create::Never => false,
    }
}

/// Returns whether the handle's store has vanished, and the handle must wait for a restore. Otherwise a permanent error would
/// only be reported late.
async fn must_wait(client: &Client, link: &Link, found: &Found) -> Result<bool> {
    let has_vanished = found.level == 0 && client.store.level() > 0;
    if !has_vanished || !schema::may_create(link).await? {
        return Ok(false);
    }
    if !found.has_others() {
        return Ok(true);
    }
    let restore = schema::begun_restore(link).await?;
    Ok(restore.is_some_and(|id| id != client.store.stalled_restore.load(Relaxed)))
}

/// Inspects the schema until it has a store, or the time for a restore is over.
async fn wait_for_restore(client: &Client, link: &Link) -> Result<Found> {
    let wait = RESTORE_WAIT.min(client.config.timeout / 2);
    let end = Instant::now() + wait;
    loop {
        let found = within_dial(client.config.dial_timeout, schema::inspect_any(link)).await?;
        let left = end.saturating_duration_since(Instant::now());
        if found.level > 0 || left.is_zero() {
            if found.has_others() {
                let restore = within_dial(client.config.dial_timeout, schema::begun_restore(link)).await?;
                client.store.stalled_restore.store(restore.unwrap_or(0), Relaxed);
            }
            return found.unless_foreign(&link.schema);
        }
        sleep(left.min(RESTORE_POLL)).await;
        client.gate.check()?;
    }
}

/// Records the store that a new connection has found, after creating or migrating it if necessary.
async fn adopt(client: &Client, link: &Link, found: Found) -> Result<()> {
    let store = &client.store;
    if found.level > 0 && subscription::detect(client, link).await? {
        store.level.store(found.level, Relaxed);
        return Ok(());
    }
    let level = match found.level {
        0 if client.config.create == Create::Never => return Err(schema::not_found(&link.schema)),
        // Only the first connection tries a migration.
        level if !may_provide(client) || (level > 0 && store.level() > 0) => level,
        _ => provide(client, link, found).await?,
    };
    record_level(client, link, level).await
}

/// Inspects the store again, because a migration or a restore may have changed its level.
pub(crate) async fn refresh_level(client: &Client, link: &Link) -> Result<()> {
    record_level(client, link, schema::inspect_any(link).await?.level).await
}

async fn record_level(client: &Client, link: &Link, level: usize) -> Result<()> {
    // Never store level 0: another connection may have created the store since this one checked.
    if level > 0 {
        client.store.level.store(level, Relaxed);
    }
    claim_history(client, link, level).await
}

/// Migrates the store and claims its history, which a passive handle has not done when it connected. A missing store is not
/// created here, because that could spoil a restore.
pub(crate) async fn resume(client: &Client, link: &Link) -> Result<()> {
    let found = schema::inspect_any(link).await?;
    if may_provide(client) && found.level > 0 {
        client.store.level.store(schema::migrate(link, found).await?, Relaxed);
    }
    claim_history(client, link, client.store.level()).await
}

/// Creates or migrates the store. Returns its level.
async fn provide(client: &Client, link: &Link, found: Found) -> Result<usize> {
    if found.level > 0 {
        return schema::migrate(link, found).await;
    }
    let has_existed = client.store.level() > 0;
    let creation = schema::create(link).await?;
    if has_existed && !creation.was_restored {
        tracing::warn!(
            target: NOTICE,
            "the store in schema `{}` has vanished with its keys and locks, so an empty store was created; set \
             `create=false` to prevent this",
            link.schema
        );
    }
    Ok(creation.level)
}

/// Records this client's `history_revisions` in the store, so that clients with the default do not delete that history.
async fn claim_history(client: &Client, link: &Link, level: usize) -> Result<()> {
    let Some(kept) = client.config.own_history().filter(|_| level > READ_ONLY_LEVEL) else { return Ok(()) };
    link.run(Call::new("kvdb_keep").number(kept)).await.map(drop).map_err(|source| error(Kind::Read, source))
}

/// Returns whether the store has yet to be created, which is only possible with `create=on-write`.
pub(crate) async fn is_missing(client: &Arc<Client>) -> Result<bool> {
    if client.config.create != Create::OnWrite || client.store.level() > 0 {
        return Ok(false);
    }
    let link = client.link().await?;
    if client.store.level() == 0 {
        let found = tokio::spawn(async move { link.promptly(schema::inspect(&link)).await });
        client.store.level.fetch_max(found.await.map_err(|_| Gate::closed_error())??.level, Relaxed);
    }
    Ok(client.store.level() == 0)
}

/// Fails with `ReadOnly` if the store is at [`READ_ONLY_LEVEL`], and the handle cannot migrate it. At other levels, a
/// connected handle sends no request.
pub(crate) async fn ensure_writable(client: &Arc<Client>) -> Result<()> {
    if client.store.level() == 0 {
        // A new handle learns the level when it connects.
        client.link().await?;
    }
    let writable = || (!client.store.is_read_only()).then_some(());
    if writable().is_some() {
        return Ok(());
    }
    client.lookups.unless_late(client.store.migrating.make(writable, migrate_for_write(Arc::clone(client)))).await
}

/// Inspects a read-only store again, because another client may have migrated it, and migrates it if the handle may.
async fn migrate_for_write(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    let found = link.promptly(schema::inspect_any(&link)).await?;
    let level = match client.config.create {
        Create::AtOnce | Create::OnWrite => link.promptly(schema::migrate(&link, found)).await?,
        Create::Never => found.level,
    };
    link.promptly(record_level(&client, &link, level)).await?;
    if level == READ_ONLY_LEVEL { Err(schema::not_migrated(&link.schema)) } else { Ok(()) }
}

/// Must precede each write. The first call creates the store if that was deferred, and deletes old history, because a
/// short-lived client may never go on duty (see `upkeep`).
pub(crate) async fn before_write(client: &Arc<Client>) -> Result<()> {
    ensure_writable(client).await?;
    let prepared = || client.store.is_prepared.load(Relaxed).then_some(());
    if prepared().is_some() {
        return Ok(());
    }
    subscription::before_change(client).await?;
    client.lookups.unless_late(client.store.preparing.make(prepared, prepare(Arc::clone(client)))).await
}

async fn prepare(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    if client.config.create == Create::OnWrite {
        let mut found = link.promptly(schema::inspect_any(&link)).await?;
        if link.promptly(must_wait(&client, &link, &found)).await? {
            found = link.promptly(wait_for_restore(&client, &link)).await?;
        }
        let level = link.promptly(provide(&client, &link, found.unless_foreign(&link.schema)?)).await?;
        client.store.level.store(level, Relaxed);
        link.promptly(claim_history(&client, &link, level)).await?;
    }
    if client.store.is_read_only() {
        return Err(schema::not_migrated(&link.schema));
    }
    client.store.is_prepared.store(true, Relaxed);
    // The write can proceed even if trimming fails.
    let _ = link.promptly(async { Ok(link.call(upkeep::trim_call(&client, true)).await) }).await;
    Ok(())
}
