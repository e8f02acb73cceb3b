//! The lock of the Go library portworx/kvdb, which is one ephemeral znode at the lock's name.

use bytes::Bytes;
use kvdb_core::{Error, Key, Result};
use kvdb_net::invalid;

use crate::znode::layout::Layout;

/// Fails unless the layout stores keys as the Go library does.
pub(crate) fn check(layout: Layout) -> Result<()> {
    match layout {
        Layout::Plain => Ok(()),
        Layout::Native => Err(invalid(
            "`lock_layout=portworx` needs `layout=plain` on ZooKeeper, because the lock is a znode among the Go program's keys. If \
             your keys have the native layout, take this lock through a second handle",
        )),
    }
}

/// Returns the key and the value with which `id` holds the lock `name`.
pub(crate) fn lock(domain: &str, name: &str, id: &str) -> (Key, Bytes) {
    let segments = domain.split('/').chain(name.split('/')).filter(|segment| !segment.is_empty());
    let value = serde_json::json!({ "LockerID": id }).to_string();
    (Key::from(segments.collect::<Vec<_>>().join("/")), value.into())
}

/// Returns the error for a lock whose znode is persistent, so that no holder will ever release it.
pub(crate) fn occupied(key: &Key) -> Error {
    Error::invalid(format!(
        "`{key}` is a key or a parent of keys, and portworx/kvdb needs its znode for the lock; rename the lock, or set \
         `lock_layout=kvdb` if no Go process takes it"
    ))
}
