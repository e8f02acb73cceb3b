//! Attributes writes to leases, so that a read can name a key's lease and an ended lease deletes only its own keys.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kvdb_core::Revision;

use super::{Lease, Leases};
use crate::znode::Stat;

/// How many replaced writes are remembered for reads that are still in flight.
const REPLACED_WRITES: usize = 1024;

/// A znode records only its session, so the handle tracks which lease each write used.
///
/// A write is added to `unconfirmed` before it is sent. It moves to `attached` if it succeeds, and to `replaced` when the
/// key is overwritten or deleted. A rejected write is forgotten. If the reply is lost, the write stays `unconfirmed` until
/// its lease ends or its session writes the key again.
#[derive(Default)]
pub(crate) struct LeaseTable {
    pub(crate) leases: HashMap<i64, Arc<Lease>>,
    /// The writes of each value node that may have been applied.
    unconfirmed: HashMap<String, Vec<Unconfirmed>>,
    /// The last write to each value node that is attached to one of this handle's leases.
    pub(crate) attached: HashMap<String, Attached>,
    /// The latest writes that are no longer in effect, oldest first.
    replaced: VecDeque<Attached>,
    /// A logical clock that advances when a write under a lease begins or returns.
    writes: u64,
}

/// A leased write whose reply has not arrived. A read on another connection may already see it.
struct Unconfirmed {
    lease: i64,
    session: i64,
    value: Bytes,
    /// If the write is applied, its zxid is above this one.
    after: i64,
    /// The value of [`LeaseTable::writes`] when the write began. Identifies its commit.
    began: u64,
    /// [`LeaseTable::writes`] when it failed with an unknown outcome.
    lost: Option<u64>,
}

/// A successful leased write. Replies on different connections can arrive in any order, so this records both the servers'
/// order (`revision`) and the reply order (`returned`).
pub(crate) struct Attached {
    lease: i64,
    session: i64,
    revision: Revision,
    /// [`LeaseTable::writes`] after its reply.
    returned: u64,
}

impl LeaseTable {
    fn lease_of(&self, value_node: &str) -> Option<i64> {
        self.attached.get(value_node).map(|write| write.lease)
    }

    /// Returns the lease of the write that a read shows. Returns `None` if the znode belongs to another handle, or if
    /// unconfirmed writes of several leases match it: a wrong lease could make a waiter believe that it holds a lock.
    fn name(&self, value_node: &str, value: &[u8], stat: &Stat) -> Option<i64> {
        let session = stat.ephemeral_owner;
        let attached = self.attached.get(value_node).filter(|write| write.session == session);
        let mut confirmed = attached.into_iter().chain(self.replaced.iter().rev());
        if let Some(write) =
            confirmed.find(|write| write.session == session && write.revision == stat.mzxid.cast_unsigned())
        {
            return Some(write.lease);
        }
        let unconfirmed = self.unconfirmed.get(value_node).into_iter().flatten();
        let mut matching =
            unconfirmed.filter(|write| write.session == session && write.after < stat.mzxid && write.value == value);
        match matching.next() {
            Some(first) => matching.all(|other| other.lease == first.lease).then_some(first.lease),
            // Another program may have set the value, which does not change the znode's owner.
            None => attached.map(|write| write.lease),
        }
    }

    fn remove_unconfirmed(&mut self, value_node: &str, is_obsolete: impl Fn(&Unconfirmed) -> bool) {
        let Some(writes) = self.unconfirmed.get_mut(value_node) else { return };
        writes.retain(|write| !is_obsolete(write));
        if writes.is_empty() {
            self.unconfirmed.remove(value_node);
        }
    }

    /// Notes that a later write has replaced this one.
    fn release(&mut self, value_node: &str, write: Attached) {
        if let Some(lease) = self.leases.get(&write.lease) {
            lease.release(value_node);
        }
        if self.replaced.len() == REPLACED_WRITES {
            self.replaced.pop_front();
        }
        self.replaced.push_back(write);
    }
}

impl Leases {
    /// Returns the lease of an ephemeral value node as it was read, if the lease belongs to this handle.
    pub(crate) fn name(&self, value_node: &str, value: &[u8], stat: &Stat) -> Option<i64> {
        self.table.lock().name(value_node, value, stat)
    }

    /// Returns the logical time. A write that is sent now is applied after all writes that have returned by this time.
    pub(crate) fn writes(&self) -> u64 {
        self.table.lock().writes
    }

    /// Notes the puts of a commit before it is sent. `after` is a zxid that the servers have already reached. Returns
    /// the logical time at which the commit began.
    pub(crate) fn begin(&self, lease: &Lease, puts: HashMap<String, Bytes>, after: i64) -> u64 {
        let mut table = self.table.lock();
        table.writes += 1;
        let began = table.writes;
        for (value_node, value) in puts {
            let write =
                Unconfirmed { lease: lease.number, session: lease.client().id(), value, after, began, lost: None };
            table.unconfirmed.entry(value_node).or_default().push(write);
        }
        began
    }

    /// Undoes [`Leases::begin`] after a rejected commit.
    pub(crate) fn reject(&self, value_nodes: &[String], began: u64) {
        let mut table = self.table.lock();
        for value_node in value_nodes {
            table.remove_unconfirmed(value_node, |write| write.began == began);
        }
    }

    /// Notes that the outcome of a commit is unknown.
    pub(crate) fn lose(&self, began: u64) {
        let table = &mut *self.table.lock();
        table.writes += 1;
        for write in table.unconfirmed.values_mut().flatten().filter(|write| write.began == began) {
            write.lost = Some(table.writes);
        }
    }

    /// Notes a successful write under a lease. `began` is the result of [`Leases::begin`].
    pub(crate) fn attach(&self, value_node: &str, lease: &Lease, revision: Revision, began: u64) {
        let session = lease.client().id();
        let mut table = self.table.lock();
        // A session's requests are applied in order, so this write also supersedes the session's earlier lost writes.
        table.remove_unconfirmed(value_node, |write| {
            write.began == began || (write.session == session && write.lost.is_some_and(|lost| lost < began))
        });
        table.writes += 1;
        let write = Attached { lease: lease.number, session, revision, returned: table.writes };
        let replaced = match table.attached.get(value_node) {
            Some(other) if other.returned > began && other.revision > revision => Some(write),
            _ => table.attached.insert(value_node.to_owned(), write),
        };
        if let Some(write) = replaced {
            table.release(value_node, write);
        }
    }

    /// Records a deletion, or a write without a lease. A concurrent leased write may have been applied later, so its record
    /// is kept. When that lease ends, `delete_owned` reads the znode to check who owns it.
    pub(crate) fn detach(&self, value_nodes: impl Iterator<Item = String>, before: u64) {
        let mut table = self.table.lock();
        for value_node in value_nodes {
            if table.attached.get(&value_node).is_some_and(|write| write.returned <= before)
                && let Some(write) = table.attached.remove(&value_node)
            {
                table.release(&value_node, write);
            }
        }
    }

    /// Returns the other leases on the same session that may own one of these value nodes.
    pub(crate) fn rivals(&self, lease: &Lease, value_nodes: &[String]) -> Vec<Arc<Lease>> {
        let is_rival = |other: &&Arc<Lease>| {
            let keys = other.keys.lock();
            Arc::ptr_eq(&other.session, &lease.session)
                && value_nodes.iter().any(|value_node| keys.contains_key(value_node))
        };
        self.table.lock().leases.values().filter(is_rival).cloned().collect()
    }

    /// Returns whether a value node is attached to a lease, or may be: a write reserves its keys before it is sent.
    pub(crate) fn is_in_use(&self, value_node: &str) -> bool {
        let table = self.table.lock();
        table.lease_of(value_node).is_some()
            || table.leases.values().any(|lease| lease.keys.lock().contains_key(value_node))
    }

    /// Returns whether a value node that was read for an ended lease belongs to no live lease.
    pub(crate) fn is_abandoned(&self, value_node: &str, value: &[u8], stat: &Stat) -> bool {
        let table = self.table.lock();
        let owner = table.name(value_node, value, stat).and_then(|number| table.leases.get(&number));
        owner.is_none_or(|owner| !owner.keys.lock().contains_key(value_node))
    }

    /// Forgets an ended lease's value nodes, without affecting other leases that have since taken them over.
    pub(crate) fn forget(&self, lease: &Lease, value_nodes: &[String]) {
        let mut table = self.table.lock();
        for value_node in value_nodes {
            lease.keys.lock().remove(value_node);
            table.remove_unconfirmed(value_node, |write| write.lease == lease.number);
            if table.lease_of(value_node) == Some(lease.number)
                && let Some(write) = table.attached.remove(value_node)
            {
                table.release(value_node, write);
            }
        }
    }
}
