//! A member before it is started.

use super::member;
use super::setup::EtcdSetup;
use crate::certs::Certs;
use crate::cluster::{Members, whose};
use crate::member::Member;
use crate::proxy::Proxy;
use crate::tls::Tls;
use crate::{binary, ports};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// A member that is not started yet, with its ports and its proxies.
#[derive(Debug)]
pub struct EtcdSpare {
    pub(super) name: String,
    pub(super) endpoint: String,
    pub(super) peer_url: String,
    client: u16,
    peer: u16,
    metrics: u16,
    client_proxy: Option<Proxy>,
    peer_proxy: Option<Proxy>,
}

impl EtcdSpare {
    pub(super) fn new(setup: &EtcdSetup, name: String, members: &Arc<Members>) -> io::Result<Self> {
        let [client, peer, metrics] =
            <[u16; 3]>::try_from(ports::free(3)?).map_err(|_| io::Error::other("no free ports"))?;
        let (client_proxy, shown) = setup.common.client_port(client)?;
        let peer_proxy = setup.peer_proxy.then(|| {
            let members = Arc::downgrade(members);
            Proxy::start_reporting(peer, Box::new(move |from, to| whose(&members, from, to)))
        });
        let peer_proxy = peer_proxy.transpose()?;
        let scheme = if setup.common.tls == Tls::Off { "http" } else { "https" };
        Ok(Self {
            name,
            endpoint: format!("{scheme}://127.0.0.1:{shown}"),
            peer_url: format!("http://127.0.0.1:{}", peer_proxy.as_ref().map_or(peer, Proxy::port)),
            client,
            peer,
            metrics,
            client_proxy,
            peer_proxy,
        })
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The client URL that it will have.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the URL at which its peers will reach it.
    #[must_use]
    pub fn peer_url(&self) -> &str {
        &self.peer_url
    }

    /// The port of [`peer_url`](Self::peer_url), whose host is 127.0.0.1.
    #[must_use]
    pub fn peer_port(&self) -> u16 {
        self.peer_proxy.as_ref().map_or(self.peer, Proxy::port)
    }

    pub(super) fn into_member(
        self,
        setup: &EtcdSetup,
        dir: &Path,
        certs: Option<&Certs>,
        more: [String; 2],
    ) -> io::Result<Member> {
        let Self { client, peer, metrics, .. } = self;
        let scheme = if setup.common.tls == Tls::Off { "http" } else { "https" };
        let mut args = vec![
            format!("--name={}", self.name),
            format!("--data-dir={}", dir.join(&self.name).display()),
            format!("--listen-client-urls={scheme}://127.0.0.1:{client}"),
            format!("--advertise-client-urls={}", self.endpoint),
            format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            format!("--initial-advertise-peer-urls={}", self.peer_url),
            format!("--listen-metrics-urls=http://127.0.0.1:{metrics}"),
        ];
        args.extend(more);
        args.extend(setup.flags());
        if let Some(certs) = certs {
            let files = setup.common.server_files(certs);
            args.push(format!("--cert-file={}", files.cert.display()));
            args.push(format!("--key-file={}", files.key.display()));
            if setup.common.tls == Tls::Mutual {
                args.push("--client-cert-auth".to_owned());
                args.push(format!("--trusted-ca-file={}", certs.ca().display()));
            }
        }
        Ok(Member {
            log: dir.join(format!("{}.log", self.name)),
            name: self.name,
            endpoint: self.endpoint,
            binary: binary::find("etcd", "etcd")?,
            client,
            admin: metrics,
            listens: args.iter().filter_map(|arg| listens_on(arg)).collect(),
            args,
            probe: Box::new(member::serves),
            client_proxy: self.client_proxy,
            peer_proxy: self.peer_proxy,
            process: Mutex::default(),
        })
    }
}

/// The port that a flag such as `--listen-client-urls=http://127.0.0.1:2379` lets a member listen on.
fn listens_on(arg: &str) -> Option<u16> {
    arg.strip_prefix("--listen-")?.rsplit_once(':')?.1.parse().ok()
}
