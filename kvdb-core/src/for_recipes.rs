//! What `kvdb-recipes` and `kvdb-copy` need beyond the public API. Any release can change or remove these items.
//!
//! | for | items |
//! |---|---|
//! | surviving outages | [`Remedy`], [`Deadline`], [`Follow`], [`Requeue`] |
//! | holding a key on a lease | [`BeforeWrite`], [`HeldKey`], [`ToTheEnd`] |
//! | finding work | [`DirectoryScan`], [`ChangedLocks`], [`DomainInbox`], and the functions for job ids |
//! | writing many keys | [`Writer`], and the functions for expiries |
//! | metrics | [`Report`] |
//!
//! These crates also use the hidden methods of [`Engine`](crate::Engine), most of which are in `engine/for_recipes.rs`, and the hidden
//! fields of a call's options.

use crate::{AdminRequest, Revision, Txn, TxnOp};

pub use crate::__with as with;
pub use crate::backend::backoff::sleep;
pub use crate::engine::for_recipes::{
    BeforeWrite, ChangedLocks, Deadline, DirectoryPage, DirectoryScan, DomainInbox, EmptyInbox, HeldKey, KeySpan,
    ScannedDirectory, ToTheEnd, check_put, directory, is_group_slot, is_hex, is_job_claim, is_job_id, is_lock_key,
    microseconds, unix_microseconds,
};
pub use crate::ext::expiry::{CONCURRENT_READS, cannot_expire, lifetime_until, shortest_ttl};
pub use crate::ext::follow::{Follow, Keys, Step};
pub use crate::ext::writer::{Change, End, Expected, KEY_OVERHEAD, KEYS_PER_PART, Part, Value, Writer, is_too_large};
pub use crate::monitor::{MonitorSlot, Report};
pub use crate::process::process_id;
pub use crate::random::{Generator, jitter};
pub use crate::types::{
    Compat, LockPurpose, LockRole, Remedy, Requeue, SEMAPHORE_FLAGS, Slashes, from_json, stable_hash, to_json,
};

/// Returns a request for the lock `name`, for the locks of the set of shards `name`, or for all locks.
#[must_use]
pub const fn list_locks(name: Option<String>, is_set: bool) -> AdminRequest {
    AdminRequest::ListLocks { name, is_set }
}

/// Returns a request that removes the holder with this fencing token.
#[must_use]
pub const fn break_lock(name: String, token: Revision) -> AdminRequest {
    AdminRequest::BreakLock { name, token }
}

/// Returns an operation that runs `txn` within another transaction.
#[must_use]
pub fn nested(txn: Txn) -> TxnOp {
    TxnOp::Nested { txn: Box::new(txn) }
}

/// Returns `base` with some fields replaced. Rust allows no `..base` for another crate's non-exhaustive struct.
#[doc(hidden)]
#[macro_export]
macro_rules! __with {
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    ($base:expr, $($field:ident $(= $value:expr)?),+ $(,)?) => {{
        let mut changed = $base;
        $(changed.$field = $crate::__with!(@value $field $($value)?);)+
        changed
    }};
}
