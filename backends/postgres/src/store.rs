//! Tracks whether a handle's store exists, and creates or migrates it if necessary.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use kvdb_core::Result;
use kvdb_net::Call as Kind;
use tokio::time::{Instant, sleep};

use crate::call::Call;
use crate::config::Create;
use crate::error::{NOTICE, error};
use crate::expiry::expire;
use crate::link::Link;
use crate::schema::{self, Found, READ_ONLY_LEVEL};
use crate::socket::within_dial;
use crate::state::{Client, Mode};
use crate::subscription;

/// The longest a handle waits for a restore before it recreates a vanished store. This is half the default `timeout`, so that
/// a call still succeeds in a program that resets its database.
const RESTORE_WAIT: Duration = Duration::from_secs(5);
/// How often a waiting handle checks whether the store has appeared.
const RESTORE_POLL: Duration = Duration::from_millis(100);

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
pub(crate) async fn must_wait(client: &Client, link: &Link, found: &Found) -> Result<bool> {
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
pub(crate) async fn wait_for_restore(client: &Client, link: &Link) -> Result<Found> {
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

pub(crate) async fn record_level(client: &Client, link: &Link, level: usize) -> Result<()> {
    // Never store level 0: another connection may have created the store since this one checked.
    if level > 0 {
        client.store.level.store(level, Relaxed);
    }
    claim_history(client, link, level).await
}

/// Does the work that a passive handle has skipped, and makes it active.
pub(crate) async fn activate(client: &Client, link: &Link) -> Result<()> {
    resume(client, link).await?;
    expire(link).await?;
    client.subscription.change(Mode::Passive, Mode::Active);
    Ok(())
}

/// Migrates the store and claims its history, which a passive handle has not done when it connected. A missing store is not
/// created here, because that could spoil a restore.
async fn resume(client: &Client, link: &Link) -> Result<()> {
    let found = schema::inspect_any(link).await?;
    if may_provide(client) && found.level > 0 {
        client.store.level.store(schema::migrate(link, found).await?, Relaxed);
    }
    claim_history(client, link, client.store.level()).await
}

/// Creates or migrates the store. Returns its level.
pub(crate) async fn provide(client: &Client, link: &Link, found: Found) -> Result<usize> {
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
pub(crate) async fn claim_history(client: &Client, link: &Link, level: usize) -> Result<()> {
    let Some(kept) = client.config.own_history().filter(|_| level > READ_ONLY_LEVEL) else { return Ok(()) };
    link.run(Call::new("kvdb_keep").number(kept)).await.map(drop).map_err(|source| error(Kind::Read, source))
}
