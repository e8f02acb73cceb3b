//! The connections to an ensemble: the wire protocol, logging in, and the session that calls and watches share.

pub(crate) mod budget;
pub(crate) mod client;
mod identity;
pub(crate) mod login;
pub(crate) mod status;
pub(crate) mod wire;
