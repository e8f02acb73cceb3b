//! The `portworx` layout, which adds the key that the Go library portworx/kvdb uses as its lock.
//!
//! A waiter first reaches the front of the queue, then creates this key with the same lease. A Go process waits only
//! for the key, and a process using the `kvdb` layout waits only in the queue, so they cannot deadlock. The fence
//! checks this key, because its owner excludes both kinds of process. The lock is lost if the key disappears.
//!
//! The key lies among the application's keys. If the application did not choose this layout, a clash with its data is
//! refused at once: the lock would otherwise wait forever, a write would end it, and a read would return its holder.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Locks;
use crate::backend::{Backoff, PortworxLocks};
use crate::engine::deadline::{Deadline, is_safe_to_repeat};
use crate::key_text::short;
use crate::types::Attachment;
use crate::{
    Batch, Capabilities, Entry, Error, ErrorKind, Guard, Key, KeyRange, LeaseId, LockHolder, LockLayout, Op, OpResult,
    Outcome, Result, Retry,
};

/// The Go library's keys of the locks that a handle holds. An entry counts for as long as its attachment lives.
#[derive(Debug, Default)]
pub(crate) struct HeldGoKeys(Mutex<BTreeMap<Key, Weak<()>>>);

impl HeldGoKeys {
    pub(super) fn insert(&self, key: Key) -> Attachment {
        let is_held = Arc::new(());
        let mut keys = self.0.lock();
        if keys.len().is_power_of_two() {
            keys.retain(|_, is_held| is_held.strong_count() > 0);
        }
        keys.insert(key, Arc::downgrade(&is_held));
        Box::new(is_held)
    }

    /// Fails if the range contains the key of a held lock.
    pub(crate) fn check(&self, range: &KeyRange) -> Result<()> {
        if range.is_empty() {
            return Ok(());
        }
        let keys = self.0.lock();
        let held = keys.range(range.clone()).find(|(_, is_held)| is_held.strong_count() > 0);
        match held {
            None => Ok(()),
            Some((key, _)) if range.as_single().is_some() => Err(clash(key)),
            Some((key, _)) => Err(Error::invalid(format!(
                "this would also delete `{}`, the key that portworx/kvdb uses for a lock that you hold; unlock it first, or \
                 set the option `lock_layout=kvdb` if no Go process takes the lock",
                short(&key.to_string())
            ))),
        }
    }
}

impl Locks {
    /// Waits until the Go library's key is absent, then creates it.
    ///
    /// # Errors
    /// Returns `LockTimeout` with the holder's id if the key is taken and `wait` is false.
    pub(super) async fn create_portworx_key(
        &self,
        name: &str,
        id: &str,
        lease: &LeaseId,
        timeout: Duration,
        wait: bool,
    ) -> Result<Entry> {
        let (key, value) = self.portworx_lock(name, id)?;
        let mut backoff = Backoff::new();
        loop {
            self.core.ensure_open()?;
            let mut deadline = Deadline::new(timeout);
            let now = self.core.fetch(&key, &mut deadline).await?;
            if let Some(entry) = now.entry {
                if entry.lease.as_ref() == Some(lease) {
                    // Created by an attempt whose reply was lost.
                    return Ok(entry);
                }
                if entry.lease.is_none() && self.core.outages.call(self.go_locks()?.delete_abandoned_lock(&key)).await?
                {
                    continue;
                }
                if entry.lease.is_none() && self.core.held_go_keys.is_some() {
                    return Err(clash(&key));
                }
                if !wait {
                    return Err(taken(&entry));
                }
                self.until_changed(&key, entry.modified, now.revision).await;
                continue;
            }
            let put = Op::Put { key: key.clone(), value: value.clone(), lease: Some(lease.clone()), previous: false };
            let batch = Batch { guards: vec![Guard::Absent(key.clone())], ops: vec![put] };
            match deadline.one(self.core.backend.commit(&batch)).await {
                Ok(Outcome::Committed { results, .. }) => {
                    if let Some(OpResult::Put { entry, .. }) = results.into_iter().next() {
                        return Ok(entry);
                    }
                }
                // Another process was faster.
                Ok(Outcome::Conflict) => {}
                Err(error) if error == ErrorKind::StorageFull => return Err(error),
                // Consul refuses a key for 15 s after its holder's session has ended.
                Err(error) if wait && (is_safe_to_repeat(&error) || error.retry() == Retry::Ambiguous) => {
                    backoff.pause().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The Go library's key for a lock, and its value while `id` holds the lock.
    pub(super) fn portworx_lock(&self, name: &str, id: &str) -> Result<(Key, Bytes)> {
        let key = self.core.domain.key(name)?;
        let name = self.core.domain.relative(&key).unwrap_or_default();
        Ok(self.go_locks()?.portworx_lock(self.core.domain.name(), &name, id))
    }

    fn go_locks(&self) -> Result<&dyn PortworxLocks> {
        self.core.backend.extras().portworx_locks.ok_or_else(|| Error::unsupported(Capabilities::PORTWORX_LOCKS))
    }

    /// Returns the holder: a Go process if it has the key, otherwise the first waiter in the queue.
    pub(super) async fn portworx_holder(&self, name: &str, mut deadline: Deadline) -> Result<Option<LockHolder>> {
        let (key, _) = self.portworx_lock(name, "")?;
        let directory = self.directory(name, LockLayout::Portworx)?;
        let now = self.core.fetch(&key, &mut deadline).await?;
        let queue = self.queue(&directory, deadline.renewed()).await?;
        let first = queue.holder(&directory);
        match now.entry {
            Some(entry) if first.is_none_or(|first| entry.lease.is_none() || first.lease != entry.lease) => {
                Ok(Some(LockHolder::foreign(locker_id(&entry.value), entry.created, Bytes::new())))
            }
            _ => first.map(|first| directory.holder(first)).transpose(),
        }
    }
}

/// The holder's id in the value of the Go library's key: JSON on etcd, plain text on Consul.
fn locker_id(value: &Bytes) -> String {
    named_locker(value).unwrap_or_else(|| String::from_utf8_lossy(value).into_owned())
}

/// Returns the holder's id if the value is the Go library's JSON.
pub(super) fn named_locker(value: &Bytes) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Locker {
        #[serde(rename = "LockerID")]
        id: String,
    }
    // serde would also read an array of one string as this struct.
    let locker = serde_json::from_slice::<Locker>(value).ok().filter(|_| value.starts_with(b"{"));
    locker.map(|locker| locker.id)
}

fn clash(key: &Key) -> Error {
    Error::invalid(format!(
        "`{}` is both a data key and the key that portworx/kvdb uses for a lock; rename one of them, or set the option \
         `lock_layout=kvdb` if no Go process takes the lock",
        short(&key.to_string())
    ))
}

fn taken(entry: &Entry) -> Error {
    let id = locker_id(&entry.value);
    let key = entry.key.to_string();
    let message = format!("`{}` holds it, according to the key `{}`", id.escape_debug(), short(&key));
    Error::new(ErrorKind::LockTimeout { holder: Some(id) }, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locker_is_read_from_json_and_from_text() {
        for (value, id) in [(r#"{"LockerID":"node-1"}"#, "node-1"), ("locked", "locked"), ("7", "7")] {
            assert_eq!(locker_id(&Bytes::from_static(value.as_bytes())), id);
        }
    }
}
