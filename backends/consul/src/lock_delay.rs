//! The lock delay: [when a session ends][1], its keys cannot be locked for a while.
//!
//! [1]: https://github.com/hashicorp/consul/blob/05d5ec480497a0b0952eba2de5305e611cfb6d73/agent/consul/state/session.go

use std::time::Duration;

use kvdb_core::{ErrorKind, Key, Result};

use crate::connection::api::KvOp;
use crate::connection::{ApiRequest, Client};
use crate::error::operation_refused;
use crate::keys::commit::{encode, unknown_refusal};
use crate::protocol::key_path::name;

/// The maximum lock delay. The servers cap longer delays at this value.
pub(crate) const LONGEST: Duration = Duration::from_mins(1);

const NO_SESSION: &str = "00000000-0000-0000-0000-000000000000";

/// Returns whether a key's lock delay is still in effect. Does not modify the key.
pub(crate) async fn is_delayed(client: &Client, key: &Key) -> Result<bool> {
    // Try twice. A new leader may not have applied the session's end until the first attempt has gone through its log.
    Ok(try_lock(client, key).await? || try_lock(client, key).await?)
}

/// Tries to lock a key with a nonexistent session. The leader [checks the delay first][1], before it appends to its log.
///
/// [1]: https://github.com/hashicorp/consul/blob/06d59c03b93ef362104ea5cd3477fc1c780f9ce0/agent/consul/kvs_endpoint.go
async fn try_lock(client: &Client, key: &Key) -> Result<bool> {
    let op = KvOp { session: Some(NO_SESSION), ..KvOp::new("lock", name(key)) };
    let request = ApiRequest::put("/v1/txn", encode(client, &[op])?).repeatable();
    let reply = client.send(&request).await?.txn()?;
    let what = reply.errors.first().map_or("no reason", |refusal| &refusal.what);
    match operation_refused(what) {
        _ if what.ends_with("due to lock delay") => Ok(true),
        Some(error) if *error.kind() == ErrorKind::LeaseNotFound => Ok(false),
        error => Err(error.unwrap_or_else(|| unknown_refusal(what))),
    }
}
