//! Tests that calls, watches and locks survive one partitioned, frozen or dead member. The members are reached through
//! separate endpoints, one DNS name, or a load balancer.

mod slow_replies;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use kvdb_core::{AdminRequest, CallOptions, Handle, Kvdb, KvdbExt, Options};
use kvdb_recipes::Election;
use kvdb_servers::{Etcd, EtcdSetup, Hook, Member, Proxy, Tls};
use tokio::time::{sleep, timeout};

use crate::helpers::{LIMIT, next_value, nodes, open, start, text, until};

#[derive(Clone, Copy, Debug)]
enum Naming {
    EachMember,
    OneName,
    Balancer,
}

const NAMINGS: [Naming; 3] = [Naming::EachMember, Naming::OneName, Naming::Balancer];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Cut,
    Frozen,
    Dead,
}

/// Three members, of which one follower is going to be sick.
struct Cluster {
    etcd: Etcd,
    sick: usize,
    options: Options,
    balancers: Mutex<Vec<Proxy>>,
}

impl Cluster {
    /// Starts a cluster that keeps its leader on a busy machine.
    fn steady() -> Self {
        Self::start(nodes(3))
    }

    /// Starts a cluster with etcd's own timing.
    fn stock(tls: Tls) -> Self {
        Self::start(EtcdSetup::default().nodes(3).default_timing().tls(tls))
    }

    fn start(setup: EtcdSetup) -> Self {
        let etcd = start(setup.peer_proxy());
        let sick = (etcd.leader().unwrap() + 1) % 3;
        let options = etcd.certs().iter().fold(Options::new(), |all, certs| all.set("ca_file", text(certs.ca())));
        Self { etcd, sick, options, balancers: Mutex::default() }
    }

    /// Returns the members from the sick one on.
    fn member(&self, offset: usize) -> Arc<Member> {
        self.etcd.member((self.sick + offset) % 3).unwrap()
    }

    /// Opens a handle that is connected to the sick member.
    async fn open(&self, naming: Naming, options: Options) -> Handle {
        let endpoint = match naming {
            Naming::EachMember => format!("127.0.0.1:{}", self.member(0).port()),
            Naming::OneName => {
                // Addresses of its own, so that this handle gains nothing from what another one has found.
                let addresses = Vec::from_iter((0..3).map(|offset| self.balancer(&[offset])));
                let port = addresses[0].port();
                kvdb_net::set_addresses("localhost", port, addresses);
                format!("localhost:{port}")
            }
            // The second connection is unlucky, too.
            Naming::Balancer => self.balancer(&[0, 0, 1, 2]).to_string(),
        };
        let kv = open(&[endpoint], options).await.unwrap();
        kv.put("k", "old").await.unwrap();
        if let Naming::EachMember = naming {
            kv.admin_opts(AdminRequest::SetEndpoints(self.etcd.endpoints()), CallOptions::default()).await.unwrap();
        }
        kv
    }

    /// Starts a TCP balancer that passes connections to these members in turn.
    fn balancer(&self, offsets: &[usize]) -> SocketAddr {
        let ports = Vec::from_iter(offsets.iter().map(|&offset| self.member(offset).port()));
        let mut turns = ports.clone().into_iter().cycle();
        let proxy = Proxy::with_hook(ports[0], move || Turn(turns.next().unwrap())).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], proxy.port()));
        self.balancers.lock().unwrap().push(proxy);
        address
    }

    async fn open_each(&self, options: &Options) -> Vec<Handle> {
        join_all(NAMINGS.map(|naming| self.open(naming, options.clone()))).await
    }

    fn begin(&self, fault: Fault) {
        match fault {
            Fault::Cut => self.etcd.isolate(self.sick),
            Fault::Frozen => self.member(0).pause(),
            Fault::Dead => self.member(0).kill(),
        }
        .unwrap();
    }
}

/// The port to which a balancer passes one connection.
struct Turn(u16);

impl Hook for Turn {
    fn target(&self) -> Option<u16> {
        Some(self.0)
    }
}

/// Asserts that locks, leaders and watches outlive a fault, and that reads and writes work afterwards.
async fn holders_go_on(fault: Fault, tls: Tls) {
    const TTL: Duration = Duration::from_secs(12);
    let cluster = Cluster::stock(tls);
    let handles = cluster.open_each(&cluster.options.clone().set("lock_ttl", format!("{}s", TTL.as_secs()))).await;
    let writer = open(&[cluster.member(1).endpoint().to_owned()], cluster.options.clone()).await.unwrap();
    let all_hold = tokio::sync::Barrier::new(handles.len());
    join_all(NAMINGS.iter().zip(&handles).map(async |(naming, kv)| {
        let name = format!("{naming:?}");
        let lock = kv.lock(&name).await.unwrap();
        let election = Election::new(kv, &format!("lead{name}"));
        let mut campaign = election.campaign("me").await.unwrap();
        campaign.elected().await.unwrap();
        let mut watch = kv.watch_key(&name).await.unwrap();
        if all_hold.wait().await.is_leader() {
            cluster.begin(fault);
        }
        all_hold.wait().await;
        writer.put(&name, "new").await.unwrap();
        sleep(TTL + Duration::from_secs(1)).await;
        assert!(lock.is_held() && campaign.is_leader(), "{name}");
        assert_eq!(next_value(&mut watch).await, "new");
        assert_eq!(kv.get(&name).await.unwrap().unwrap().text(), Some("new"));
        lock.release().await.unwrap();
    }))
    .await;
}

/// Asserts that calls end although no ping and no timeout ends their first attempt.
async fn reads_are_sent_elsewhere(fault: Fault) {
    let cluster = Cluster::steady();
    let patient = Options::new().set("timeout", "10m").set("keep_alive_time", "1h").set("keep_alive_timeout", "1h");
    let getting = cluster.open_each(&patient).await;
    let batching = cluster.open_each(&patient.clone().set("batch", "true")).await;
    let listing = cluster.open_each(&patient).await;
    cluster.begin(fault);
    let began = Instant::now();
    let gets = join_all(NAMINGS.iter().zip(&getting).map(async |(naming, kv)| {
        assert_eq!(kv.get("k").await.unwrap().unwrap().text(), Some("old"));
        println!("a get, {fault:?}, {naming:?}: {:.1?}", began.elapsed());
    }));
    let batches = join_all(batching.iter().flat_map(|kv| ["a", "b", "c"].map(async |key| kv.get(key).await.unwrap())));
    let lists = join_all(listing.iter().map(async |kv| assert_eq!(kv.list("").await.unwrap().len(), 1)));
    timeout(LIMIT, async { tokio::join!(gets, batches, lists) }).await.expect("another member replies");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn reads_leave_a_member_that_is_cut_from_its_peers() {
    reads_are_sent_elsewhere(Fault::Cut).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn the_first_write_at_a_member_that_has_lost_its_leader_is_done_by_another_one() {
    let cluster = Cluster::steady();
    let handles = cluster.open_each(&Options::new().timeout(LIMIT)).await;
    cluster.begin(Fault::Cut);
    until("the member knows no leader", async || {
        cluster.member(0).metric_sum("etcd_server_has_leader", &[]).unwrap() == 0.0
    })
    .await;
    for result in join_all(handles.iter().map(async |kv| kv.put("k", "new").await)).await {
        result.unwrap();
    }
}

/// Asserts that a watch moves although its handle makes no calls.
async fn watches_move(cluster: Cluster, fault: Fault) {
    let options = Options::new().timeout(LIMIT);
    let handles = cluster.open_each(&options).await;
    let mut watches = join_all(handles.iter().map(async |kv| kv.watch_key("k").await.unwrap())).await;
    cluster.begin(fault);
    let began = Instant::now();
    open(&[cluster.member(1).endpoint().to_owned()], options).await.unwrap().put("k", "new").await.unwrap();
    join_all(NAMINGS.iter().zip(&mut watches).map(async |(naming, watch)| {
        assert_eq!(next_value(watch).await, "new");
        println!("a watch, {fault:?}, {naming:?}: {:.1?}", began.elapsed());
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_watch_leaves_a_frozen_member() {
    watches_move(Cluster::steady(), Fault::Frozen).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn calls_with_a_short_timeout_leave_a_frozen_member() {
    let cluster = Cluster::steady();
    let patient = Options::new().timeout(LIMIT).set("keep_alive_time", "1h").set("keep_alive_timeout", "1h");
    let handles = cluster.open_each(&patient).await;
    cluster.begin(Fault::Frozen);
    let short = Duration::from_millis(300);
    join_all(
        handles.iter().map(|kv| until("a put succeeds", async || kv.put("k", "new").timeout(short).await.is_ok())),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: etcd; run: soak-timing"]
async fn a_user_without_rights_outside_of_its_domain_leaves_a_frozen_member() {
    let cluster = Cluster::steady();
    for line in [
        "user add root:rootpw",
        "user add app:pw",
        "role add app",
        "role grant-permission app --prefix readwrite app/",
        "user grant-role app app",
        "auth enable",
    ] {
        crate::helpers::ctl(&cluster.etcd, line);
    }
    let user = Options::new().username("app").password(&kvdb_core::Secret::new("pw")).set("timeout", "10m");
    let kv = cluster.open(Naming::OneName, user.set("keep_alive_time", "1h").set("keep_alive_timeout", "1h")).await;
    cluster.begin(Fault::Frozen);
    // Only a search can move the handle. One that a busy machine has delayed ends, and the next call starts another.
    until("a get succeeds", async || kv.get("k").timeout(Duration::from_secs(5)).await.is_ok()).await;
}

/// These take long, or need a machine that does not stall for seconds.
mod deployments {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn holders_outlive_a_member_that_is_cut_from_its_peers() {
        holders_go_on(Fault::Cut, Tls::Off).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn holders_with_tls_outlive_a_member_that_is_cut_from_its_peers() {
        holders_go_on(Fault::Cut, Tls::Server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn holders_with_tls_outlive_a_frozen_member() {
        holders_go_on(Fault::Frozen, Tls::Server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn holders_outlive_a_dead_member() {
        holders_go_on(Fault::Dead, Tls::Off).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn reads_leave_a_frozen_member() {
        reads_are_sent_elsewhere(Fault::Frozen).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: etcd; run: soak-timing"]
    async fn a_watch_leaves_a_member_that_is_cut_from_its_peers() {
        watches_move(Cluster::stock(Tls::Off), Fault::Cut).await;
    }
}
