//! Polls the log once for all of a handle's watches.
//!
//! A poll finds changes whose notification never arrived, because the writer died or a pooler is in between. Watches without
//! changes advance without making their own calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;
use tokio_postgres::types::Type;

use crate::call::{Call, number};
use crate::connection::signal::{Changed, Span};
use crate::connection::state::Client;

/// How often the log is polled on a direct connection, and how often quiet watches report progress.
const INTERVAL: Duration = Duration::from_secs(5);

/// A larger jump between two observed revisions indicates a failover: a new primary continues at least a million revisions
/// higher.
const FAILOVER: u64 = 500_000;

/// How many changes, and roughly how many bytes, a poll scans per watch. Beyond that, it is cheaper for each watch to read
/// for itself.
const ROWS_PER_WATCH: i64 = 100;
const BYTES_PER_WATCH: i64 = 64 << 10;

/// Polls until the handle is closed. This is a separate task because upkeep can block on writers.
pub(crate) fn start(client: &Arc<Client>) {
    let client = Arc::clone(client);
    let mut closed = client.gate.subscribe();
    tokio::spawn(async move {
        let polling = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                if poll(&client).await.is_err() {
                    // Each watch then gets the error from its own read.
                    client.signal.wake_all();
                }
                client.signal.ask_for_progress();
            }
        };
        tokio::select! {
            _ = closed.wait_for(|closed| *closed) => {}
            () = polling => {}
        }
    });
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
    let call = Call::changes(span.after)
        .with(i32::MAX, Type::INT4)
        .bytes(span.first.clone())
        .bytes(span.until.clone())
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
    let mut changed = Changed { keys: BTreeMap::new(), newest };
    changed.keys.extend(keys);
    Ok(Some(changed))
}
