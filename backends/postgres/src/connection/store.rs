//! Tracks whether a handle's store exists, and creates or migrates it if necessary.
//!
//! A handle that has seen its store never creates one. If the store vanishes, a restore may be about to begin, and an empty store
//! would make it fail and report the saved keys as absent. Calls fail as in an outage until the store is back.

use std::sync::atomic::Ordering::Relaxed;

use kvdb_core::Result;
use kvdb_net::Call as Kind;

use crate::call::Call;
use crate::config::Create;
use crate::connection::expiry::expire;
use crate::connection::link::Link;
use crate::connection::schema::{self, Found, READ_ONLY_LEVEL, RECOVERY_LEVEL};
use crate::connection::state::{Client, Mode};
use crate::connection::subscription;
use crate::error::{NOTICE, error, vanished};

/// Checks the store on a new connection, and creates or migrates it if the options ask for that.
pub(crate) async fn open(client: &Client, link: &Link) -> Result<()> {
    let mut found = inspect(client, link).await?;
    if found.level > 0 && subscription::detect(client, link).await? {
        client.store.record(&found);
        return Ok(());
    }
    if found.level == 0 && client.config.create == Create::Never {
        return Err(schema::not_found(&link.schema));
    }
    // Only the first connection tries a migration.
    if may_provide(client) && client.store.level() == 0 {
        found = provide(link, found).await?;
    }
    adopt(client, link, &found).await
}

/// Inspects the schema.
///
/// # Errors
/// Returns `Unavailable` if the handle's store has vanished, and `InvalidConfig` if the schema belongs to another program.
pub(crate) async fn inspect(client: &Client, link: &Link) -> Result<Found> {
    let has_seen_store = client.store.level() > 0;
    let found = schema::inspect(link).await?;
    if has_seen_store && found.level == 0 {
        return Err(vanished(&format!("the schema `{}` has no store", link.schema)));
    }
    found.unless_foreign(&link.schema)
}

/// Returns whether a new connection may create or migrate the store.
fn may_provide(client: &Client) -> bool {
    match client.config.create {
        Create::AtOnce => true,
        Create::OnWrite => client.store.is_prepared.load(Relaxed),
        Create::Never => false,
    }
}

/// Creates or migrates the store.
pub(crate) async fn provide(link: &Link, found: Found) -> Result<Found> {
    if found.level > 0 { schema::migrate(link, found).await } else { schema::create(link).await }
}

/// Inspects the store again, because a migration or a restore may have changed its level.
pub(crate) async fn refresh_level(client: &Client, link: &Link) -> Result<()> {
    adopt(client, link, &inspect(client, link).await?).await
}

/// Records the store that was found, and this client's `history_revisions` in it, so that clients with the default do not delete
/// that history.
pub(crate) async fn adopt(client: &Client, link: &Link, found: &Found) -> Result<()> {
    client.store.record(found);
    if client.config.create != Create::OnWrite {
        warn_if_outdated(client);
    }
    let Some(kept) = client.config.own_history().filter(|_| found.level > READ_ONLY_LEVEL) else { return Ok(()) };
    link.run(Call::new("kvdb_keep").number(kept)).await.map(drop).map_err(|source| error(Kind::Read, source))
}

/// Warns once if the store takes writes, but no claims.
pub(crate) fn warn_if_outdated(client: &Client) {
    let store = &client.store;
    if store.is_below(RECOVERY_LEVEL) && !store.is_read_only() && !store.has_warned.swap(true, Relaxed) {
        tracing::warn!(target: NOTICE, "{}", schema::not_migrated(&client.config.schema, store.level()).message());
    }
}

/// Does the work that a passive handle has skipped when it connected, and makes it active.
pub(crate) async fn activate(client: &Client, link: &Link) -> Result<()> {
    let mut found = inspect(client, link).await?;
    if may_provide(client) {
        found = schema::migrate(link, found).await?;
    }
    adopt(client, link, &found).await?;
    expire(link).await?;
    client.subscription.change(Mode::Passive, Mode::Active);
    Ok(())
}
