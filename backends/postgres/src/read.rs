//! Reads of keys.

use std::sync::Arc;

use kvdb_core::{Fetched, Key, Read, Result, Revision};
use kvdb_net::{compacted, future_revision};
use tokio_postgres::types::Type;

use crate::call::{Blob, Call, Horizon, number};
use crate::client::Client;
use crate::error::unexpected;

/// Reads keys at one revision.
pub(crate) async fn get(client: &Arc<Client>, keys: &[Key], read: &Read) -> Result<Vec<Fetched>> {
    let wanted: Vec<Blob> = keys.iter().map(|key| Blob(key.clone().into_bytes())).collect();
    let call = Call::new("get").with(wanted, Type::BYTEA_ARRAY).number(read.at.map(number));
    let mut rows = client.ask(call).await?.into_iter();
    let now = rows.next().ok_or_else(unexpected)?.horizon()?;
    let revision = readable(read.at, &now)?;
    let mut fetched: Vec<Fetched> = keys.iter().map(|_| Fetched { entry: None, revision }).collect();
    for row in rows {
        let index = usize::try_from(row.op).unwrap_or_default().wrapping_sub(1);
        if let (Some(fetched), Some(key)) = (fetched.get_mut(index), keys.get(index)) {
            fetched.entry = Some(row.entry(key.clone(), None));
        }
    }
    Ok(fetched)
}

/// Returns the revision to read at.
///
/// # Errors
/// Returns `FutureRevision` or `Compacted` if `at` is outside the history.
pub(crate) fn readable(at: Option<Revision>, now: &Horizon) -> Result<Revision> {
    match at {
        None => Ok(now.newest),
        Some(at) if at > now.newest => Err(future_revision(now.newest)),
        Some(at) if at < now.oldest => Err(compacted(now.oldest)),
        Some(at) => Ok(at),
    }
}
