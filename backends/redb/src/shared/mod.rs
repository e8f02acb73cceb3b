//! One file for all processes of a machine: the option `shared`.
//!
//! The handle that holds the file's lock is the *owner*. It carries out the calls of the others, its *peers*, which reach it by
//! a Unix socket beside the file. When the owner ends or hands the file over, the next peer that makes a call takes the file over. A process writes only
//! while it holds the lock, so there are never two writers.
//!
//! * `backend`: the handle. It sends each call to the file or to the owner.
//! * `role`: the task that finds the owner, or becomes it.
//! * `server` and `link`: the owner's and the peer's end of a connection. `wire` has their messages.
//! * `socket`: where the socket is, and who may use it. `system` has the few calls that differ between Linux and other systems.
//! * `knock`: how an owner without a socket is asked to make way.

mod backend;
mod hand_over_request;
mod link;
mod role;
mod server;
mod socket;
mod system;
mod wire;

pub(crate) use backend::SharedBackend;
