//! `etcd grpc-proxy` in front of a cluster.

use super::{Etcd, unique};
use crate::member::Member;
use crate::{binary, ports, retry};
use std::io;
use std::sync::Mutex;

impl Etcd {
    /// Starts `etcd grpc-proxy` in front of a cluster without TLS. It ends when the result is dropped.
    ///
    /// # Errors
    /// If it does not listen within two minutes.
    pub fn grpc_proxy(&self) -> io::Result<Member> {
        retry::on_taken_port(|| {
            let port = ports::free(1)?.pop().ok_or_else(|| io::Error::other("no free port"))?;
            let name = unique();
            let proxy = Member {
                endpoint: format!("http://127.0.0.1:{port}"),
                binary: binary::find("etcd", "etcd")?,
                args: vec![
                    "grpc-proxy".to_owned(),
                    "start".to_owned(),
                    format!("--endpoints={}", self.endpoints().join(",")),
                    format!("--listen-addr=127.0.0.1:{port}"),
                    format!("--advertise-client-url=127.0.0.1:{port}"),
                    format!("--data-dir={}", self.dir.path().join(&name).display()),
                ],
                client: port,
                admin: port,
                listens: vec![port],
                log: self.dir.path().join(format!("{name}.log")),
                name,
                probe: Box::new(Member::owns_its_ports),
                client_proxy: None,
                peer_proxy: None,
                process: Mutex::default(),
            };
            proxy.restart()?;
            Ok(proxy)
        })
    }
}
