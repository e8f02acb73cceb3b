//! The connections to an ensemble: the wire protocol, logging in, and the session that calls and watches share.

mod budget;
mod client;
mod identity;
pub(crate) mod login;
pub(crate) mod status;
pub(crate) mod wire;

pub(crate) use budget::Client;
pub(crate) use client::{Sessions, Settings, read_reply};
