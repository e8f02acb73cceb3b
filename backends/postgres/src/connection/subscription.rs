//! Keeps a handle from changing a store that a logical subscription updates.
//!
//! Logical replication copies neither the unlogged table `deadlines` nor the sequences. A client that expired leases on the
//! copy would delete keys that are alive on the source, and any write makes the copy's revisions jump ahead of the source's.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kvdb_core::{Error, ErrorKind, Result};
use kvdb_net::Attempts;
use parking_lot::Mutex;

use crate::connection::link::{Link, column};
use crate::connection::schema;
use crate::connection::session::unless_hidden;
use crate::error::NOTICE;

const HOW_TO_MOVE: &str =
    "If you have moved to this server, drop the subscription as described under \"Logical replication\" in the manual";

/// Whether a subscription covers the store's tables.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    /// There is none, or the role cannot see it.
    None,
    /// It may be paused, or it may be left over from a move. Only a write shows that the app has moved.
    Disabled,
    Enabled,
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
    mode: Mutex<Mode>,
    has_warned: AtomicBool,
    /// Lets concurrent first writes share one activation.
    pub(crate) activating: Attempts,
}

impl Subscription {
    pub(crate) fn mode(&self) -> Mode {
        *self.mode.lock()
    }

    pub(crate) fn is_passive(&self) -> bool {
        self.mode() == Mode::Passive
    }

    pub(crate) fn change(&self, from: Mode, to: Mode) {
        let mut mode = self.mode.lock();
        if *mode == from {
            *mode = to;
        }
    }

    /// Makes the handle passive if a subscription may still update the store. Returns whether it did.
    pub(crate) async fn detect(&self, link: &Link) -> Result<bool> {
        let is_copy = match coverage(link).await? {
            Coverage::None => false,
            Coverage::Disabled => self.mode() != Mode::Writing && !schema::inspect(link).await?.is_written_here,
            Coverage::Enabled => true,
        };
        if !is_copy {
            return Ok(false);
        }
        *self.mode.lock() = Mode::Passive;
        if !self.has_warned.swap(true, Relaxed) {
            tracing::warn!(
                target: NOTICE,
                "a logical subscription covers the store in schema `{}`, so leases don't expire here. {HOW_TO_MOVE}",
                link.schema
            );
        }
        Ok(true)
    }
}

/// Fails with `ReadOnly` if an enabled subscription covers the store.
pub(crate) async fn refuse_if_enabled(link: &Link) -> Result<()> {
    if coverage(link).await? != Coverage::Enabled {
        return Ok(());
    }
    let message = format!(
        "a logical subscription updates the store in schema `{}`, and a write would damage this copy. {HOW_TO_MOVE}",
        link.schema
    );
    Err(Error::new(ErrorKind::ReadOnly, message))
}

async fn coverage(link: &Link) -> Result<Coverage> {
    if !link.sees_subscriptions {
        return Ok(Coverage::None);
    }
    Ok(unless_hidden(read_coverage(link).await)?.unwrap_or(Coverage::None))
}

async fn read_coverage(link: &Link) -> Result<Coverage> {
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
        return Ok(Coverage::None);
    }
    // PostgreSQL 13 hides the id from ordinary roles, so any subscription of the database counts there.
    let is_its_own = if link.sees_subscription_ids { "pg_subscription.oid = srsubid" } else { "true" };
    // A database that was cloned from a subscriber inherits `pg_subscription_rel`. Some roles may not read `pg_database`.
    let is_here =
        "(pg_identify_object('pg_database'::regclass, subdbid, 0)).identity = quote_ident(current_database())";
    let join = format!("JOIN pg_subscription ON {is_its_own} AND {is_here}");
    Ok(if exists(&format!("{join} AND subenabled")).await? {
        Coverage::Enabled
    } else if exists(&join).await? {
        Coverage::Disabled
    } else {
        Coverage::None
    })
}
