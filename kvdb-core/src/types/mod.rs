//! The data: keys, pairs, revisions, batches, events and errors. All other modules use it, and it uses none of them.

mod admin;
mod attachment;
mod batch;
mod call;
mod cancellation;
mod capability;
mod error;
mod flags;
pub(crate) mod in_json;
mod key;
pub mod key_text;
mod lease;
mod limits;
mod lock;
mod native_txn;
mod operation;
mod pair;
mod revision;
mod secret;
mod slashes;
mod target;
mod turns;
mod txn;
mod value;
mod watch;

pub use admin::{AdminReply, AdminRequest, MemberInfo, PermissionType, UserGrant};
pub use attachment::Attachment;
pub use batch::{Batch, Entry, Fetched, Guard, Op, OpResult, Outcome, Page, Read, Scan};
pub use call::{
    CallOptions, DeleteOptions, Deleted, GetOptions, Info, ListOptions, LockOptions, PutOptions, SnapshotOptions,
};
pub use cancellation::Cancellation;
pub use capability::Capabilities;
pub use error::{Error, ErrorKind, Result, Retry};
pub use flags::{Consistency, KvFlags, Precondition};
pub use key::{Key, KeyRange};
pub use lease::{Lease, LeaseId, LeaseInfo};
pub use limits::Limits;
pub(crate) use lock::LockPurpose;
pub use lock::{Fence, LockHolder, LockLayout, LockMode, LockState};
pub use native_txn::{LeaseChange, NativeCompare, NativeOp, NativeReply, NativeResult, NativeSubject, NativeTxn};
pub use operation::Operation;
pub use pair::{KvAction, KvPair};
pub(crate) use pair::{from_json, reads_value};
pub use revision::Revision;
pub use secret::Secret;
pub(crate) use slashes::Slashes;
pub use target::Target;
pub(crate) use turns::{Turn, Turns};
pub use txn::{Compare, Comparison, Note, Span, Txn, TxnOp, TxnReply, TxnResult};
pub use value::IntoValue;
pub(crate) use value::to_json;
pub use watch::{Change, Changes, Event, Feed, OnGap, WatchSpec};
