//! Replaces `tls.rs` in a program without TLS.

use std::sync::Arc;

use kvdb_core::Result;
use rustls::ClientConfig;
use zookeeper::Connector;

use crate::config::ZooKeeperConfig;

#[derive(Clone, Debug)]
pub(crate) enum TlsOptions {}

/// # Errors
/// Always `InvalidConfig`.
pub(crate) fn load(_: &ZooKeeperConfig) -> Result<(Arc<ClientConfig>, TlsOptions)> {
    Err(kvdb_net::without_tls())
}

pub(crate) fn add(_: Connector, options: &TlsOptions) -> Connector {
    match *options {}
}
