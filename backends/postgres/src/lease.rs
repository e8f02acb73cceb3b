//! Leases. Grants and keep-alives do not wait for the disk, because every lease's TTL restarts after a server crash.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Key, LeaseId, LeaseInfo, Result};

use crate::call::{Call, duration};
use crate::config::TTLS;
use crate::connection::client::is_missing;
use crate::connection::signal::Notification;
use crate::connection::state::Client;
use crate::error::{no_lease, unexpected};
use crate::keys::commit::Writer;
use crate::keys::prepare;

/// Grants a lease with a TTL of whole milliseconds.
pub(crate) async fn grant(client: &Arc<Client>, ttl: Duration) -> Result<(LeaseId, Duration)> {
    let (min, max) = TTLS;
    if !(min..=max).contains(&ttl) {
        let message = format!("a TTL is from 1 ms to {} s", max.as_secs());
        return Err(Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, message));
    }
    let milliseconds = ttl.as_nanos().div_ceil(1_000_000);
    let milliseconds = i64::try_from(milliseconds).unwrap_or(i64::MAX);
    // Positive, so that every tool and language prints the same number.
    let id = (rand::random::<u64>() >> 1).max(1).cast_signed();
    prepare::before_write(client).await?;
    // The id is random, so a duplicate key means that the call was sent twice and its other attempt has succeeded.
    if let Err(error) = client.ask(Call::new("grant_lease").number(id).number(milliseconds)).await
        && error != ErrorKind::InvalidArgument
    {
        return Err(error);
    }
    Ok((LeaseId::Number(id), duration(Some(milliseconds)).unwrap_or(ttl)))
}

pub(crate) async fn keep_alive(client: &Arc<Client>, lease: &LeaseId) -> Result<Duration> {
    let id = lease.number().ok_or_else(|| no_lease(lease))?;
    prepare::before_change(client).await?;
    let rows = client.ask_urgently(Call::new("keep_lease").number(id).with_epoch()).await?;
    if let Some(epoch) = rows.first().and_then(|row| row.value.as_ref()) {
        client.store.epochs.observe(epoch);
    }
    duration(rows.first().and_then(|row| row.number)).ok_or_else(|| no_lease(lease))
}

/// `writer` fails if the handle has been closed in the meantime.
pub(crate) async fn revoke(
    client: &Arc<Client>,
    writer: impl FnOnce() -> Result<Arc<Writer>>,
    lease: &LeaseId,
) -> Result<()> {
    let id = lease.number().ok_or_else(|| no_lease(lease))?;
    if is_missing(client).await? {
        return Err(no_lease(lease));
    }
    prepare::before_change(client).await?;
    prepare::ensure_writable(client).await?;
    let rows = writer()?.write(Call::new("revoke_lease").number(id), 0, Notification::all()).await?;
    match rows.first().and_then(|row| row.number) {
        Some(0) => Err(no_lease(lease)),
        _ => Ok(()),
    }
}

pub(crate) async fn info(client: &Arc<Client>, lease: &LeaseId) -> Result<LeaseInfo> {
    let id = lease.number().ok_or_else(|| no_lease(lease))?;
    let mut rows = client.ask(Call::new("lease_info").number(id)).await?.into_iter();
    let first = rows.next().ok_or_else(|| no_lease(lease))?;
    let (granted, remaining) = first.ttl().zip(duration(first.number)).ok_or_else(unexpected)?;
    let mut keys: Vec<Key> = rows.filter_map(|row| row.key).collect();
    keys.sort_unstable();
    let keys = keys.iter().map(Key::to_string).collect();
    Ok(LeaseInfo::new(granted, remaining, keys))
}
