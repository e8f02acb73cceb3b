//! etcd: one node or a cluster.

mod ctl;
mod grpc_proxy;
mod member;
mod restore;
mod setup;
mod spare;

pub use setup::EtcdSetup;
pub use spare::EtcdSpare;

use crate::cluster::Cluster;
use crate::wait::{self, READY};
use crate::{binary, retry};
use std::io;
use std::ops::Deref;
use std::path::PathBuf;

/// The user that [`EtcdSetup::auth`] makes, and its password.
pub const ROOT: (&str, &str) = ("root", "rootpw");

/// A running etcd [`Cluster`].
#[derive(Debug)]
pub struct Etcd {
    /// Its members.
    pub cluster: Cluster,
    setup: EtcdSetup,
    ctl: PathBuf,
}

impl Deref for Etcd {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Etcd {
    /// Starts a cluster and waits until every member is ready and knows the cluster's version.
    ///
    /// # Errors
    /// Fails if the binaries are missing (the error explains how to get them), or a member isn't ready within two
    /// minutes.
    pub fn start(setup: EtcdSetup) -> io::Result<Self> {
        retry::on_taken_port(|| Self::try_start(setup.clone()))
    }

    fn try_start(setup: EtcdSetup) -> io::Result<Self> {
        let ctl = binary::find("etcd", "etcdctl")?;
        let mut cluster = Cluster::new("etcd", setup.common.tls, &setup.client_name, member::leads)?;
        if setup.auth {
            let file = cluster.dir.path().join("password");
            std::fs::write(&file, ROOT.1)?;
            cluster.login = vec![("username", ROOT.0.to_owned()), ("password_file", file.display().to_string())];
        }
        let etcd = Self { cluster, setup, ctl };
        let token = unique();
        let spares = (1..=etcd.setup.common.nodes)
            .map(|n| EtcdSpare::new(&etcd.setup, format!("{token}-{n}"), &etcd.members))
            .collect::<io::Result<Vec<_>>>()?;
        let all: Vec<String> = spares.iter().map(|spare| format!("{}={}", spare.name, spare.peer_url)).collect();
        for spare in spares {
            etcd.launch(spare, &all.join(","), &format!("--initial-cluster-token={token}"))?;
        }
        etcd.ready()?;
        wait::until(READY, || Ok(etcd.members().iter().all(|one| member::knows_cluster_version(one)).then_some(())))?
            .ok_or_else(|| wait::timed_out("etcd has not decided its cluster version"))?;
        if etcd.setup.auth {
            etcd.enable_auth()?;
        }
        Ok(etcd)
    }

    /// Prepares a new member. Add its name and peer URL to the cluster, then start it with [`join`](Self::join).
    ///
    /// # Errors
    /// If there are no free ports.
    pub fn spare(&self) -> io::Result<EtcdSpare> {
        EtcdSpare::new(&self.setup, unique(), &self.members)
    }

    /// Starts a member that was added to the cluster, waits until it is ready or is following as a learner, and returns
    /// its index. `initial_cluster` is a comma-separated list of `name=peer URL` for all members, including the new
    /// one.
    ///
    /// # Errors
    /// If it does not serve within two minutes.
    pub fn join(&self, spare: EtcdSpare, initial_cluster: &str) -> io::Result<usize> {
        let index = self.launch(spare, initial_cluster, "--initial-cluster-state=existing")?;
        self.member(index)?.ready()?;
        Ok(index)
    }

    fn launch(&self, spare: EtcdSpare, initial_cluster: &str, more: &str) -> io::Result<usize> {
        let more = [format!("--initial-cluster={initial_cluster}"), more.to_owned()];
        self.cluster.launch(spare.into_member(&self.setup, self.dir.path(), self.certs(), more)?)
    }
}

fn unique() -> String {
    format!("kvdb-{:016x}", rand::random::<u64>())
}
