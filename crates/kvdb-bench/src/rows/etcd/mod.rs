//! Rows that start a real etcd.

mod calls;
mod file_peer;
mod fixture;
mod locks;
mod snapshot;
mod watch;

pub(super) use calls::{batch, get, put, put_alone};
pub(super) use file_peer::file_peer;
pub(super) use locks::{acquire, hand_over};
pub(super) use snapshot::snapshot;
pub(super) use watch::watch;
