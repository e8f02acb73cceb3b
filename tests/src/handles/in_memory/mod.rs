//! Tests opening and closing a handle.

mod close;
mod close_during_work;
mod handle;
