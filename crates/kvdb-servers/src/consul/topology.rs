//! Client agents and a second datacenter, without ACLs and TLS.

use super::{Consul, ConsulSetup};
use crate::member::Member;
use crate::wait::{self, READY};
use serde_json::json;
use std::io;

impl Consul {
    /// Starts a client agent of these servers. It is the only member of the result.
    ///
    /// # Errors
    /// If it does not serve within two minutes.
    pub fn client_agent(&self) -> io::Result<Self> {
        let servers = self.members().iter().map(|server| port(server, "-serf-lan-port=")).collect::<io::Result<_>>()?;
        Self::start(ConsulSetup { servers, ..ConsulSetup::default() })
    }

    /// Starts the datacenters `dc1` and `dc2`, and waits until the first one forwards requests to the second.
    ///
    /// # Errors
    /// If that does not happen within two minutes.
    pub fn two_datacenters(mut setup: ConsulSetup) -> io::Result<[Self; 2]> {
        setup.wan = true;
        let first = Self::start(setup.clone())?;
        if let Some(config) = setup.config.as_object_mut() {
            config.insert("datacenter".to_owned(), json!("dc2"));
        }
        let second = Self::start(setup)?;
        let wan = port(&*second.member(0)?, "-serf-wan-port=")?;
        first.must("PUT", &format!("/v1/agent/join/127.0.0.1:{wan}?wan=1"), b"")?;
        wait::until(READY, || Ok(first.must("GET", "/v1/catalog/nodes?dc=dc2", b"").ok()))?
            .ok_or_else(|| io::Error::other("dc1 does not reach dc2"))?;
        Ok([first, second])
    }
}

fn port(server: &Member, flag: &str) -> io::Result<u16> {
    let found = server.args.iter().find_map(|arg| arg.strip_prefix(flag)?.parse().ok());
    found.ok_or_else(|| io::Error::other(format!("{} has no {flag}", server.name())))
}
