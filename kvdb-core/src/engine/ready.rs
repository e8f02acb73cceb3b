//! Checks whether the store is ready to serve this client.

use std::time::Duration;

use crate::{ErrorKind, GetOptions, Kvdb, Operation, Result};

/// Reads one key. Being denied access to that key counts as success, because the user may only have permissions for
/// other keys. A rejected login or connection is an error.
pub(crate) async fn ready<K: Kvdb + ?Sized>(kv: &K, timeout: Duration) -> Result<()> {
    match kv.get_opts("ready", GetOptions { timeout: Some(timeout), ..GetOptions::default() }).await {
        Err(error) if error == ErrorKind::PermissionDenied && error.operation() != Some(Operation::Connect) => Ok(()),
        read => read.map(drop),
    }
}
