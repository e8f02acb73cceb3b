//! Redis, compared with kvdb's scripts sent by the `redis` crate, with plain commands, and with `rslock`.

mod calls;
mod fixture;
mod locks;
mod recording;

pub(super) use calls::{batch, calls, watchers};
pub(super) use locks::{hand_over, locks};
