//! A cluster of servers, of whatever store.

use crate::certs::Certs;
use crate::member::Member;
use crate::tls::Tls;
use crate::wait::{self, READY, lock};
use crate::{janitor, ownership, uri};
use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};
use tempfile::TempDir;

/// All members of a cluster. The peer proxies use it to find the member that a connection comes from.
pub(crate) type Members = Mutex<Vec<Arc<Member>>>;

/// The index of the member whose process this connection comes from.
pub(crate) fn whose(members: &Weak<Members>, from: SocketAddr, to: SocketAddr) -> Option<usize> {
    let members = members.upgrade()?;
    let pids: Vec<_> = lock(&members).iter().map(|member| Some(member.process().ok()?.pid())).collect();
    ownership::who_connects_from(&pids, from.port(), to.port())
}

/// Running servers of one store. Dropping it kills them and removes their files.
#[derive(Debug)]
pub struct Cluster {
    scheme: &'static str,
    pub(crate) members: Arc<Members>,
    /// Whether a member that replies is the leader.
    leads: fn(&Member) -> bool,
    /// The members on the smaller side of a partition.
    cut_off: Mutex<HashSet<usize>>,
    tls: Tls,
    certs: Option<Certs>,
    /// The options that a client needs to log in.
    pub(crate) login: Vec<(&'static str, String)>,
    /// Declared last, so that the directory is removed after the servers have stopped.
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// A cluster without members. `client` is the common name of the client certificates.
    pub(crate) fn new(scheme: &'static str, tls: Tls, client: &str, leads: fn(&Member) -> bool) -> io::Result<Self> {
        Ok(Self {
            scheme,
            members: Arc::default(),
            leads,
            cut_off: Mutex::default(),
            tls,
            certs: (tls != Tls::Off).then(|| Certs::new(client)).transpose()?,
            login: Vec::new(),
            dir: janitor::directory(&format!("kvdb-{scheme}-"))?,
        })
    }

    /// Adds a member and starts it; returns its index.
    pub(crate) fn launch(&self, member: Member) -> io::Result<usize> {
        let member = Arc::new(member);
        let index = {
            let mut members = lock(&self.members);
            members.push(Arc::clone(&member));
            members.len() - 1
        };
        member.launch()?;
        Ok(index)
    }

    /// Returns the client URLs of all members. For ZooKeeper, each is `host:port`, prefixed with `https://` if clients
    /// use TLS.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.members().iter().map(|member| member.endpoint().to_owned()).collect()
    }

    /// The store URI, with the options that a client needs for TLS and to log in.
    #[must_use]
    pub fn uri(&self) -> String {
        let mut options = uri::tls_options(self.tls, self.certs());
        options.extend(self.login.iter().cloned());
        uri::uri(self.scheme, &self.endpoints(), &options)
    }

    /// The certificates, if clients speak TLS.
    #[must_use]
    pub fn certs(&self) -> Option<&Certs> {
        self.certs.as_ref()
    }

    /// All members, in the order they were started.
    #[must_use]
    pub fn members(&self) -> Vec<Arc<Member>> {
        lock(&self.members).clone()
    }

    /// The member with this index, from 0.
    ///
    /// # Errors
    /// If there is no such member.
    pub fn member(&self, index: usize) -> io::Result<Arc<Member>> {
        let found = lock(&self.members).get(index).cloned();
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("there is no member {index}")))
    }

    /// Waits until every member is ready; see [`Member::ready`].
    ///
    /// # Errors
    /// Fails if a member has exited, or isn't ready within two minutes.
    pub fn ready(&self) -> io::Result<()> {
        self.members().iter().try_for_each(|member| member.ready())
    }

    /// Kills every member, starts all of them again and waits until they serve.
    ///
    /// # Errors
    /// Fails if a member isn't ready within two minutes.
    pub fn restart(&self) -> io::Result<()> {
        let members = self.members();
        members.iter().try_for_each(|member| member.kill())?;
        members.iter().try_for_each(|member| member.launch())?;
        self.ready()
    }

    /// Waits until exactly one member reports that it leads, and returns its index. Ignores members that do not reply
    /// or are on the smaller side of a partition. A single member counts as the leader.
    ///
    /// # Errors
    /// Fails if there is no leader within two minutes.
    pub fn leader(&self) -> io::Result<usize> {
        let leader = wait::until(READY, || {
            let cut_off = lock(&self.cut_off).clone();
            let members = self.members();
            let leads = |index: &usize| {
                !cut_off.contains(index) && members.get(*index).is_some_and(|member| (self.leads)(member))
            };
            let leaders: Vec<usize> = (0..members.len()).filter(leads).collect();
            Ok(<[usize; 1]>::try_from(leaders).ok().map(|[leader]| leader))
        })?;
        leader.ok_or_else(|| wait::timed_out(format!("no leader of {} after {} s", self.scheme, READY.as_secs())))
    }

    /// Cuts one member off from its peers, both ways; its clients still reach it.
    ///
    /// # Errors
    /// See [`partition`](Self::partition).
    pub fn isolate(&self, index: usize) -> io::Result<()> {
        self.partition(&[index])
    }

    /// Partitions these members from all others, in both directions, until [`heal`](Self::heal). Members on the same
    /// side can still reach each other. Requires [`EtcdSetup::peer_proxy`](crate::EtcdSetup::peer_proxy) or
    /// [`RedisSetup::cluster`](crate::RedisSetup::cluster); traffic between Consul or ZooKeeper servers cannot be
    /// proxied.
    ///
    /// # Errors
    /// If there are no such proxies, or there is no such member.
    pub fn partition(&self, side: &[usize]) -> io::Result<()> {
        let members = self.members();
        for index in side {
            self.member(*index)?;
        }
        let here = |index: &usize| side.contains(index);
        for (index, member) in members.iter().enumerate() {
            let proxy = member.peer_proxy()?;
            for other in (0..members.len()).filter(|other| here(other) != here(&index)) {
                proxy.deny(other);
            }
        }
        let minority = side.len() * 2 < members.len();
        lock(&self.cut_off).extend((0..members.len()).filter(|index| here(index) == minority));
        Ok(())
    }

    /// Lets all members reach each other again, and ends every other fault of the peer proxies.
    ///
    /// # Errors
    /// If the setup did not ask for the proxies.
    pub fn heal(&self) -> io::Result<()> {
        lock(&self.cut_off).clear();
        self.members().iter().try_for_each(|member| member.peer_proxy()?.heal())
    }
}

impl Drop for Cluster {
    /// Kills the members before their files are removed.
    fn drop(&mut self) {
        for member in std::mem::take(&mut *lock(&self.members)) {
            member.kill().ok();
        }
    }
}
