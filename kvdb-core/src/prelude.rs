//! Everything that most apps need: `use kvdb::prelude::*;`.
//!
//! Conditions and operations of a transaction are in the module [`txn`], so `txn::put` and `txn::get` cannot be confused
//! with functions of the same name, such as those of axum.

pub use crate::{
    Bytes, CallOptions, Capabilities, Compare, Consistency, Error, ErrorKind, Event, Fence, Handle, IntoValue,
    KvAction, KvFlags, KvPair, Kvdb, KvdbExt, Lease, LeaseId, LeaseInfo, LockGuard, LockHolder, OnGap, Options, Result,
    Retry, Revision, Snapshot, Target, Tx, TxnOp, TxnReply, TxnResult, Watch, txn,
};
