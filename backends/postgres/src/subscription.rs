//! Keeps a handle from changing a store that a logical subscription updates.
//!
//! Logical replication copies neither the unlogged table `deadlines` nor the sequences. A client that expired leases on the
//! copy would delete keys that are alive on the source, and any write makes the copy's revisions jump ahead of the source's.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use kvdb_core::Result;
use kvdb_net::{Attempts, locked};

use crate::client::Client;
use crate::link::{Link, column};
use crate::schema::NOTICE;
use crate::session::unless_hidden;
use crate::{store, upkeep};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    /// The handle maintains the store. It becomes `Passive` if it finds a subscription.
    #[default]
    Active,
    /// The handle only reads. It becomes `Active` when the subscription ends, or when the app writes.
    Passive,
    /// The app has written, so the handle maintains the store for the rest of its life.
    Writing,
}

#[derive(Debug, Default)]
pub(crate) struct Subscription {
    mode: Mutex<Mode>,
    has_warned: AtomicBool,
    /// Lets concurrent first writes share one activation.
    activating: Attempts,
}

impl Subscription {
    pub(crate) fn is_passive(&self) -> bool {
        *locked(&self.mode) == Mode::Passive
    }

    fn change(&self, from: Mode, to: Mode) {
        let mut mode = locked(&self.mode);
        if *mode == from {
            *mode = to;
        }
    }
}

/// Makes the handle passive if an enabled subscription covers the store, unless the app has written. Returns whether it did.
pub(crate) async fn detect(client: &Client, link: &Link) -> Result<bool> {
    let subscription = &client.subscription;
    if !link.sees_subscriptions || *locked(&subscription.mode) == Mode::Writing {
        return Ok(false);
    }
    if unless_hidden(is_subscribed(link).await)? != Some(true) {
        return Ok(false);
    }
    subscription.change(Mode::Active, Mode::Passive);
    if !subscription.has_warned.swap(true, Relaxed) {
        tracing::warn!(
            target: NOTICE,
            "a logical subscription updates the store in schema `{}`, so leases don't expire here until this client \
             writes, and writing damages the copy. If you have moved to this server, drop the subscription as described \
             under \"Logical replication\" in the manual",
            link.schema
        );
    }
    Ok(true)
}

async fn is_subscribed(link: &Link) -> Result<bool> {
    let exists = async |join: &str| {
        let sql = format!(
            "SELECT EXISTS (
                SELECT FROM unnest('{{log,head,flushed,leases,meta,lost}}'::text[]) AS name
                JOIN pg_subscription_rel ON srrelid = to_regclass('\"{}\".' || name) {join}
            ) AS is_covered",
            link.schema
        );
        column::<bool>(&link.row(&sql, &[]).await?, "is_covered")
    };
    // All databases share `pg_subscription`, so a store without subscribed tables must not wait for its lock.
    if !exists("").await? {
        return Ok(false);
    }
    // PostgreSQL 13 hides the id from ordinary roles, so any enabled subscription of the database counts there.
    let is_its_own = if link.sees_subscription_ids { "pg_subscription.oid = srsubid" } else { "true" };
    // A database that was cloned from a subscriber inherits `pg_subscription_rel`. Some roles may not read `pg_database`.
    let is_here =
        "(pg_identify_object('pg_database'::regclass, subdbid, 0)).identity = quote_ident(current_database())";
    exists(&format!("JOIN pg_subscription ON subenabled AND {is_its_own} AND {is_here}")).await
}

/// Does the work that a passive handle has skipped, and makes it active.
pub(crate) async fn activate(client: &Client, link: &Link) -> Result<()> {
    store::resume(client, link).await?;
    upkeep::expire(link).await?;
    client.subscription.change(Mode::Passive, Mode::Active);
    Ok(())
}

/// Returns whether the handle is passive. A new handle connects first to find that out.
pub(crate) async fn must_only_read(client: &Arc<Client>) -> Result<bool> {
    if *locked(&client.subscription.mode) == Mode::Active {
        client.link().await?;
    }
    Ok(client.subscription.is_passive())
}

/// Must precede each call with which the app changes the store.
pub(crate) async fn before_change(client: &Arc<Client>) -> Result<()> {
    if *locked(&client.subscription.mode) == Mode::Writing {
        return Ok(());
    }
    if must_only_read(client).await? {
        let is_done = || (!client.subscription.is_passive()).then_some(());
        client.subscription.activating.make(is_done, activate_for_write(Arc::clone(client))).await?;
    }
    *locked(&client.subscription.mode) = Mode::Writing;
    Ok(())
}

async fn activate_for_write(client: Arc<Client>) -> Result<()> {
    let link = client.link_for_writes().await?;
    link.promptly(activate(&client, &link)).await
}
