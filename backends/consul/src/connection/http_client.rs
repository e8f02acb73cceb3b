//! Builds the HTTP client for one agent.

use std::sync::Arc;
use std::time::Duration;

use kvdb_core::Result;
use kvdb_net::invalid;
use reqwest::{redirect, retry};
use rustls::ClientConfig;
use tower::util::MapFutureLayer;

use crate::connection::budget::{CALLS, IDLE};
use crate::connection::dial::dial;
use crate::connection::host::Slot;

/// Returns an HTTP client that always connects to one agent, whatever host the URL of a request names.
pub(super) fn http(dial_timeout: Duration, slot: &Slot) -> Result<reqwest::Client> {
    let builder = reqwest::Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
        .referer(false)
        .retry(retry::never())
        .http1_only()
        .tcp_nodelay(true)
        .tcp_keepalive(Duration::from_secs(15))
        .pool_idle_timeout(IDLE)
        .pool_max_idle_per_host(CALLS)
        .dns_resolver(Arc::new(slot.clone()));
    let host = Arc::clone(&slot.host);
    let builder = if host.is_name() {
        builder
            .connector_layer(MapFutureLayer::new(move |connecting| dial(Arc::clone(&host), dial_timeout, connecting)))
    } else {
        builder.connect_timeout(dial_timeout)
    };
    with_tls(builder, slot.host.tls.as_ref())?
        .build()
        .map_err(|source| invalid("no HTTP client can be created with these options").with_source(source))
}

#[cfg(feature = "tls")]
pub(super) fn with_tls(builder: reqwest::ClientBuilder, tls: Option<&ClientConfig>) -> Result<reqwest::ClientBuilder> {
    Ok(match tls {
        Some(tls) => builder.tls_backend_preconfigured(tls.clone()),
        // Plain HTTP needs no certificates, and loading the system's CAs would dominate the time to open a handle.
        None => builder.tls_certs_only([]),
    })
}

#[cfg(not(feature = "tls"))]
pub(super) fn with_tls(builder: reqwest::ClientBuilder, tls: Option<&ClientConfig>) -> Result<reqwest::ClientBuilder> {
    if tls.is_some() { Err(kvdb_net::without_tls()) } else { Ok(builder) }
}
