//! Lists a domain's locks and breaks locks (contract 8.14).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::{StreamExt as _, stream};

use super::portworx::named_locker;
use super::queue::{Directory, Position, Queue};
use super::{Locks, delete_if_ours};
use crate::engine::Engine;
use crate::engine::domain::Domain;
use crate::engine::feed::ResumingFeed;
use crate::types::{LOCK_FLAGS, LockState, SEMAPHORE_FLAGS};
use crate::{
    Capabilities, Changes, Entry, ErrorKind, Key, KeyRange, KvPair, LeaseId, LockHolder, LockLayout, OnGap, Outcome,
    Result, Revision, Target, WatchSpec,
};

/// Returns whether a pair is the key of a lock in the layout of etcd's clients, Consul's clients or portworx/kvdb.
pub fn is_lock_key(pair: &KvPair) -> bool {
    let Some(lease) = &pair.lease else { return false };
    etcd_lock_name(&pair.key, lease).is_some()
        || matches!(pair.flags, Some(LOCK_FLAGS | SEMAPHORE_FLAGS))
        || named_locker(&pair.value).is_some()
}

/// Returns the name of the lock in the `etcd` layout that has a waiter with this key and lease.
fn etcd_lock_name<'k>(key: &'k str, lease: &LeaseId) -> Option<&'k str> {
    key.strip_suffix(&format!("/{:x}", lease.number()?))
}

impl Engine {
    /// Returns a hint that explains which locks a listing covers and how to list the others.
    #[doc(hidden)]
    pub fn lock_scope(&self) -> String {
        let domain = match self.core.domain.name() {
            "" => "outside of all domains".to_owned(),
            name => format!("in the domain `{}`", crate::key_text::escape(name)),
        };
        let mut text = format!("kvdb looked {domain}; each domain has its own locks");
        if self.core.has(Capabilities::ETCD_LOCKS) && self.locks.layout != LockLayout::Etcd {
            text += "; for locks in the layout of etcdctl, add `lock_layout=etcd` to the URI";
        }
        if self.core.has(Capabilities::PORTWORX_LOCKS) {
            text += "; a lock of the Go library portworx/kvdb shows only with `lock_layout=portworx`, while kvdb waits for it";
        }
        text
    }
}

impl Locks {
    /// Returns a range with the keys of all waiters. In the layout `etcd` they can be anywhere in the domain.
    fn all_keys(&self) -> Result<KeyRange> {
        match self.layout {
            LockLayout::Etcd => self.core.target_range(Target::Tree("")),
            _ => Ok(KeyRange::prefix(self.core.domain.all_locks().as_bytes())),
        }
    }

    /// Returns the name of the lock that an entry belongs to, and whether the lock uses the `etcd` layout.
    fn lock_of(&self, entry: &Entry) -> Option<(String, bool)> {
        if let Some(name) = self.core.domain.lock_name(&entry.key) {
            return Some((name.to_owned(), false));
        }
        let key = self.core.domain.relative(&entry.key)?;
        Some((etcd_lock_name(&key, entry.lease.as_ref()?)?.to_owned(), true))
    }

    /// Returns all locks, or only the named lock in the handle's layout.
    pub(crate) async fn states(&self, name: Option<&str>) -> Result<Vec<LockState>> {
        if let Some(name) = name {
            let (entries, _) =
                self.core.present(&self.directory(name, self.layout)?.range(), self.core.deadline(None)).await?;
            return Ok(Vec::from_iter(self.state(name.to_owned(), self.layout == LockLayout::Etcd, entries).await?));
        }
        let mut pages = self.core.raw_pages(&self.all_keys()?, &crate::Scan::default(), self.core.deadline(None));
        let mut locks: BTreeMap<_, Vec<Entry>> = BTreeMap::new();
        while let Some(page) = pages.next().await.transpose()? {
            for entry in page.entries {
                if let Some(lock) = self.lock_of(&entry) {
                    locks.entry(lock).or_default().push(entry);
                }
            }
        }
        let mut states = Vec::new();
        for ((name, is_foreign), entries) in locks {
            states.extend(self.state(name, is_foreign, entries).await?);
        }
        Ok(states)
    }

    /// Returns the other domains that have locks in kvdb's layout. It reads the names of all keys of this domain.
    pub(crate) async fn other_domains(&self) -> Result<Vec<String>> {
        let scan = crate::Scan { keys_only: true, ..crate::Scan::default() };
        let mut pages =
            self.core.raw_pages(&self.core.target_range(Target::Tree(""))?, &scan, self.core.deadline(None));
        let mut found = BTreeSet::new();
        while let Some(page) = pages.next().await.transpose()? {
            for key in &page.names {
                let Some((domain, directory)) = Domain::of_lock(key) else { continue };
                let (name, directory) = (domain.name(), Directory::kvdb(directory));
                let is_new = name != self.core.domain.name() && !found.contains(name);
                if is_new && (directory.is_waiter(key) || self.is_delayed(&directory, key).await?) {
                    found.insert(name.to_owned());
                }
            }
        }
        Ok(found.into_iter().collect())
    }

    /// Returns whether a key is a reservation whose lock delay is still in effect.
    async fn is_delayed(&self, directory: &Directory, reservation: &Key) -> Result<bool> {
        let Some(waiter) = directory.waiter_of(reservation) else { return Ok(false) };
        match self.core.deadline(None).read(|| self.core.is_delayed(&waiter)).await {
            // On Consul this check needs write permission. If we cannot tell, don't show the lock as free.
            Err(error) if error == ErrorKind::PermissionDenied => Ok(true),
            delayed => delayed,
        }
    }

    async fn state(&self, name: String, is_foreign: bool, entries: Vec<Entry>) -> Result<Option<LockState>> {
        // If this handle cannot use the name, for example because of `trim_slashes`, its directory has no waiters.
        let Ok(directory) = self.directory(&name, if is_foreign { LockLayout::Etcd } else { LockLayout::Kvdb }) else {
            return Ok(None);
        };
        let queue = Queue::new(&directory, entries, Revision::ZERO);
        let describe = |waiter: &Entry| directory.holder_or_unknown(waiter);
        let mut delayed = Vec::new();
        let mut with_delayed = Queue::new(&directory, queue.waiters.clone(), Revision::ZERO);
        for reservation in &queue.reservations {
            if queue.is_orphan(reservation) && self.is_delayed(&directory, &reservation.key).await? {
                delayed.push(describe(reservation));
                with_delayed.insert(reservation.clone());
            }
        }
        delayed.sort_by_key(|former| former.token);
        let mut holders: Vec<LockHolder> = queue.waiters.iter().map(describe).collect();
        let holds = |(waiter, holder): &(&Entry, &LockHolder)| {
            // A waiter without a reservation may come from a client that ignores reservations.
            let has_reservation = queue.reservations.iter().any(|reservation| reservation.created == waiter.created);
            let queue = if has_reservation { &with_delayed } else { &queue };
            matches!(queue.position(&directory, &waiter.key, holder.mode), Ok(Position::Holder))
        };
        let held = queue.holder(&directory).map_or(0, |_| queue.waiters.iter().zip(&holders).take_while(holds).count());
        let mut waiters = holders.split_off(held);
        if self.layout == LockLayout::Portworx
            && let Some(other) = self.portworx_holder(&name, self.core.deadline(None)).await?
            && other.since.is_none()
        {
            // A process of the Go library has the key that the first waiter needs.
            waiters.splice(..0, std::mem::replace(&mut holders, vec![other]));
        }
        Ok((!with_delayed.waiters.is_empty()).then_some(LockState { name, holders, waiters, delayed }))
    }

    /// Returns a stream that yields once initially, and then whenever a lock may have changed.
    pub(crate) fn changes(self: &Arc<Self>) -> BoxStream<'static, Result<()>> {
        let start = (Arc::clone(self), None::<ResumingFeed>);
        let next = |(locks, feed): (Arc<Self>, Option<ResumingFeed>)| async move {
            let mut feed = match feed {
                Some(feed) => feed,
                None => ResumingFeed::new(&locks.core, WatchSpec::new(locks.all_keys()?, None, false), OnGap::Resync),
            };
            let changed = async {
                while let Changes::Progress(_) = feed.next().await?.changes {}
                Ok(())
            };
            locks.core.within(changed).await?;
            Ok(Some(((), (locks, Some(feed)))))
        };
        stream::try_unfold(start, next).boxed()
    }

    /// Deletes the keys of the holder with this token, and returns the lock's previous state, or `None` if there is no
    /// such holder.
    pub(crate) async fn remove_holder(&self, name: &str, token: Revision) -> Result<Option<LockState>> {
        let mut deadline = self.core.deadline(None);
        // Semaphores always use the `kvdb` layout, regardless of the handle's layout.
        for layout in [LockLayout::Kvdb].into_iter().chain((self.layout == LockLayout::Etcd).then_some(self.layout)) {
            let queue = self.queue(&self.directory(name, layout)?, deadline.renewed()).await?;
            let Some(waiter) = queue.waiters.iter().find(|waiter| waiter.created == token) else { continue };
            let entries = [&queue.waiters[..], &queue.reservations].concat();
            let state = self.state(name.to_owned(), layout == LockLayout::Etcd, entries).await?;
            if !state.iter().flat_map(|state| &state.holders).any(|holder| holder.token == token) {
                break;
            }
            let mut batch = delete_if_ours(&waiter.key, waiter.modified);
            if let Some(key) = self.portworx_key_of(name, waiter).await? {
                let also = delete_if_ours(&key.key, key.modified);
                batch.guards.extend(also.guards);
                batch.ops.extend(also.ops);
            }
            let outcome = deadline.write(|| self.core.backend.commit(&batch)).await?;
            return Ok(state.filter(|_| outcome != Outcome::Conflict));
        }
        Ok(None)
    }

    /// Returns the Go library's key if this waiter owns it. The waiter's fence checks that key, regardless of this
    /// handle's layout.
    async fn portworx_key_of(&self, name: &str, waiter: &Entry) -> Result<Option<Entry>> {
        if !self.core.has(Capabilities::PORTWORX_LOCKS) {
            return Ok(None);
        }
        let Ok((key, _)) = self.portworx_lock(name, "") else { return Ok(None) };
        let id = self.directory(name, LockLayout::Kvdb)?.holder(waiter).map(|holder| holder.id).unwrap_or_default();
        let value = self.portworx_lock(name, &id)?.1;
        match self.core.fetch(&key, &mut self.core.deadline(None)).await {
            Ok(now) => Ok(now
                .entry
                .filter(|entry| entry.lease.is_some() && entry.lease == waiter.lease && entry.value == value)),
            Err(error) if error == ErrorKind::PermissionDenied && self.layout != LockLayout::Portworx => Ok(None),
            Err(error) => Err(error),
        }
    }
}
