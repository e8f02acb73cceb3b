//! Polls the log once for all of a handle's watches.
//!
//! A poll finds changes whose notification never arrived, because the writer died or a pooler is in between. Watches without
//! changes advance without making their own calls.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;

use crate::call::{Call, Position, number};
use crate::connection::client::Client;
use crate::connection::signal::{Changed, Span};

/// How often the log is polled on a direct connection, and how often quiet watches report progress.
const INTERVAL: Duration = Duration::from_secs(5);

/// A larger jump between two observed revisions indicates a failover: a new primary continues at least a million revisions
/// higher.
const FAILOVER: u64 = 500_000;

/// How many changes, and roughly how many bytes, a poll scans per watch. Beyond that, it is cheaper for each watch to read
/// for itself.
const ROWS_PER_WATCH: i64 = 100;
const BYTES_PER_WATCH: i64 = 64 << 10;

/// Polls every [`INTERVAL`], and never returns.
pub(crate) async fn keep_polling(client: Arc<Client>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if poll(&client).await.is_err() {
            // Each watch then gets the error from its own read.
            client.signal.wake_all();
        }
        client.signal.ask_for_progress();
    }
}

/// Wakes the watches whose keys have changed, and advances the others.
pub(crate) async fn poll(client: &Arc<Client>) -> Result<()> {
    let Some(span) = client.signal.span() else { return Ok(()) };
    let changed = read(client, &span).await?;
    client.signal.polled(&span, changed.as_ref());
    Ok(())
}

/// Returns `None` if each watch must read for itself, because there are too many changes or some history was deleted or lost.
async fn read(client: &Arc<Client>, span: &Span) -> Result<Option<Changed>> {
    let call = Call::changes(Position::end_of(span.after), &span.bounds)
        .number(span.watches.saturating_mul(ROWS_PER_WATCH))
        .number(span.watches.saturating_mul(BYTES_PER_WATCH))
        .flag(false)
        .without_values();
    let rows = client.ask(call).await?;
    let [first, changes @ .., last] = &rows[..] else { return Ok(None) };
    let newest = number(first.horizon()?.newest);
    if last.part != 0 || newest.abs_diff(span.after) > FAILOVER {
        return Ok(None);
    }
    let keys = changes.iter().filter_map(|row| Some((row.key.as_ref()?.as_bytes().to_vec(), number(row.modified()))));
    Ok(Some(Changed { keys: keys.collect(), newest }))
}
