//! Provides a scenario for `deployments` in which one follower of an ensemble becomes unhealthy, while handles use the
//! default options. It prints how long a read took.
#![allow(clippy::print_stdout)]

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures_util::future::join_all;
use kvdb_core::{Handle, KvdbExt, Options};
use kvdb_servers::{Hook, Proxy, Verdict};

use super::*;

#[derive(Clone, Copy, Debug)]
pub(super) enum Naming {
    OneName,
    EachServer,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Sickness {
    Frozen,
    /// It accepts connections and closes them, as a server without a quorum does.
    NotServing,
}

/// Closes a connection at its first request, unless the server is serving.
#[derive(Clone)]
struct Gate {
    is_serving: Arc<AtomicBool>,
}

impl Hook for Gate {
    fn request(&self, request: Vec<u8>) -> Verdict {
        if self.is_serving.load(Ordering::SeqCst) { Verdict::Forward(request) } else { Verdict::Close(Vec::new()) }
    }
}

/// A follower falls sick. Several handles run, because each chooses its servers at random.
pub(super) async fn calls_watches_and_locks_go_on(naming: Naming, sickness: Sickness) {
    let servers = ZooKeeper::start(ZooKeeperSetup::default().nodes(3).config("syncLimit=20")).unwrap();
    let leader = servers.leader().unwrap();
    let members = [1, 2, 3].map(|step| servers.member((leader + step) % 3).unwrap());
    let is_serving = Arc::new(AtomicBool::new(true));
    let gate = Gate { is_serving: Arc::clone(&is_serving) };
    let proxy = Proxy::with_hook(members[0].port(), move || gate.clone()).unwrap();
    let first = proxy.port();
    let addresses =
        [first, members[1].port(), members[2].port()].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    kvdb_net::set_addresses("localhost", first, addresses.into());
    let endpoints = match naming {
        Naming::OneName => vec![format!("localhost:{first}")],
        Naming::EachServer => addresses.iter().map(ToString::to_string).collect(),
    };
    let options = Options::new();
    let connect = async || Handle::connect(&kvdb_zookeeper::FACTORY, endpoints.clone(), "", &options).await.unwrap();
    let mut clients = Vec::new();
    for number in 0..8 {
        let kv = connect().await;
        let key = format!("k{number}");
        let lock = kv.lock(&key).await.unwrap();
        let mut watch = kv.watch_key(&key).await.unwrap();
        clients.push(async move {
            let began = Instant::now();
            assert!(kv.get(&key).await.unwrap().is_none());
            println!("{naming:?}, {sickness:?}: a read took {:.1?}", began.elapsed());
            kv.put(&key, "1").fenced_by(&lock).await.unwrap();
            while tokio::time::timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap().pair().is_none() {}
            // The first keep-alive may have been sent before the server fell sick.
            for _ in 0..2 {
                let before = lock.valid_until();
                until("a keep-alive succeeds", async || lock.valid_until() != before).await;
            }
            assert!(lock.is_held());
        });
    }
    match sickness {
        Sickness::Frozen => members[0].pause().unwrap(),
        Sickness::NotServing => {
            is_serving.store(false, Ordering::SeqCst);
            proxy.half_close();
        }
    }
    let newcomer = async { connect().await.lock("new").await.unwrap().release().await.unwrap() };
    tokio::join!(join_all(clients), newcomer);
}
