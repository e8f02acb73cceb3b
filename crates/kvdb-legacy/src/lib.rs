//! `kvdb-client`, with the names that programs of the release c81492b use. New programs depend on `kvdb-client`.
//!
//! ```toml
//! [dependencies]
//! kvdb = { path = "../kvdb/crates/kvdb-legacy" }
//! ```
//!
//! The compiler's warnings name the replacements. Old methods, such as `put_val`, come with `use kvdb::prelude::*`.
#![allow(deprecated, reason = "this crate hands out the deprecated names")]

mod functions;
mod methods;
mod types;

pub use client::*;
pub use functions::{
    absent, attached, created, delete, get, modified, present, put, register_wrapper, value, wrapper_factories,
};
pub use methods::{LegacyKvdbExt, LegacyLockLoss, LegacyTx};
pub use types::*;

/// The prelude of `kvdb-client`, with the deprecated functions and methods.
pub mod prelude {
    pub use crate::functions::{absent, attached, created, delete, get, modified, present, put, value, version};
    pub use crate::methods::{LegacyKvdbExt as _, LegacyLockLoss as _, LegacyTx as _};
    pub use client::prelude::*;
}

/// Deprecated: use `kvdb::backend` and the crate `kvdb-mvcc`. It has those helpers for backends that are still public.
pub mod toolkit {
    pub use client::backend::{Gate, Known, check_batch, check_txn};
    pub use kvdb_mvcc::{
        Clock, Found, Index, LeaseNumber, LeaseUpdate as LeaseChange, Leases, ManualClock, Meta, Mvcc, Payload, Pin,
        Pins, Retention as History, Row, Stage, Staged, Store, SystemClock, Version, Watchers as Hub, get, lease_info,
        list, pin, watch as open_feed,
    };
}
