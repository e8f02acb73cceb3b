//! Tests the API that mirrors the Go library portworx/kvdb.

mod admin;
mod compare;
mod data;
mod lock_outages;
mod locks;
mod snapshots;
mod tx;
mod watches;
