//! Tests slow and silent name servers through the system's resolver.

mod name_server;
mod probes;
mod redial;

use std::fs::{File, read_to_string};
use std::net::Ipv4Addr;
use std::process::Child;
use std::time::Duration;

use kvdb_servers::{
    Cluster, Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Proxy, Redis, RedisSetup, ZooKeeper,
    ZooKeeperSetup,
};

use self::name_server::NameServer;
use crate::command::{Ran, finish, until};

/// A server behind a proxy, and a DNS that resolves every name to it.
struct Site {
    scheme: &'static str,
    _server: Cluster,
    proxy: Proxy,
    dns: NameServer,
}

/// A running command, which is killed when this is dropped.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Site {
    fn start(scheme: &'static str) -> Self {
        let server = match scheme {
            "etcd" => Etcd::start(EtcdSetup::default()).unwrap().cluster,
            "consul" => Consul::start(ConsulSetup::default()).unwrap().cluster,
            "postgres" => Postgres::start(PostgresSetup::default()).unwrap().cluster,
            "redis" => Redis::start(RedisSetup::default()).unwrap().cluster,
            _ => ZooKeeper::start(ZooKeeperSetup::default()).unwrap().cluster,
        };
        Self::on(scheme, server)
    }

    fn on(scheme: &'static str, server: Cluster) -> Self {
        let proxy = Proxy::start(server.member(0).unwrap().port()).unwrap();
        Self { scheme, _server: server, proxy, dns: NameServer::start() }
    }

    /// Returns the URI for these hosts, in which `PORT` stands for the proxy's port.
    fn uri(&self, hosts: &str) -> String {
        let options = match self.scheme {
            "postgres" => "&username=kvdb&database=postgres",
            "redis" => "&recovery_delay=0s",
            _ => "",
        };
        format!("{}://{}?domain=app{options}", self.scheme, hosts.replace("PORT", &self.proxy.port().to_string()))
    }

    /// Runs a command, which must end long before the resolver gives up a silent name.
    fn run(&self, uri: &str, arguments: &[&str]) -> Ran {
        let mut child = self.dns.command(uri, arguments).spawn().unwrap();
        until("the command ends", || child.try_wait().unwrap());
        finish(child)
    }

    fn ok(&self, hosts: &str, arguments: &[&str]) -> String {
        let ran = self.run(&self.uri(hosts), arguments);
        assert_eq!(ran.code, 0, "{arguments:?}: {ran:?}");
        ran.out
    }

    fn spawn(&self, hosts: &str, arguments: &[&str]) -> Background {
        let log = File::create(self.dns.kvdb.path("log")).unwrap();
        let mut command = self.dns.command(&self.uri(hosts), arguments);
        Background(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    fn log(&self) -> String {
        read_to_string(self.dns.kvdb.path("log")).unwrap()
    }

    fn until_logged(&self, text: &str) {
        until(&format!("the log has {text:?}"), || self.log().contains(text).then_some(()));
    }

    /// Returns a port that forwards to the server until the test disturbs it.
    fn other_host(&self) -> Proxy {
        Proxy::start(self.proxy.port()).unwrap()
    }
}

fn slow_lookups_only_delay_a_call(site: &Site) {
    site.dns.slow_down();
    site.ok("store.test:PORT", &["put", "k", "v"]);
    assert_eq!(site.ok("store.test:PORT", &["get", "k"]).trim(), "v");
    assert_eq!(site.ok("store.test:PORT", &["lock", "l", "--", "echo", "ran"]), "ran\n");
    site.ok("store.test:PORT", &["--timeout", "10s", "version"]);
    site.ok("store.test:PORT", &["status", "--within", "30s"]);
}

fn slow_lookups_find_the_last_live_host(site: &Site) {
    site.dns.slow_down();
    let down = site.other_host();
    down.cut().unwrap();
    site.ok(&format!("a.test:{0},b.test:{0},c.test:PORT", down.port()), &["put", "k", "v"]);
    site.ok("two.test:PORT", &["put", "k", "v"]);
    let ran = site.run(&site.uri(&format!("a.test:{}", down.port())), &["get", "k"]);
    assert!(ran.err.lines().last().unwrap().contains("refused"), "{ran:?}");
}

fn a_leader_survives_a_reset_during_slow_lookups(site: &Site) {
    // The command outlasts the default TTL, and is stopped if the lead is lost.
    let mut leader = site.spawn("store.test:PORT", &["elect", "boss", "--", "sh", "-c", "echo began; sleep 22"]);
    site.until_logged("began\n");
    site.dns.slow_down();
    site.proxy.reset();
    let status = until("the leader ends", || leader.0.try_wait().unwrap());
    assert!(status.success() && site.log().matches("began\n").count() == 1, "{status}: {}", site.log());
}

fn a_lost_query_is_repeated(site: &Site) {
    site.dns.zone().losses = 1;
    site.ok("store.test:PORT", &["put", "k", "v"]);
    assert_eq!(site.dns.zone().losses, 0);
}

fn a_silent_first_name_is_skipped(site: &Site) {
    site.ok("silent.test:PORT,store.test:PORT", &["--timeout", "4s", "put", "k", "v"]);
}

fn a_dead_first_server_is_skipped(site: &Site) {
    let dead = site.other_host();
    dead.stall();
    site.ok(&format!("dead.test:{},store.test:PORT", dead.port()), &["ls"]);
}

fn a_silent_name_does_not_block_a_restarted_host(site: &Site) {
    site.proxy.cut().unwrap();
    let mut put = site.spawn("silent.test:PORT,store.test:PORT", &["--timeout", "20s", "put", "k", "v"]);
    site.until_logged("retrying");
    site.proxy.heal().unwrap();
    assert!(until("the command ends", || put.0.try_wait().unwrap()).success(), "{}", site.log());
}

fn a_watch_follows_a_store_that_moves_during_a_dns_outage(site: &Site) {
    site.ok("store.test:PORT", &["put", "k", "first"]);
    let _watch = site.spawn("store.test:PORT", &["watch", "k", "--current"]);
    site.until_logged("first");
    site.dns.zone().address = Ipv4Addr::new(127, 0, 0, 2);
    site.proxy.cut().unwrap();
    site.until_logged("retrying");
    let connections = site.proxy.connections();
    site.dns.zone().losses = usize::MAX;
    site.proxy.heal().unwrap();
    site.until_logged("the DNS has not answered for `store.test`");
    assert_eq!(site.proxy.connections(), connections, "an old answer was used");
    site.ok("127.0.0.1:PORT", &["put", "k", "second"]);
    site.dns.zone().address = Ipv4Addr::LOCALHOST;
    site.dns.zone().losses = 0;
    site.until_logged("second");
}

fn a_silent_name_is_reported(site: &Site) {
    let check = || {
        let ran = site.run(&site.uri("silent.test:PORT"), &["--json", "put", "k", "v"]);
        let error = ran.err.lines().last().unwrap();
        assert!(["DNS", "`silent.test`", r#""retry":"safe""#].iter().all(|text| error.contains(text)), "{ran:?}");
        assert_eq!(ran.code, if site.scheme == "consul" { 1 } else { 5 }, "{ran:?}");
    };
    check();
    let ran = site.run(&(site.uri("silent.test:PORT,silent2.test:PORT") + "&timeout=2s"), &["get", "k"]);
    assert!(ran.code == 5 && ran.err.lines().last().unwrap().contains("DNS"), "{ran:?}");
    site.dns.fail_slowly();
    check();
}

fn a_slow_connection_names_its_option(site: &Site) {
    site.proxy.stall();
    let plain = site.uri("store.test:PORT") + "&dial_timeout=300ms&timeout=3s";
    // Without TLS, connecting to Consul takes no reply.
    let uris = match site.scheme {
        "consul" => vec![plain.replace("consul:", "consul+https:")],
        "redis" => vec![plain.replace("redis:", "rediss:"), plain],
        _ => vec![plain],
    };
    for uri in uris.iter().flat_map(|uri| [uri.clone(), uri.replace("store.test", "127.0.0.1")]) {
        let ran = site.run(&uri, &["get", "k"]);
        assert!(ran.err.contains("raise `dial_timeout`") && !ran.err.contains("DNS"), "{uri}: {ran:?}");
        assert_eq!(ran.err.contains("`connect_timeout`"), site.scheme == "postgres", "{ran:?}");
    }
}

macro_rules! on_store {
    ($store:ident, $mark:literal) => {
        on_store!($store, $mark, [
            slow_lookups_only_delay_a_call,
            slow_lookups_find_the_last_live_host,
            a_leader_survives_a_reset_during_slow_lookups,
            a_lost_query_is_repeated,
            a_silent_first_name_is_skipped,
            a_dead_first_server_is_skipped,
            a_silent_name_does_not_block_a_restarted_host,
            a_watch_follows_a_store_that_moves_during_a_dns_outage,
            a_silent_name_is_reported,
            a_slow_connection_names_its_option,
        ]);
    };
    ($store:ident, $mark:literal, [$($case:ident),* $(,)?]) => {
        mod $store {
            $(
                #[test]
                #[ignore = $mark]
                fn $case() {
                    super::$case(&super::Site::start(stringify!($store)));
                }
            )*
        }
    };
}

on_store!(etcd, "needs: etcd, root; run: soak-timing");
on_store!(consul, "needs: consul, root; run: soak-timing");
on_store!(postgres, "needs: postgres, root; run: soak-timing");
on_store!(redis, "needs: redis, root; run: soak-timing");
on_store!(
    zookeeper,
    "needs: zookeeper, root; run: soak-timing",
    [a_silent_name_is_reported, a_slow_connection_names_its_option]
);

#[test]
#[ignore = "needs: etcd, consul, postgres, redis, root; run: soak-timing"]
fn a_silent_name_does_not_hide_a_wrong_password() {
    for (scheme, server, login) in [
        ("etcd", Etcd::start(EtcdSetup::default().auth()).unwrap().cluster, "&username=root&password=wrong"),
        ("consul", Consul::start(ConsulSetup::default().acl()).unwrap().cluster, "&acl_token=wrong"),
        ("postgres", Postgres::start(PostgresSetup::default().auth()).unwrap().cluster, "&password=wrong"),
        ("redis", Redis::start(RedisSetup::default().auth()).unwrap().cluster, "&password=wrong"),
    ] {
        let site = Site::on(scheme, server);
        let ran = site.run(&(site.uri("silent.test:PORT,store.test:PORT") + login), &["--json", "put", "k", "v"]);
        assert!(ran.err.contains(r#""Unauthenticated""#), "{ran:?}");
    }
}

#[test]
#[ignore = "needs: redis, root; run: soak-timing"]
fn a_redis_watch_delivers_while_its_own_connection_waits_for_the_dns() {
    let site = Site::start("redis");
    site.ok("store.test:PORT", &["put", "k", "first"]);
    // The delay lets the DNS fail between the handle's first connection and the watch's.
    site.proxy.delay(Duration::from_millis(200));
    let connections = site.proxy.connections();
    let _watch = site.spawn("store.test:PORT", &["watch", "k", "--current"]);
    until("the watch connects", || (site.proxy.connections() > connections).then_some(()));
    site.dns.zone().losses = usize::MAX;
    site.proxy.heal().unwrap();
    site.until_logged("the DNS has not answered");
    site.ok("127.0.0.1:PORT", &["put", "k", "second"]);
    site.until_logged("second");
}

#[test]
#[ignore = "needs: redis, root; run: soak-timing"]
fn slow_lookups_reach_a_redis_primary_through_sentinels_or_a_redirection() {
    let dns = NameServer::start();
    dns.slow_down();
    let put = |uri: &str| finish(dns.command(uri, &["--timeout", "15s", "put", "k", "v"]).spawn().unwrap());

    let redis = Redis::start(RedisSetup::default().nodes(2).sentinels(3)).unwrap();
    let hosts =
        Vec::from_iter(redis.sentinels.members().iter().map(|sentinel| format!("sentinel.test:{}", sentinel.port())));
    let uri = format!("redis+sentinel://{}/{}", hosts.join(","), Redis::MASTER_NAME);
    let ran = put(&uri.replacen("sentinel.test", "silent.test", 1));
    assert_eq!(ran.code, 0, "{ran:?}");
    let ran = put(&uri.replace("sentinel.test", "silent.test"));
    assert!(ran.code == 1 && ran.err.ends_with("check the name servers\n"), "{ran:?}");

    let setup = RedisSetup::default().nodes(3).cluster().config("cluster-announce-hostname node.test");
    let cluster = Redis::start(setup.config("cluster-preferred-endpoint-type hostname")).unwrap();
    // At most one of two nodes has the store's keys.
    for node in cluster.members().iter().take(2) {
        let ran = put(&format!("redis://seed.test:{}", node.port()));
        assert_eq!(ran.code, 0, "{ran:?}");
    }
}

#[test]
#[ignore = "needs: etcd, root; run: soak-timing"]
fn a_lookup_does_not_add_to_the_wait_for_a_dead_etcd_member() {
    let site = Site::start("etcd");
    site.dns.slow_down_a_little();
    let dead = site.other_host();
    dead.stall();
    // The first member is random, so repeat the call to start at each of them.
    for _ in 0..8 {
        site.ok(&format!("a.test:{0},b.test:{0},c.test:PORT", dead.port()), &["--timeout", "6900ms", "put", "k", "v"]);
    }
}
