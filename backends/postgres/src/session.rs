//! Sessions on the server: their settings and their number.
//!
//! A session that waits for a lock or a synchronous replica outlives its connection. It is never cancelled, because that shows
//! a commit which the replica does not have: see `SyncRepWaitForLSN` in
//! <https://github.com/postgres/postgres/blob/master/src/backend/replication/syncrep.c>. So the client asks the server before
//! it adds another one.
//!
//! `pg_stat_activity` does not always have the answer. A state is NULL unless the current role has the rights of the session's
//! user, which it usually lacks after `SET ROLE`. It is `disabled` without `track_activities`, and the view can be revoked. The
//! client then reads `pg_locks`, which is the same for all roles. That view briefly blocks the server's table of locks, so it
//! is the second choice.

use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Result, Retry};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

use crate::link::{Link, column};

/// A call that takes this long counts as stalled. That is less than [`crate::client::SILENT`], so the connection that replaces a
/// silent one finds it.
const STALLED: Duration = Duration::from_secs(2);

/// Whether the session `pid` is in a transaction. A transaction locks its own virtual id until the replica has its commit.
const IN_TRANSACTION: &str = "pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND pid IS NOT NULL)";

/// Detects a pooler, which sends a process id of its own at the login. A session that is not shared gets our isolation level,
/// and limits after which the server ends it if the client is gone or does not read.
pub(crate) async fn configure(link: &mut Link) -> Result<()> {
    const SQL: &str = "SELECT current_setting('transaction_isolation') AS isolation, (
        SELECT count(set_config(name, value, false)) > 0 FROM (VALUES
            ('default_transaction_isolation', 'read committed'), ('tcp_user_timeout', '5s'),
            ('tcp_keepalives_idle', '30'), ('tcp_keepalives_interval', '5')
        ) AS settings (name, value) WHERE pg_backend_pid() = $1
    ) AS direct, has_table_privilege('pg_stat_activity', 'SELECT')
        AND has_function_privilege('pg_stat_get_activity(integer)', 'EXECUTE') AS sees_activity,
        has_table_privilege('pg_locks', 'SELECT') AND has_table_privilege('pg_class', 'SELECT')
        AND has_function_privilege('pg_lock_status()', 'EXECUTE') AS sees_locks";
    let row = link.row(SQL, &[(&link.process, Type::INT4)]).await?;
    link.is_direct = column(&row, "direct")?;
    link.sees_activity = column(&row, "sees_activity")?;
    link.sees_locks = column(&row, "sees_locks")?;
    link.needs_begin = !link.is_direct && column::<&str>(&row, "isolation")? != "read committed";
    Ok(())
}

/// The process ids of the sessions that a handle may still have on the primary of one host name.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Vec<i32>>);

impl Sessions {
    /// Counts the session of a new connection. `used` are those that take calls. Of the others, an idle one does not count:
    /// the network has lost it, and the server ends it.
    ///
    /// # Errors
    /// `Unavailable` if there are `most` already.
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
                        return Err(stalled(&format!(
                            "all sessions that `connections={most}` allows wait on the server"
                        )));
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
/// `Unavailable` if one has: a write would only leave one more session waiting.
pub(crate) async fn check_progress(link: &Link) -> Result<()> {
    let waits = match has_call(link, "wait_event = 'SyncRep' OR wait_event_type = 'Lock'").await? {
        Some(waits) => waits,
        None => link.sees_locks && unless_hidden(has_lasting_write(link).await)? == Some(true),
    };
    if waits { Err(stalled("earlier writes still wait on the server")) } else { Ok(()) }
}

/// Returns whether a transaction that now writes to the store, or waits for it, has not ended after [`STALLED`]. `pg_locks` does
/// not show the age of a transaction, so this looks several times.
async fn has_lasting_write(link: &Link) -> Result<bool> {
    // The key of the store's advisory locks is the id of a table. This query's own locks have the id of the database.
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

/// Returns whether the server may still work on a call of the connection `silent`.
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

/// Returns whether a call of the store that began [`STALLED`] ago meets a condition. `None` if the role cannot see that.
///
/// A hidden session has no `backend_start`. A missing state would not tell: a session also lacks it just after its login.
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
fn unless_hidden<T>(read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error == ErrorKind::PermissionDenied => Ok(None),
        read => read.map(Some),
    }
}

fn stalled(what: &str) -> Error {
    let advice = "look in pg_stat_activity for a lock, or for a replica of `synchronous_standby_names` that is away";
    Error::new(ErrorKind::Unavailable, format!("{what}: {advice}")).with_retry(Retry::Safe)
}
