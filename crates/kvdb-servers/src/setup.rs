//! The settings that clusters of all stores have.

use crate::certs::{CertFiles, Certs};
use crate::proxy::Proxy;
use crate::tls::Tls;
use std::io;

#[derive(Clone, Debug)]
pub(crate) struct Common {
    pub(crate) nodes: usize,
    pub(crate) tls: Tls,
    pub(crate) expired_server: bool,
    pub(crate) client_proxy: bool,
    pub(crate) port: Option<u16>,
}

impl Default for Common {
    fn default() -> Self {
        Self { nodes: 1, tls: Tls::Off, expired_server: false, client_proxy: false, port: None }
    }
}

impl Common {
    /// The certificate that every server shows.
    pub(crate) fn server_files(&self, certs: &Certs) -> CertFiles {
        if self.expired_server { certs.expired_server() } else { certs.server_files() }
    }

    /// Starts a proxy in front of a server's client port if the setup asks for one. Returns the proxy and the port that
    /// clients should use.
    pub(crate) fn client_port(&self, port: u16) -> io::Result<(Option<Proxy>, u16)> {
        let proxy = match self.port {
            Some(listen) => Some(Proxy::start_at(([127, 0, 0, 1], listen).into(), port)?),
            None => self.client_proxy.then(|| Proxy::start(port)).transpose()?,
        };
        let shown = proxy.as_ref().map_or(port, Proxy::port);
        Ok((proxy, shown))
    }
}

/// The methods of a setup that set [`Common`].
macro_rules! common_setup {
    ($setup:ty) => {
        impl $setup {
            /// How many servers; 1 by default.
            #[must_use]
            pub fn nodes(mut self, nodes: usize) -> Self {
                self.common.nodes = nodes;
                self
            }

            /// How clients reach the servers: plain text by default. The certificates are
            /// [`Cluster::certs`](crate::Cluster::certs).
            #[must_use]
            pub fn tls(mut self, tls: $crate::Tls) -> Self {
                self.common.tls = tls;
                self
            }

            /// Every server shows a certificate that has expired.
            #[must_use]
            pub fn expired_server(mut self) -> Self {
                self.common.expired_server = true;
                self
            }

            /// Puts a [`Member::client_proxy`](crate::Member::client_proxy) in front of each server. Clients get the
            /// proxy's address instead of the server's.
            #[must_use]
            pub fn client_proxy(mut self) -> Self {
                self.common.client_proxy = true;
                self
            }

            /// Sets the client port of a single-server setup, using a proxy. By default, a free port is chosen.
            #[must_use]
            pub fn port(mut self, port: Option<u16>) -> Self {
                self.common.port = port;
                self
            }
        }
    };
}

pub(crate) use common_setup;
