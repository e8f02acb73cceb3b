//! Whether the store of a handle exists, and the work before its first write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use kvdb_core::Result;
use kvdb_core::backend::Gate;
use kvdb_net::{Attempts, Call as Kind};

use crate::call::Call;
use crate::client::Client;
use crate::error::error;
use crate::link::Link;
use crate::{schema, upkeep};

/// What a handle knows about its store.
#[derive(Debug, Default)]
pub(crate) struct Store {
    level: AtomicUsize,
    is_prepared: AtomicBool,
    preparing: Attempts,
}

impl Store {
    /// See [`schema::Found::level`].
    pub(crate) fn level(&self) -> usize {
        self.level.load(Relaxed)
    }
}

/// Checks the store on a new connection, and creates or migrates it if the options ask for that.
pub(crate) async fn open(client: &Client, link: &Link) -> Result<()> {
    let (found, store) = (schema::inspect(link).await?, &client.store);
    let is_deferred = client.extras.create_on_write && !store.is_prepared.load(Relaxed);
    let level = match found.level {
        0 if !client.config.create => return Err(schema::not_found(&link.schema)),
        // Only the first connection tries a migration.
        level if !client.config.create || is_deferred || (level > 0 && store.level() > 0) => level,
        _ => schema::provide(link, found).await?,
    };
    // Another connection may have created the store since this one looked.
    if level > 0 {
        store.level.store(level, Relaxed);
    }
    claim_history(client, link, level).await
}

/// Tells the store how much history this client wants, so that clients with the default leave it.
async fn claim_history(client: &Client, link: &Link, level: usize) -> Result<()> {
    let Some(kept) = client.config.own_history().filter(|_| level >= 2) else { return Ok(()) };
    link.run(Call::new("kvdb_keep").number(kept)).await.map(drop).map_err(|source| error(Kind::Read, source))
}

/// Returns whether nobody has created the store yet. Only `create=on-write` allows that.
pub(crate) async fn is_missing(client: &Arc<Client>) -> Result<bool> {
    if !client.extras.create_on_write || client.store.level() > 0 {
        return Ok(false);
    }
    let link = client.link().await?;
    if client.store.level() == 0 {
        let found = tokio::spawn(async move { link.promptly(schema::inspect(&link)).await });
        client.store.level.fetch_max(found.await.map_err(|_| Gate::closed_error())??.level, Relaxed);
    }
    Ok(client.store.level() == 0)
}

/// Runs once before the first write: creates the store if that was deferred, and deletes old history, because this client may
/// not live long enough to come on duty.
pub(crate) async fn before_write(client: &Arc<Client>) -> Result<()> {
    let prepared = || client.store.is_prepared.load(Relaxed).then_some(());
    if prepared().is_some() {
        return Ok(());
    }
    client.store.preparing.make(prepared, prepare(Arc::clone(client))).await
}

async fn prepare(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    if client.extras.create_on_write {
        let level = link.promptly(async { schema::provide(&link, schema::inspect(&link).await?).await }).await?;
        client.store.level.store(level, Relaxed);
        link.promptly(claim_history(&client, &link, level)).await?;
    }
    client.store.is_prepared.store(true, Relaxed);
    if let Some(trim) = upkeep::trim_on_server(&client, true) {
        // The write does not depend on it.
        let _ = link.promptly(async { Ok(link.call(trim).await) }).await;
    }
    Ok(())
}
