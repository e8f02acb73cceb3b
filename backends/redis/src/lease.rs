//! Leases. The script ends expired leases at the start of each call.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Key, LeaseId, LeaseInfo, Result};
use kvdb_net::Call;

use crate::config::{TTL_MAX, TTL_MIN};
use crate::connection::client::Client;
use crate::record;
use crate::script::{ScriptRequest, argument};

fn request(command: &'static str, lease: &LeaseId) -> ScriptRequest {
    ScriptRequest::new(command, vec![record::lease(Some(lease)).to_vec().into()])
}

/// Grants a lease with a TTL of whole milliseconds.
pub(crate) async fn grant(client: &Arc<Client>, ttl: Duration) -> Result<(LeaseId, Duration)> {
    if !(TTL_MIN..=TTL_MAX).contains(&ttl) {
        let kind = ErrorKind::TtlNotSupported { min: TTL_MIN, max: Some(TTL_MAX) };
        return Err(Error::new(kind, "a TTL is from 1 ms to 366 days"));
    }
    let milliseconds = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    // The id is positive so that every tool prints the same number. It is even so that the script can compute the next id by
    // changing only the last byte.
    let lease = LeaseId::Number(rand::random_range(1..1 << 62) * 2);
    let mut request = ScriptRequest { grows: true, renews: true, ..request("grant", &lease) };
    request.arguments.push(argument(milliseconds));
    client.run(&request).await?;
    Ok((lease, Duration::from_millis(milliseconds)))
}

pub(crate) async fn keep_alive(client: &Arc<Client>, lease: &LeaseId) -> Result<Duration> {
    let mut reply = client.run(&ScriptRequest { renews: true, ..request("keep_alive", lease) }).await?;
    reply.values.number().map(Duration::from_millis)
}

pub(crate) async fn revoke(client: &Arc<Client>, lease: &LeaseId) -> Result<()> {
    client.run(&ScriptRequest { call: Call::Write, ..request("revoke", lease) }).await.map(drop)
}

pub(crate) async fn info(client: &Arc<Client>, lease: &LeaseId) -> Result<LeaseInfo> {
    let mut values = client.run(&request("lease_info", lease)).await?.values;
    let granted = Duration::from_millis(values.number()?);
    let remaining = Duration::from_millis(values.number()?);
    let keys = values.array()?.read_all(|attached| Ok(Key::new(attached.bytes()?).to_string()))?;
    Ok(LeaseInfo::new(granted, remaining, keys))
}
