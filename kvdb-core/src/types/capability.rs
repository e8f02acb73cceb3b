use std::fmt;

use bitflags::bitflags;

bitflags! {
    /// The set of features that a store supports. A call fails with `Unsupported` if it requires a missing capability.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// assert!(kv.capabilities().contains(Capabilities::LEASES | Capabilities::TTL));
    /// # Ok(()) }
    /// ```
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct Capabilities: u32 {
        /// Watches deliver every write as a separate event, in revision order. This flag's value is 1, as in
        /// portworx/kvdb.
        const ORDERED_UPDATES = 1;
        /// Leases can be granted, kept alive and revoked.
        const LEASES = 1 << 2;
        /// A lease can be used by any handle that knows its id.
        const SHARED_LEASES = 1 << 3;
        /// A put can set a time to live (TTL) on an individual key.
        const TTL = 1 << 4;
        /// A watch can start at a past revision.
        const WATCH_RESUME = 1 << 5;
        /// Keys can be read at a past revision.
        const REVISION_READS = 1 << 6;
        /// All keys in a listing reflect the same revision.
        const ATOMIC_LIST = 1 << 7;
        /// Reads return the latest state by default.
        const LINEARIZABLE_READS = 1 << 8;
        /// A whole range can be deleted in one step.
        const DELETE_RANGE = 1 << 9;
        /// The store evaluates a transaction's conditions and branches itself.
        const NATIVE_TXN = 1 << 10;
        /// History can be compacted.
        const COMPACT = 1 << 11;
        /// Users and permissions can be administered.
        const USERS = 1 << 12;
        /// Cluster members can be listed and administered.
        const MEMBERS = 1 << 13;
        /// Each key has a version, which counts its writes.
        const KEY_VERSION = 1 << 14;
        /// Several processes can use the store at the same time.
        const SHARED = 1 << 15;
        /// Data persists after this process exits.
        const DURABLE = 1 << 16;
        /// A lease's remaining time and attached keys can be queried.
        const LEASE_INFO = 1 << 17;
        /// Locks can be shared with etcd's own clients ([`crate::LockLayout::Etcd`]).
        const ETCD_LOCKS = 1 << 18;
        /// Locks can be shared with the Go library portworx/kvdb ([`crate::LockLayout::Portworx`]).
        const PORTWORX_LOCKS = 1 << 19;
        /// The store can be copied while it is in use.
        const BACKUP = 1 << 20;
    }
}

/// Formats the set as capability names separated by ` | `.
impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        bitflags::parser::to_writer(self, f)
    }
}

/// For each capability, explains what a store cannot do without it and what to do instead.
const MISSING: &[(Capabilities, &str)] = &[
    (Capabilities::ORDERED_UPDATES, "a watch may skip writes that were overwritten soon"),
    (Capabilities::LEASES, "it has no leases"),
    (Capabilities::SHARED_LEASES, "a lease works only in the handle that granted it"),
    (Capabilities::TTL, "it cannot expire a single key; attach the key to a lease instead: `kv.put(..).lease(&lease)`"),
    (Capabilities::WATCH_RESUME, "a watch cannot start at a past revision; start it with the current state"),
    (Capabilities::REVISION_READS, "it cannot read a past revision; take a snapshot before the keys change"),
    (Capabilities::ATOMIC_LIST, "it cannot list all keys at one revision"),
    (Capabilities::LINEARIZABLE_READS, "a plain read may be older; use `strict()`"),
    (Capabilities::DELETE_RANGE, "it cannot delete a range in one step"),
    (Capabilities::NATIVE_TXN, "it cannot evaluate a transaction itself"),
    (Capabilities::COMPACT, "it keeps no history that could be compacted"),
    (Capabilities::USERS, "its users cannot be managed here; use the store's own tools"),
    (Capabilities::MEMBERS, "it has no cluster members that can be managed here"),
    (Capabilities::KEY_VERSION, "it does not count the writes of a key; compare its revision instead"),
    (Capabilities::SHARED, "only one process can use it at a time"),
    (Capabilities::DURABLE, "its data ends with the process"),
    (Capabilities::LEASE_INFO, "it does not return the remaining time and the keys of a lease"),
    (Capabilities::BACKUP, "only a store in a file can be copied while it is in use; use `serialize` instead"),
];

impl Capabilities {
    /// Returns the error message for a store that lacks this capability.
    pub(crate) fn missing_message(self) -> String {
        let known = MISSING.iter().find(|(capability, _)| *capability == self);
        known.map_or_else(|| format!("it lacks {self}"), |(_, message)| format!("{message} ({self})"))
    }
}
