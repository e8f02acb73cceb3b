//! Keeps a handle from changing a store that a logical subscription updates.
//!
//! Logical replication copies neither the unlogged table `deadlines` nor the sequences. A client that expired leases on the
//! copy would delete keys that are alive on the source, and any write makes the copy's revisions jump ahead of the source's.

use std::sync::atomic::Ordering::Relaxed;

use kvdb_core::Result;
use kvdb_net::locked;

use crate::error::NOTICE;
use crate::link::{Link, column};
use crate::session::unless_hidden;
use crate::state::{Client, Mode};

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
