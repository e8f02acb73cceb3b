//! The crate's data types: keys, pairs, revisions, batches, events and errors. All other modules depend on this one, and it
//! depends on none of them.

mod admin;
mod annotations;
mod attachment;
mod batch;
mod call;
mod cancellation;
mod capability;
mod compat;
mod error;
mod fence;
mod flags;
mod hash;
pub(crate) mod in_json;
mod json;
mod key;
pub mod key_text;
mod lease;
mod limits;
mod lock;
mod native_txn;
mod operation;
mod pair;
mod refusal;
mod remedy;
mod revision;
mod runtime;
mod secret;
mod slashes;
mod target;
mod turns;
mod txn;
mod value;
mod watch;

pub use admin::{AdminReply, AdminRequest, MemberInfo, PermissionType, UserGrant};
pub use annotations::{Annotation, Annotations, LOCK_FLAGS, OWN_FLAGS, SEMAPHORE_FLAGS};
pub use attachment::Attachment;
pub use batch::{Batch, Entry, Fetched, Guard, Op, OpResult, Outcome, Page, Read, Scan};
pub use call::{
    CallOptions, DeleteOptions, Deleted, GetOptions, Info, ListOptions, LockOptions, LockRole, PutOptions, Requeue,
    SnapshotOptions,
};
pub use cancellation::Cancellation;
pub use capability::Capabilities;
pub(crate) use compat::GoStore;
pub use compat::{Compat, DetailedError};
pub use error::{Error, ErrorKind, Result, Retry};
pub use fence::Fence;
pub use flags::{Consistency, KvFlags, Precondition};
pub use hash::stable_hash;
pub use json::to_json;
pub use key::{Key, KeyRange};
pub use lease::{Lease, LeaseId, LeaseInfo};
pub use limits::Limits;
pub use lock::{LockHolder, LockLayout, LockMode, LockPurpose, LockState};
pub use native_txn::{LeaseChange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn};
pub use operation::Operation;
pub use pair::{KvAction, KvPair, from_json};
pub use refusal::Refusal;
pub use remedy::Remedy;
pub use revision::Revision;
pub(crate) use runtime::present_runtime;
pub use secret::Secret;
pub use slashes::Slashes;
pub use target::Target;
pub(crate) use turns::{Turn, Turns};
pub use txn::{Compare, Comparison, Note, Span, Txn, TxnOp, TxnReply, TxnResult};
pub use value::IntoValue;
pub use watch::{Change, Changes, Event, Feed, OnGap, WatchSpec};
