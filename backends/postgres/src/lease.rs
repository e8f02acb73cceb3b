//! Leases. Grants and keep-alives do not wait for the disk, because every lease's TTL restarts after a server crash.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Key, LeaseId, LeaseInfo, Result};

use crate::call::{Call, bigint, duration};
use crate::config::{TTL_MAX, TTL_MIN};
use crate::connection::client::Client;
use crate::connection::signal::Notification;
use crate::error::{no_lease, unexpected};
use crate::keys::commit::Write;
use crate::keys::prepare;
use crate::keys::writer::{Request, Writer};

/// Grants a lease with a TTL of whole milliseconds.
pub(crate) async fn grant(client: &Arc<Client>, ttl: Duration) -> Result<(LeaseId, Duration)> {
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        let message = format!("a TTL is from 1 ms to {} s", TTL_MAX.as_secs());
        return Err(Error::new(ErrorKind::TtlNotSupported { min: TTL_MIN, max: Some(TTL_MAX) }, message));
    }
    let milliseconds = bigint(ttl.as_nanos().div_ceil(1_000_000));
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
    let rows = client.ask_hedged(Call::new("keep_lease").number(id).with_epoch()).await?;
    if let Some(epoch) = rows.first().and_then(|row| row.value.as_ref()) {
        client.store.epochs.observe(epoch);
    }
    duration(rows.first().and_then(|row| row.number)).ok_or_else(|| no_lease(lease))
}

pub(crate) async fn revoke(client: &Arc<Client>, writer: &Writer, lease: &LeaseId) -> Result<()> {
    let id = lease.number().ok_or_else(|| no_lease(lease))?;
    if client.is_missing().await? {
        return Err(no_lease(lease));
    }
    prepare::ensure_writable(client).await?;
    let write = Write { call: Call::new("revoke_lease").number(id), bytes: 0, notification: Notification::all() };
    match writer.write(Request::Call(write)).await?.first().and_then(|row| row.number) {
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
    Ok(LeaseInfo::new(granted, remaining, keys.iter().map(Key::to_string).collect()))
}
