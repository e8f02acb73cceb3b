#![doc = include_str!("../README.md")]

pub mod backend;
mod blocking_callback;
#[doc = include_str!("../docs/contract.md")]
pub mod contract {
    /// This page as text. The first line of each rule begins with its number.
    pub const TEXT: &str = include_str!("../docs/contract.md");
}
mod engine;
mod ext;
#[doc(hidden)]
pub mod internal;
mod monitor;
pub mod options;
mod outage;
pub mod portworx;
pub mod prelude;
mod process;
mod random;
pub mod recipes;
mod text;
pub mod txn;
mod types;
pub mod wrapper;

pub use backend::{AtOnce, Backend, Pin, registry};
pub use engine::{Kvdb, ListPage, Listing, LockGuard, Pages, Snapshot, Watch, WatchOptions, WatchStart};
pub use ext::{KvdbExt, Tx, builders};
pub use options::{FatalCallback, Options};
pub use outage::{Outage, OutageCallback};
pub use types::{
    AdminReply, AdminRequest, Batch, CallOptions, Capabilities, Change, Changes, Compare, Comparison, Consistency,
    DeleteOptions, Deleted, Entry, Error, ErrorKind, Event, Feed, Fence, Fetched, GetOptions, Guard, Info, IntoValue,
    Key, KeyRange, KvAction, KvFlags, KvPair, Lease, LeaseChange, LeaseId, LeaseInfo, Limits, ListOptions, LockHolder,
    LockLayout, LockMode, LockOptions, MemberInfo, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject,
    NativeTxn, OnGap, Op, OpResult, Operation, Outcome, Page, PermissionType, Precondition, PutOptions, Read, Refusal,
    Result, Retry, Revision, Scan, Secret, SnapshotOptions, Target, Txn, TxnOp, TxnReply, TxnResult, UserGrant,
    WatchSpec, key_text,
};
pub use wrapper::Handle;

// Re-exported so that backends and the `inventory` macro use the same versions as this crate.
pub use bytes::Bytes;
pub use inventory;
