//! Implements the `shared` option, which lets processes on one machine use the same file.
//!
//! The handle that holds the file's lock is the *owner*. It executes calls for the other handles, its *peers*, which
//! connect through a Unix socket beside the file. In a *hand-over*, the owner gives up the file voluntarily. Once the owner
//! has exited or handed over, the next peer to make a call becomes the owner (a *take-over*). A process writes only while
//! it holds the lock, so there are never two writers.
//!
//! * `backend`: the handle. It sends each call to the file or to the owner.
//! * `role`: the task that finds the owner, or becomes it.
//! * `server` and `link`: the owner's and the peer's end of a connection. `wire` has their messages.
//! * `socket`: where the socket is, and who may use it. `system` has the few calls that differ between Linux and other systems.
//! * `hand_over_request`: asks an owner without a socket to hand the file over.

mod backend;
mod hand_over_request;
mod link;
mod role;
mod server;
mod socket;
mod system;
mod wire;

pub(crate) use backend::SharedBackend;
