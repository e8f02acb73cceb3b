//! Redis, compared with plain commands and with `rslock`.

mod calls;
mod fixture;
mod hand_over;

pub(super) use calls::{get, lock, put, watchers};
pub(super) use hand_over::hand_over;
