//! Consul: one server or a cluster.

mod acl;
mod member;
mod setup;
mod topology;

pub use setup::ConsulSetup;

use crate::cluster::Cluster;
use crate::{binary, retry};
use member::{Plan, Ports};
use std::io;
use std::ops::Deref;

/// A running Consul [`Cluster`].
#[derive(Debug)]
pub struct Consul {
    /// Its servers.
    pub cluster: Cluster,
}

impl Deref for Consul {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Consul {
    /// Starts a cluster and waits until every server is ready.
    ///
    /// # Errors
    /// Fails if the binary is missing (the error explains how to get it), or a server isn't ready within two minutes.
    pub fn start(setup: ConsulSetup) -> io::Result<Self> {
        binary::find("consul", "consul")?;
        retry::on_taken_port(|| Self::try_start(&setup))
    }

    fn try_start(setup: &ConsulSetup) -> io::Result<Self> {
        let mut cluster = Cluster::new("consul", setup.common.tls, "kvdb-client", member::leads)?;
        let token = setup.acl.then(acl::uuid);
        cluster.login.extend(token.iter().map(|token| ("acl_token", token.clone())));
        let ports = (0..setup.common.nodes).map(|_| Ports::free()).collect::<io::Result<Vec<_>>>()?;
        let join: Vec<u16> = if setup.servers.is_empty() {
            ports.iter().map(|ports| ports.serf).collect()
        } else {
            setup.servers.clone()
        };
        let plan =
            Plan { setup, dir: cluster.dir.path(), certs: cluster.certs(), token: token.as_deref(), join: &join };
        let name: u64 = rand::random();
        for (index, ports) in ports.into_iter().enumerate() {
            cluster.launch(plan.member(format!("kvdb-{name:016x}-{}", index + 1), ports)?)?;
        }
        cluster.ready()?;
        Ok(Self { cluster })
    }
}

/// Only for Consul.
impl Cluster {
    /// Sends a request to each server in turn until one replies, bypassing the proxies. Uses the master token if there
    /// is one. Returns the status and the body.
    ///
    /// # Errors
    /// If none replies within two minutes.
    pub fn http(&self, method: &str, path: &str, body: &[u8]) -> io::Result<(u16, Vec<u8>)> {
        let mut last = io::Error::other("there is no server");
        for server in self.members() {
            match member::ask(&server, method, path, body, self.token()) {
                Ok(reply) => return Ok((reply.status, reply.body)),
                Err(e) => last = e,
            }
        }
        Err(last)
    }

    /// Takes a snapshot of the whole store, for [`restore`](Self::restore).
    ///
    /// # Errors
    /// If it is refused.
    pub fn snapshot(&self) -> io::Result<Vec<u8>> {
        self.must("GET", "/v1/snapshot", b"")
    }

    /// Restores a snapshot, which also rolls the store's indexes back to the snapshot's.
    ///
    /// # Errors
    /// If it is refused.
    pub fn restore(&self, snapshot: &[u8]) -> io::Result<()> {
        self.must("PUT", "/v1/snapshot", snapshot).map(drop)
    }

    fn must(&self, method: &str, path: &str, body: &[u8]) -> io::Result<Vec<u8>> {
        match self.http(method, path, body)? {
            (200, body) => Ok(body),
            (status, body) => {
                let text = String::from_utf8_lossy(&body);
                Err(io::Error::other(format!("{method} {path} returns {status}: {text}")))
            }
        }
    }
}
