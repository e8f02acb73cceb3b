//! Tests that a handle avoids an unhealthy agent, whether each agent has its own endpoint or all share one DNS name.

use std::net::SocketAddr;

use futures_util::future::{join, join_all};
use kvdb_core::{Event, Handle, KvdbExt};
use tokio::time::{Instant, sleep, timeout};

use super::*;

/// The name `localhost` with one port, and an address for each of some agents.
struct OneName {
    port: u16,
    addresses: Vec<SocketAddr>,
    proxies: Vec<Proxy>,
}

impl OneName {
    /// Forwards each address to one of these ports.
    fn start(targets: &[u16]) -> Self {
        let port = kvdb_servers::ports::free(1).unwrap()[0];
        let mut name = Self { port, addresses: Vec::new(), proxies: Vec::new() };
        for (host, &target) in (1..).zip(targets) {
            let address = SocketAddr::from(([127, 0, 0, host], port));
            name.addresses.push(address);
            name.proxies.push(Proxy::start_at(address, target).unwrap());
        }
        name.resolve_to(..);
        name
    }

    fn resolve_to(&self, range: impl std::slice::SliceIndex<[SocketAddr], Output = [SocketAddr]>) {
        kvdb_net::set_addresses("localhost", self.port, self.addresses[range].to_vec());
    }

    fn endpoint(&self) -> String {
        format!("localhost:{}", self.port)
    }

    async fn open(&self) -> ConsulBackend {
        open_at(&[self.endpoint()], &ConsulConfig::default()).await
    }

    /// Makes an address refuse connections.
    fn close(&self, at: usize) {
        self.proxies[at].cut().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn one_name_uses_one_address_and_leaves_it_if_it_is_dead_or_silent() {
    let proxies = [proxy().0, proxy().0, proxy().0];
    let name = OneName::start(&proxies.each_ref().map(Proxy::port));
    name.close(0);
    let began = Instant::now();
    let (store, key) = (name.open().await, Key::from(prefix() + "k"));
    assert!(store.limits().ttl_known);
    assert!(store.details().contains(&("endpoints", format!("http://{}", name.endpoint()))));
    written(&store, vec![], put(&key, "1")).await;
    assert!(
        proxies[2].requests("PUT", "/v1/") == 0 || began.elapsed() >= LATE,
        "one address is kept as long as it replies"
    );
    proxies[1].stall();
    assert_eq!(timeout(SOON, get(&store, &key)).await.unwrap().unwrap().value, "1");
    timeout(SOON, written(&store, vec![], put(&key, "2"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn an_address_that_a_name_gets_later_is_used() {
    let proxies = [proxy().0, proxy().0];
    let name = OneName::start(&proxies.each_ref().map(Proxy::port));
    name.resolve_to(..1);
    let (store, key) = (name.open().await, Key::from(prefix() + "k"));
    let mut feed = watch(&store, KeyRange::single(key.clone()), None).await;
    name.resolve_to(..);
    proxies[0].stall();
    written(&open().await, vec![], put(&key, "1")).await;
    assert_eq!(next_batch(&mut feed).await.1, [format!("+{key}=1")]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn a_slow_read_succeeds_with_one_name_and_with_several() {
    let gateways = [gateway::Gateway::start(), gateway::Gateway::start()];
    for gateway in &gateways {
        gateway.reply(|path| {
            if path.starts_with("/v1/kv/") {
                std::thread::sleep(Duration::from_secs(5));
            }
            None
        });
    }
    let endpoints = gateways.each_ref().map(|gateway| gateway.endpoints().remove(0));
    let name = OneName::start(&endpoints.each_ref().map(|it| it.parse::<SocketAddr>().unwrap().port()));
    let stores = [name.open().await, open_at(&endpoints, &ConsulConfig::default()).await];
    let key = Key::from(prefix() + "k");
    let found = timeout(SOON, join_all(stores.iter().map(|store| get(store, &key)))).await;
    assert_eq!(found.unwrap(), [None, None]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn a_write_is_not_sent_to_an_agent_that_is_known_to_lack_a_leader() {
    let sick = gateway::Gateway::start();
    let (healthy, address) = proxy();
    let endpoints = [sick.endpoints(), vec![address]].concat();
    // Otherwise a late reply would move the handle before the agent is sick.
    healthy.cut().unwrap();
    let watching = open_at(&endpoints, &ConsulConfig::default()).await;
    let key = Key::from(prefix() + "k");
    written(&watching, vec![], put(&key, "0")).await;
    let mut quiet = watch(&watching, KeyRange::single(key), None).await;
    sick.reply(|path| {
        if path != "/v1/status/leader" {
            std::thread::sleep(2 * SOON);
        }
        Some((200, "\"\""))
    });
    healthy.heal().unwrap();
    let write = async |store: &ConsulBackend| {
        timeout(SOON, written(store, vec![], put(&Key::from(prefix() + "k"), "1"))).await.unwrap();
    };
    let after_a_probe = async {
        until("the watch has moved", async || healthy.requests("GET", "/v1/kv/") > 0).await;
        sleep(Duration::from_secs(2)).await;
        write(&watching).await;
    };
    tokio::select! {
        () = after_a_probe => {}
        changes = quiet.changes.next() => panic!("{changes:?}"),
    }
    write(&open_at(&endpoints, &ConsulConfig::default()).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: soak-timing"]
async fn a_write_goes_to_one_agent_also_if_the_check_of_its_namespace_is_late() {
    let (sender, writes) = std::sync::mpsc::channel();
    let gateways = [4, 0].map(|seconds| {
        let gateway = gateway::Gateway::start();
        let sender = sender.clone();
        gateway.reply(move |path| {
            if path.starts_with("/v1/namespace/") {
                std::thread::sleep(Duration::from_secs(seconds));
                return Some((200, r#"{"Name": "team"}"#));
            }
            path.starts_with("/v1/txn").then(|| {
                sender.send(()).unwrap();
                std::thread::sleep(Duration::from_secs(2));
                (403, "Permission denied")
            })
        });
        gateway
    });
    let endpoints = gateways.each_ref().map(|gateway| gateway.endpoints().remove(0));
    let options = kvdb_core::Options::new().set("namespace", "team");
    let store = kvdb_consul::FACTORY.open(&endpoints, &options).await.unwrap();
    let batch = Batch { guards: vec![], ops: vec![put(&"k".into(), "1")] };
    assert_eq!(kind(store.commit(&batch)).await, ErrorKind::PermissionDenied);
    assert_eq!(writes.try_iter().count(), 1);
}

mod deployments {
    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Fault {
        /// The server no longer hears from the leader, but serves its clients.
        Cut,
        Frozen,
        Dead,
    }

    /// Leaves a follower without a leader, as a cut from its peers does. The leader adds it again within a minute.
    fn remove_from_raft(own: &Consul, node: &str) {
        let (_, raft) = own.http("GET", "/v1/operator/raft/configuration", b"").unwrap();
        let raft: serde_json::Value = serde_json::from_slice(&raft).unwrap();
        let server = raft["Servers"].as_array().unwrap().iter().find(|server| server["Node"] == node).unwrap();
        let path = format!("/v1/operator/raft/peer?id={}", server["ID"].as_str().unwrap());
        assert_eq!(own.http("DELETE", &path, b"").unwrap().0, 200);
    }

    /// The follower in use falls sick under a lock, a watch and calls, of a handle with one name and one with three.
    async fn a_sick_follower_is_left(fault: Fault) {
        let own = Consul::start(ConsulSetup::default().nodes(3).default_sessions()).unwrap();
        let leader = own.leader().unwrap();
        let members = [1, 2, 0].map(|at| own.member((leader + at) % 3).unwrap());
        let ports = members.each_ref().map(|member| member.port());
        let name = OneName::start(&ports);
        let connect = async |hosts: &str, domain: &str| -> Handle {
            kvdb::connect(&format!("consul://{hosts}/{domain}")).await.unwrap()
        };
        let names = [name.endpoint(), ports.map(|port| format!("127.0.0.1:{port}")).join(",")];
        let mut clients = Vec::new();
        for (hosts, domain) in names.iter().zip(["one", "three"]) {
            let kv = connect(hosts, domain).await;
            kv.put("k", "old").await.unwrap();
            let lock = kv.lock("job").await.unwrap();
            let watch = kv.watch_key("k").await.unwrap();
            let idle = connect(hosts, domain).await;
            clients.push((hosts, domain, kv, lock, watch, idle));
        }
        match fault {
            Fault::Cut => {
                remove_from_raft(&own, members[0].name());
                // Until the follower misses its leader.
                sleep(Duration::from_secs(3)).await;
            }
            Fault::Frozen => members[0].pause().unwrap(),
            Fault::Dead => {
                name.close(0);
                members[0].kill().unwrap();
            }
        }
        let began = Instant::now();
        join_all(clients.into_iter().map(async |(hosts, domain, kv, lock, mut watch, idle)| {
            connect(&format!("127.0.0.1:{}", ports[2]), domain).await.put("k", "new").await.unwrap();
            let delivered = async {
                while !matches!(watch.next().await.unwrap().unwrap(), Event::Put(_)) {}
                eprintln!("{fault:?}, {domain}: the watch delivers after {:.1?}", began.elapsed());
            };
            let read = async {
                assert_eq!(kv.get("k").await.unwrap().unwrap().value, "new");
                eprintln!("{fault:?}, {domain}: a get returns after {:.1?}", began.elapsed());
            };
            timeout(SOON, join(delivered, read)).await.unwrap();
            let opened = Instant::now();
            connect(hosts, domain).await.put("fresh", "v").await.unwrap();
            eprintln!("{fault:?}, {domain}: a new handle has written after {:.1?}", opened.elapsed());
            // Longer than the TTL.
            while began.elapsed() < Duration::from_secs(20) {
                kv.put("busy", "v").await.unwrap();
                sleep(Duration::from_millis(500)).await;
            }
            assert!(lock.is_held());
            // Nobody knows whether a frozen server will apply a write.
            if !matches!(fault, Fault::Frozen) {
                let sent = Instant::now();
                idle.put("idle", "v").await.unwrap();
                eprintln!("{fault:?}, {domain}: an idle handle has written after {:.1?}", sent.elapsed());
            }
            lock.release().await.unwrap();
        }))
        .await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn a_sick_follower_is_left_without_a_leader() {
        a_sick_follower_is_left(Fault::Cut).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn a_sick_follower_is_left_when_frozen() {
        a_sick_follower_is_left(Fault::Frozen).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn a_sick_follower_is_left_when_dead() {
        a_sick_follower_is_left(Fault::Dead).await;
    }
}
