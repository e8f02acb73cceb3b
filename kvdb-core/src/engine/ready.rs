//! The read that shows whether a store serves this client.

use std::time::Duration;

use crate::{ErrorKind, GetOptions, Kvdb, Operation, Result};

/// Reads one key. A refusal of that key counts as a reply, because the user may have rights on other keys only. A refusal
/// of the login or the connection does not.
pub(crate) async fn ready<K: Kvdb + ?Sized>(kv: &K, timeout: Duration) -> Result<()> {
    match kv.get_opts("ready", GetOptions { timeout: Some(timeout), ..GetOptions::default() }).await {
        Err(error) if error == ErrorKind::PermissionDenied && error.operation() != Some(Operation::Connect) => Ok(()),
        read => read.map(drop),
    }
}
