//! Tests how the backend finds the primary: among several hosts, behind a DNS name that changes, and in a cluster.

use std::net::SocketAddr;

use kvdb_servers::{Redis, RedisSetup};

use super::*;

/// Makes new connections to this host and port go to another port of this machine.
pub(super) fn redirect(host: &str, port: u16, target: u16) {
    kvdb_net::set_addresses(host, port, vec![SocketAddr::from(([127, 0, 0, 1], target))]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn of_several_hosts_the_only_primary_is_used() {
    let servers = Redis::start(RedisSetup::default().nodes(2)).unwrap();
    let mut endpoints = servers.endpoints();
    endpoints.reverse();
    try_connect(&endpoints, &plain()).await.unwrap().put("a", "1").await.unwrap();

    servers.redis(1, &["REPLICAOF", "NO", "ONE"]).unwrap();
    // A host that replies much later than the first is not waited for.
    until("two primaries are refused", async || {
        let opened = RedisBackend::open(&endpoints, &plain().backend_config().unwrap()).await;
        let read = async { read(&opened?, "a").await }.await;
        read.inspect_err(|error| assert_says(error, "claim to be the primary")).is_err()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_name_is_resolved_again_after_a_demotion_and_after_a_kill() {
    let servers = [Server::start(&[]), Server::start(&[]), Server::start(&[])];
    let port = servers[0].member.port();
    redirect("localhost", port, port);
    let kv = connect(&format!("localhost:{port}"), &plain()).await;
    kv.put("a", "0").await.unwrap();

    redirect("localhost", port, servers[1].member.port());
    servers[0].run(&format!("REPLICAOF 127.0.0.1 {}", servers[1].member.port()));
    kv.put("a", "1").await.unwrap();
    assert_eq!(value(&connect(&servers[1].endpoint, &plain()).await, "a").await.unwrap(), "1");

    connect(&servers[2].endpoint, &plain()).await.put("a", "2").await.unwrap();
    redirect("localhost", port, servers[2].member.port());
    servers[1].member.kill().unwrap();
    assert_eq!(value(&kv, "a").await.unwrap(), "2");
}

#[tokio::test]
async fn the_path_of_sentinels_names_one_database() {
    let way = Proxy::start(kvdb_servers::ports::free(1).unwrap()[0]).unwrap();
    for path in ["main/2", "main/x"] {
        let options = plain().set("master_name", path).set("db", 3);
        assert_says(&refused(&address(&way), &options).await, "only one database");
    }
}

/// Moves the store's slot from the first node to the second, in steps.
pub(super) struct Migration<'a> {
    servers: &'a Redis,
    slot: String,
    target: String,
}

impl<'a> Migration<'a> {
    pub(super) fn begin(servers: &'a Redis) -> Self {
        let slot = servers.redis(0, &["CLUSTER", "KEYSLOT", &part("header")]).unwrap();
        let [source, target] = [0, 1].map(|node| servers.redis(node, &["CLUSTER", "MYID"]).unwrap());
        servers.redis(1, &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &source]).unwrap();
        servers.redis(0, &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &target]).unwrap();
        Self { servers, slot, target }
    }

    pub(super) fn transfer(&self, parts: &[&str]) {
        let port = self.servers.member(1).unwrap().port().to_string();
        for name in parts {
            self.servers.redis(0, &["MIGRATE", "127.0.0.1", &port, &part(name), "0", "60000"]).unwrap();
        }
    }

    pub(super) fn end(self) {
        for node in [1, 0] {
            self.servers.redis(node, &["CLUSTER", "SETSLOT", &self.slot, "NODE", &self.target]).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn calls_watches_and_locks_follow_each_step_of_a_migration() {
    let servers = Redis::start(RedisSetup::default().cluster().nodes(3)).unwrap();
    let endpoint = &servers.endpoints()[2];
    let kv = connect(endpoint, &plain()).await;
    let lock = kv.lock("job").ttl(LONG).await.unwrap();
    let mut watch = kv.watch_tree("steps").on_gap(OnGap::Fail).await.unwrap();
    let step = async |kv: &Handle, name: &str| {
        let put = kv.put(&format!("steps/{name}"), "1").fenced_by(&lock).await;
        assert_eq!(put.unwrap().version, Some(1));
    };

    let migration = Migration::begin(&servers);
    step(&kv, "begun").await;
    migration.transfer(&PARTS[..3]);
    let rest = async {
        let refusals = || servers.redis(0, &["INFO", "errorstats"]).unwrap();
        until("the server has refused a call", async || refusals().contains("TRYAGAIN")).await;
        migration.transfer(&PARTS[3..]);
    };
    tokio::join!(step(&kv, "half"), rest);
    step(&connect(endpoint, &plain()).await, "moved").await;
    for name in ["begun", "half", "moved"] {
        assert_eq!(next(&mut watch).await.unwrap(), format!("+steps/{name}"));
    }
    migration.end();
    step(&kv, "ended").await;
    assert_eq!(next(&mut watch).await.unwrap(), "+steps/ended");
    assert!(lock.is_held());
    assert_says(&refused(endpoint, &plain().set("db", 2)).await, "database 2");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: soak-timing"]
async fn a_remembered_address_that_leads_to_another_cluster_is_not_used() {
    let [ours, theirs] = [(); 2].map(|()| Redis::start(RedisSetup::default().cluster().nodes(3)).unwrap());
    let store = open(&ours.endpoints()[0], &plain()).await.unwrap();
    write(&store, "a", "1").await.unwrap();
    let remembered = ours.member(1).unwrap().port();
    redirect("127.0.0.1", remembered, theirs.member(1).unwrap().port());
    ours.members().iter().for_each(|member| member.kill().unwrap());
    for _ in 0..3 {
        assert!(read(&store, "a").await.unwrap_err().is_transient());
    }
    redirect("127.0.0.1", remembered, remembered);
    assert_eq!(theirs.redis(0, &["DBSIZE"]).unwrap(), "0");
}
