//! Configures server sessions and limits their number.
//!
//! A session that waits for a lock or a synchronous replica outlives its connection. kvdb never cancels it, because that
//! would expose a commit that the replica does not have: see `SyncRepWaitForLSN` in
//! <https://github.com/postgres/postgres/blob/master/src/backend/replication/syncrep.c>. Instead, the client checks for
//! waiting sessions before it adds another.
//!
//! `pg_stat_activity` does not always show them. `state` is NULL unless the current role has the privileges of the session's
//! user, which it usually lacks after `SET ROLE`. `state` is `disabled` without `track_activities`, and access to the view
//! can be revoked. The client then reads `pg_locks`, which is the same for all roles. That is only a fallback, because it
//! briefly blocks the server's lock table.

use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

use crate::connection::link::{Link, column};

/// A call that takes this long counts as stalled. This is shorter than [`crate::connection::link::SILENT`], so when a silent connection
/// is replaced, the new connection already sees the call as stalled.
const STALLED: Duration = Duration::from_secs(2);

/// Whether the session `pid` is in a transaction. A transaction locks its own virtual id until the replica has its commit.
const IN_TRANSACTION: &str = "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND pid IS NOT NULL)";

/// Detects a pooler, which sends its own process id at login. On a direct connection, also sets the isolation level, the
/// string syntax that our SQL uses, and TCP timeouts so that the server ends the session if the client disappears or stops
/// reading.
///
/// Also checks the privileges that optional queries need, because a rejected statement closes a pooled connection.
pub(crate) async fn configure(link: &mut Link) -> Result<()> {
    const SQL: &str = "SELECT current_setting('transaction_isolation') AS isolation, (
        SELECT count(set_config(name, value, false)) > 0 FROM (VALUES
            ('default_transaction_isolation', 'read committed'), ('tcp_user_timeout', '5s'),
            ('tcp_keepalives_idle', '30'), ('tcp_keepalives_interval', '5'), ('standard_conforming_strings', 'on')
        ) AS settings (name, value) WHERE pg_backend_pid() = $1
    ) AS direct, has_table_privilege('pg_stat_activity', 'SELECT')
        AND has_function_privilege('pg_stat_get_activity(integer)', 'EXECUTE') AS sees_activity,
        has_table_privilege('pg_locks', 'SELECT') AND has_table_privilege('pg_class', 'SELECT')
        AND has_function_privilege('pg_lock_status()', 'EXECUTE') AS sees_locks,
        has_table_privilege('pg_subscription_rel', 'SELECT')
        AND has_column_privilege('pg_subscription', 'subenabled', 'SELECT')
        AND has_column_privilege('pg_subscription', 'subdbid', 'SELECT')
        AND has_function_privilege('to_regclass(text)', 'EXECUTE')
        AND has_function_privilege('pg_identify_object(oid, oid, integer)', 'EXECUTE') AS sees_subscriptions,
        has_column_privilege('pg_subscription', 'oid', 'SELECT') AS sees_subscription_ids";
    let row = link.row(SQL, &[(&link.process, Type::INT4)]).await?;
    link.is_direct = column(&row, "direct")?;
    link.sees_activity = column(&row, "sees_activity")?;
    link.sees_locks = column(&row, "sees_locks")?;
    link.sees_subscriptions = column(&row, "sees_subscriptions")?;
    link.sees_subscription_ids = column(&row, "sees_subscription_ids")?;
    link.needs_begin = !link.is_direct && column::<&str>(&row, "isolation")? != "read committed";
    Ok(())
}

/// The process ids of the sessions that a handle may still have on the primary of one host name.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Vec<i32>>);

impl Sessions {
    /// Counts a new connection's session against the limit. `used` lists the sessions that still take calls. Any other
    /// session counts only while it is busy: an idle one has lost its connection, and the server will end it.
    ///
    /// # Errors
    /// Returns `Unavailable` if there are already `most` sessions.
    pub(crate) async fn admit(&self, link: &Link, used: &[i32], most: usize) -> Result<()> {
        let Some(process) = link.process.filter(|_| link.is_direct) else { return Ok(()) };
        let mut known = self.0.lock().await;
        if known.len() >= most {
            let sql = count_sessions(link);
            match unless_hidden(link.row(&sql, &[(&*known, Type::INT4_ARRAY), (&used, Type::INT4_ARRAY)]).await)? {
                None => known.clear(),
                // A replica that shares the name of the primary does not have these sessions.
                Some(row) if column(&row, "replica")? => return Ok(()),
                Some(row) => {
                    *known = column(&row, "alive")?;
                    if usize::try_from(column::<i64>(&row, "counted")?).is_ok_and(|counted| counted >= most) {
                        let cause = format!("all sessions that `connections={most}` allows wait on the server");
                        return Err(stalled(&cause));
                    }
                }
            }
        }
        known.push(process);
        Ok(())
    }
}

/// Returns the query of [`Sessions::admit`]. Its parameters are the known sessions and the used ones.
fn count_sessions(link: &Link) -> String {
    let is_busy = if link.sees_locks { IN_TRANSACTION } else { "true" };
    let sessions = if link.sees_activity || !link.sees_locks {
        "SELECT pid, state FROM pg_stat_activity WHERE application_name = current_setting('application_name')"
    } else {
        "SELECT pid, NULL::text AS state FROM pg_locks UNION SELECT unnest($2), NULL"
    };
    format!(
        "SELECT coalesce(array_agg(pid), '{{}}') AS alive, pg_is_in_recovery() AS replica,
            count(*) FILTER (WHERE pid = ANY($2) OR coalesce(nullif(state, 'disabled') <> 'idle', {is_busy})) AS counted
        FROM ({sessions}) AS sessions WHERE pid = ANY($1) AND pid <> pg_backend_pid()"
    )
}

/// Checks that no call of this role has waited in the store for [`STALLED`].
///
/// # Errors
/// Returns `Unavailable` if a call has stalled, because another write would only leave one more session waiting.
pub(crate) async fn check_progress(link: &Link) -> Result<()> {
    let waits = match has_call(link, "wait_event = 'SyncRep' OR wait_event_type = 'Lock'").await? {
        Some(waits) => waits,
        None => link.sees_locks && unless_hidden(has_lasting_write(link).await)? == Some(true),
    };
    if waits { Err(stalled("earlier writes still wait on the server")) } else { Ok(()) }
}

/// Returns whether a transaction that is currently writing to the store, or waiting for it, is still running after
/// [`STALLED`]. `pg_locks` does not show a transaction's age, so this polls the view.
async fn has_lasting_write(link: &Link) -> Result<bool> {
    // The write lock is an advisory lock keyed by a table's OID. This query's own locks provide the database's OID.
    const SQL: &str = "WITH locks AS (SELECT * FROM pg_locks)
        SELECT coalesce(array_agg(virtualtransaction), '{}') AS writes
        FROM locks JOIN pg_class ON pg_class.oid = coalesce(relation, objid)
        WHERE relnamespace = to_regnamespace(quote_ident($1))
            AND database IN (SELECT database FROM locks WHERE pid = pg_backend_pid())
            AND (NOT granted OR (mode = 'RowExclusiveLock' AND relname IN ('log', 'flushed')))";
    let running_writes =
        async || column::<Vec<String>>(&link.row(SQL, &[(&&*link.schema, Type::TEXT)]).await?, "writes");
    let mut writes = running_writes().await?;
    let began = Instant::now();
    while !writes.is_empty() && began.elapsed() < STALLED {
        sleep((began.elapsed() / 4).max(Duration::from_millis(2))).await;
        let present = running_writes().await?;
        writes.retain(|write| present.contains(write));
    }
    Ok(!writes.is_empty())
}

/// Returns whether the server may still be working on a call from the connection `silent`.
pub(crate) async fn has_slow_call(link: &Link, silent: &Link) -> Result<bool> {
    match has_call(link, "state <> 'idle'").await? {
        Some(found) => Ok(found),
        None if silent.is_direct && link.sees_locks => {
            let sql = format!("SELECT {IN_TRANSACTION} AS found FROM (SELECT $1 AS pid) AS silent");
            column(&link.row(&sql, &[(&silent.process, Type::INT4)]).await?, "found")
        }
        None => Ok(true),
    }
}

/// Returns whether any store call older than [`STALLED`] meets `condition`, or `None` if the role cannot see the sessions.
///
/// A hidden session is recognized by its NULL `backend_start`. `state` is unsuitable, because it is also NULL just after
/// login.
async fn has_call(link: &Link, condition: &str) -> Result<Option<bool>> {
    if !link.sees_activity {
        return Ok(None);
    }
    let sql = format!(
        "SELECT CASE WHEN EXISTS (
            SELECT FROM pg_stat_activity WHERE datname = current_database() AND query ~ $1
                AND ({condition}) AND query_start < now() - interval '{} ms'
        ) THEN true WHEN (
            SELECT every(backend_start IS NOT NULL AND state IS DISTINCT FROM 'disabled') FROM pg_stat_activity
            WHERE usename = session_user AND application_name = current_setting('application_name')
        ) THEN false END AS found",
        STALLED.as_millis()
    );
    let calls = format!(r#"^(SELECT \* FROM|--) "{}"\.\w+\("#, link.schema);
    unless_hidden(link.row(&sql, &[(&calls, Type::TEXT)]).await)?.map_or(Ok(None), |row| column(&row, "found"))
}

/// Returns `None` if an administrator has revoked the right to read a view. The store works without it.
pub(crate) fn unless_hidden<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error == ErrorKind::PermissionDenied => Ok(None),
        read => read.map(Some),
    }
}

fn stalled(what: &str) -> Error {
    let advice = "look in pg_stat_activity for a lock, or for a replica of `synchronous_standby_names` that is away";
    Error::new(ErrorKind::Unavailable, format!("{what}: {advice}"))
}
