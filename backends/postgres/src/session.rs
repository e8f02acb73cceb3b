//! Sessions on the server: their settings and their number.
//!
//! A session that waits for a lock or a synchronous replica outlives its connection. It is never cancelled, because that shows
//! a commit which the replica does not have: see `SyncRepWaitForLSN` in
//! <https://github.com/postgres/postgres/blob/master/src/backend/replication/syncrep.c>. So the client asks the server before
//! it adds another one.

use kvdb_core::{Error, ErrorKind, Result, Retry};
use tokio::sync::Mutex;
use tokio_postgres::types::Type;

use crate::link::{Link, column};

/// Detects a pooler, which sends a process id of its own at the login. A session that is not shared gets our isolation level,
/// and limits after which the server ends it if the client is gone or does not read.
pub(crate) async fn configure(link: &mut Link) -> Result<()> {
    const SQL: &str = "SELECT current_setting('transaction_isolation') AS isolation, (
        SELECT count(set_config(name, value, false)) > 0 FROM (VALUES
            ('default_transaction_isolation', 'read committed'), ('tcp_user_timeout', '5s'),
            ('tcp_keepalives_idle', '30'), ('tcp_keepalives_interval', '5')
        ) AS settings (name, value) WHERE pg_backend_pid() = $1
    ) AS direct, has_table_privilege('pg_stat_activity', 'SELECT')
        AND has_function_privilege('pg_stat_get_activity(integer)', 'EXECUTE') AS sees_activity";
    let row = link.row(SQL, &[(&link.process, Type::INT4)]).await?;
    link.is_direct = column(&row, "direct")?;
    link.sees_activity = column(&row, "sees_activity")?;
    link.needs_begin = !link.is_direct && column::<&str>(&row, "isolation")? != "read committed";
    Ok(())
}

/// The process ids of the sessions that a handle may still have on one server.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Vec<i32>>);

impl Sessions {
    /// Counts the session of a new connection. `used` are those that take calls. Of the others, an idle one does not count:
    /// the network has lost it, and the server ends it.
    ///
    /// # Errors
    /// `Unavailable` if there are `most` already.
    pub(crate) async fn admit(&self, link: &Link, used: &[i32], most: usize) -> Result<()> {
        const SQL: &str = "SELECT coalesce(array_agg(pid), '{}') AS alive,
                count(*) FILTER (WHERE state <> 'idle' OR pid = ANY($2)) AS counted
            FROM pg_stat_activity WHERE pid = ANY($1) AND pid <> pg_backend_pid()
                AND application_name = current_setting('application_name')";
        let Some(process) = link.process.filter(|_| link.is_direct) else { return Ok(()) };
        let mut known = self.0.lock().await;
        if known.len() >= most {
            match link.row(SQL, &[(&*known, Type::INT4_ARRAY), (&used, Type::INT4_ARRAY)]).await {
                Err(error) if is_hidden(&error) => known.clear(),
                row => {
                    let row = row?;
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

/// Checks that no call of this role has waited in the store for 2 s. That is less than [`crate::client::SILENT`], so the
/// connection that replaces a silent one finds it.
///
/// # Errors
/// `Unavailable` if one has: a write would only leave one more session waiting.
pub(crate) async fn check_progress(link: &Link) -> Result<()> {
    match has_call(link, "wait_event = 'SyncRep' OR wait_event_type = 'Lock'").await? {
        Some(true) => Err(stalled("earlier writes still wait on the server")),
        _ => Ok(()),
    }
}

/// Returns whether the server may have worked on a call of this role for 2 s.
pub(crate) async fn has_slow_call(link: &Link) -> Result<bool> {
    Ok(has_call(link, "state <> 'idle'").await?.unwrap_or(true))
}

/// Returns whether a call of the store that began 2 s ago meets a condition. `None` if the role cannot see that.
async fn has_call(link: &Link, condition: &str) -> Result<Option<bool>> {
    if !link.sees_activity {
        return Ok(None);
    }
    let sql = format!(
        "SELECT EXISTS (
            SELECT FROM pg_stat_activity WHERE datname = current_database() AND query ~ $1
                AND ({condition}) AND query_start < now() - interval '2 s'
        ) AS found"
    );
    let calls = format!(r#"^(SELECT \* FROM|--) "{}"\.\w+\("#, link.schema);
    match link.row(&sql, &[(&calls, Type::TEXT)]).await {
        Err(error) if is_hidden(&error) => Ok(None),
        row => column(&row?, "found").map(Some),
    }
}

/// Whether an administrator has revoked the right to read `pg_stat_activity`. The store works without it.
fn is_hidden(error: &Error) -> bool {
    *error.kind() == ErrorKind::PermissionDenied
}

fn stalled(what: &str) -> Error {
    let advice = "look in pg_stat_activity for a lock, or for a replica of `synchronous_standby_names` that is away";
    Error::new(ErrorKind::Unavailable, format!("{what}: {advice}")).with_retry(Retry::Safe)
}
