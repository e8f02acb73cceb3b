//! Tests what clients do when another server takes over their store's address, with or without its data.

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Mirror, MirrorProgress, watch_prefix};
use kvdb::{Capabilities, OnGap};
use kvdb_servers::{
    Cluster, Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Proxy, Redis, RedisSetup, ZooKeeper,
    ZooKeeperSetup,
};
use kvdb_test_helpers::{until, until_blocking};
use kvdb_testsuite::Proof;
use libtest_mimic::Trial;
use tokio::task::JoinHandle;

use crate::harness::run::{connect, test};
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::network;

const KEYS: u64 = 200;

/// Returns the tests of those stores that run on servers.
#[must_use]
pub fn tests(stores: &[&str]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for store in network::names().filter(|store| stores.contains(store)) {
        let name = |what: &str| format!("replaced: {what} [{store}]");
        tests.push(test(name("watches and mirrors notice an empty server"), move || empty_server(store)));
        tests.push(test(name("mirrors continue after a restart"), move || restart(store)));
        tests.push(test(name("mirrors continue after a failover"), move || failover(store)).tagged(&[Tag::Heavy]));
        match store {
            "postgres" => {
                tests.push(test(name("watches and mirrors notice a dropped schema"), dropped_schema));
                tests.push(test(name("watches and mirrors wait for a missing schema"), missing_schema));
            }
            "redis" => tests.push(test(name("watches and mirrors notice FLUSHALL"), flushed)),
            "consul" | "zookeeper" => tests.push(test(name("a read-only user can mirror"), move || read_only(store))),
            _ => {}
        }
    }
    tests
}

async fn open(store: &str, port: u16) -> kvdb::Result<Handle> {
    connect(&(network::servers(store).uri)(port)).await
}

fn port(server: &Cluster) -> u16 {
    server.member(0).unwrap().port()
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(90), future).await.expect("nothing happens")
}

async fn fill(kv: &Handle, directory: &str) -> Proof {
    for number in 0..KEYS {
        kv.put(&format!("{directory}/{number}"), "1").await?;
    }
    Ok(())
}

/// A source, and its copy in memory.
struct Replica {
    from: Handle,
    to: Handle,
}

impl Replica {
    async fn of(from: Handle) -> kvdb::Result<Self> {
        let replica = Self { from, to: connect("mem:").await? };
        replica.mirror().once().run().await?;
        Ok(replica)
    }

    fn mirror(&self) -> Mirror {
        Mirror::new(&self.from, &self.to).prefix("app").ttl(Duration::from_secs(60))
    }

    async fn has(&self, value: &str) -> bool {
        self.to.get("app/0").await.unwrap().is_some_and(|pair| pair.value == value)
    }

    async fn assert_refused(&self, result: kvdb::Result<MirrorProgress>) -> Proof {
        assert_eq!(self.to.count("app").await?, KEYS, "{result:?}");
        assert!(!self.has("99").await);
        let error = result.unwrap_err();
        assert!(error == ErrorKind::NotEmpty && error.message().contains("only copy"), "{error}");
        Ok(())
    }
}

/// Three mirrors that reach one server through a proxy.
struct Mirrors {
    store: &'static str,
    proxy: Proxy,
    running: Replica,
    task: JoinHandle<kvdb::Result<MirrorProgress>>,
    /// Runs again on its old handle.
    paused: Replica,
    /// Runs again on a new handle.
    stopped: Replica,
}

impl Mirrors {
    async fn start(store: &'static str, port: u16) -> Proof<Self> {
        let proxy = Proxy::start(port).unwrap();
        let writer = open(store, port).await?;
        fill(&writer, "app").await?;
        let replica = async || Replica::of(open(store, proxy.port()).await?).await;
        let running = replica().await?;
        let task = tokio::spawn(running.mirror().run());
        // The first change may be copied, but the second one comes from the watch.
        for value in ["2", "3"] {
            writer.put("app/0", value).await?;
            until("the mirror follows", async || running.has(value).await).await;
        }
        writer.close().await?;
        Ok(Self { paused: replica().await?, stopped: replica().await?, store, proxy, running, task })
    }

    /// After `lose_data`, the proxy leads to an empty store at `port`.
    async fn notice(mut self, port: u16, lose_data: impl FnOnce(&Proxy)) -> Proof {
        let kv = open(self.store, self.proxy.port()).await?;
        let mut failing = kv.watch_tree("app").on_gap(OnGap::Fail).await?;
        let mut resyncing = kv.watch_tree("app").on_gap(OnGap::Resync).await?;
        let mut live = kv.live_value::<u32>("app/0").await?;
        let mut states = watch_prefix(&kv, "app", |pair| pair.json::<u32>().map(|value| (pair.key.clone(), value)))?;
        states.next().await.unwrap()?;

        self.proxy.stall();
        lose_data(&self.proxy);
        let writer = open(self.store, port).await?;
        writer.put("app/0", "99").await?;
        self.proxy.heal().unwrap();

        let gap = loop {
            if let Err(error) = soon(failing.next()).await.unwrap() {
                break error;
            }
        };
        assert!(matches!(gap.kind(), ErrorKind::FutureRevision { .. } | ErrorKind::Compacted { .. }), "{gap}");
        let mut deleted = 0;
        loop {
            match soon(resyncing.next()).await.unwrap()? {
                Event::Resynced { .. } => break,
                event => deleted += u64::from(matches!(event, Event::Delete(_))),
            }
        }
        assert_eq!(deleted, KEYS - 1);
        soon(live.wait_for(|value| *value == 99)).await.unwrap();
        while soon(states.next()).await.unwrap()?.tree.len() > 1 {}
        let written = writer.put("app/0", "99").await?.modified_index;
        let revision = soon(states.next()).await.unwrap()?.revision;
        assert!((written..=writer.put("other", "").await?.modified_index).contains(&revision));

        self.stopped.from = open(self.store, self.proxy.port()).await?;
        for replica in [&self.stopped, &self.paused] {
            replica.assert_refused(replica.mirror().once().run().await).await?;
        }
        self.running.assert_refused(soon(self.task).await.unwrap()).await?;

        // A watch from a revision that the new store has yet to reach waits for it.
        let future = Revision::new(writer.put("other", "").await?.modified_index.get() + 50);
        let mut waiting = kv.watch_tree("later").after(future).await?;
        fill(&writer, "later").await?;
        fill(&writer, "later").await?;
        soon(waiting.next()).await.unwrap()?;

        for replica in [&self.stopped, &self.paused, &self.running] {
            replica.assert_refused(replica.mirror().once().run().await).await?;
            replica.mirror().delete().once().run().await?;
            assert_eq!(replica.to.list("app").names().await?, ["app/0"]);
        }
        writer.put("app/0", "100").await?;
        self.paused.mirror().once().run().await?;
        assert!(self.paused.has("100").await);
        Ok(())
    }

    /// Deletes most keys and the history in the server at `port`, and only then lets the mirrors reach it.
    async fn continue_at(mut self, port: u16) -> Proof {
        let writer = open(self.store, port).await?;
        until("the server takes writes", async || writer.put("app/0", "4").await.is_ok()).await;
        for number in 1..KEYS {
            writer.delete(&format!("app/{number}")).await?;
        }
        if writer.capabilities().contains(Capabilities::COMPACT) {
            writer.compact(writer.put("other", "").await?.modified_index).await?;
        }
        self.proxy.redirect(port);
        self.proxy.heal().unwrap();
        self.stopped.from = open(self.store, self.proxy.port()).await?;
        self.stopped.mirror().once().run().await?;
        self.paused.mirror().once().run().await?;
        for replica in [&self.stopped, &self.paused, &self.running] {
            let is_equal = async || replica.has("4").await && replica.to.count("app").await.unwrap() == 1;
            until("the copy equals the source", is_equal).await;
        }
        assert!(!self.task.is_finished(), "{:?}", self.task.await);
        Ok(())
    }
}

async fn empty_server(store: &'static str) -> Proof {
    let old = network::start(store).unwrap();
    let new = network::start(store).unwrap();
    let mirrors = Mirrors::start(store, port(&old)).await?;
    let replace = |proxy: &Proxy| {
        proxy.cut().unwrap();
        proxy.redirect(port(&new));
    };
    mirrors.notice(port(&new), replace).await
}

async fn dropped_schema() -> Proof {
    let server = network::start("postgres").unwrap();
    let mirrors = Mirrors::start("postgres", port(&server)).await?;
    let drop_schema = |_: &Proxy| drop(server.psql(0, "postgres", "DROP SCHEMA kvdb CASCADE").unwrap());
    mirrors.notice(port(&server), drop_schema).await
}

/// The schema may be in the middle of a restore, so a resync could report keys as deleted that are about to return.
async fn missing_schema() -> Proof {
    let server = network::start("postgres").unwrap();
    let writer = open("postgres", port(&server)).await?;
    writer.put_many([("app/0", "1"), ("app/1", "1")]).await?;
    writer.close().await?;
    let uri = (network::servers("postgres").uri)(port(&server));
    let kv = connect(&format!("{uri}&create=false")).await?;
    let replica = Replica::of(kv.clone()).await?;
    let running = tokio::spawn(replica.mirror().run());
    kv.put("app/0", "2").await?;
    until("the mirror follows", async || replica.has("2").await).await;
    let failing = kv.watch_tree("app").on_gap(OnGap::Fail).await?;
    let resyncing = kv.watch_tree("app").on_gap(OnGap::Resync).await?;

    server.psql(0, "postgres", "ALTER SCHEMA kvdb RENAME TO away").unwrap();
    let missing = kv.get("app/0").timeout(Duration::from_secs(6)).await.unwrap_err();
    assert!(missing.is_transient(), "{missing}");
    server.psql(0, "postgres", "ALTER SCHEMA away RENAME TO kvdb").unwrap();
    kv.delete("app/1").await?;
    for mut watch in [failing, resyncing] {
        assert!(matches!(soon(watch.next()).await.unwrap()?, Event::Delete(pair) if pair.key == "app/1"));
    }
    until("the mirror continues", async || replica.to.count("app").await.unwrap() == 1).await;
    assert!(!running.is_finished());
    Ok(())
}

async fn flushed() -> Proof {
    let server = network::start("redis").unwrap();
    let mirrors = Mirrors::start("redis", port(&server)).await?;
    mirrors.notice(port(&server), |_| drop(server.redis(0, &["FLUSHALL"]).unwrap())).await
}

async fn restart(store: &'static str) -> Proof {
    let server = (network::servers(store).setups[0].start)(true).unwrap();
    let mirrors = Mirrors::start(store, port(&server)).await?;
    mirrors.proxy.cut().unwrap();
    server.restart().unwrap();
    mirrors.continue_at(port(&server)).await
}

async fn failover(store: &'static str) -> Proof {
    let cluster = match store {
        "etcdv3" => Etcd::start(EtcdSetup::default().nodes(3).default_timing()).unwrap().cluster,
        "consul" => Consul::start(ConsulSetup::default().nodes(3)).unwrap().cluster,
        "zookeeper" => ZooKeeper::start(ZooKeeperSetup::default().nodes(3)).unwrap().cluster,
        "postgres" => Postgres::start(PostgresSetup::default().nodes(2)).unwrap().cluster,
        "redis" => Redis::start(RedisSetup::default().nodes(2)).unwrap().cluster,
        _ => panic!("{store} has no cluster"),
    };
    let leader = || cluster.member(cluster.leader().unwrap()).unwrap();
    let mirrors = Mirrors::start(store, leader().port()).await?;
    mirrors.proxy.cut().unwrap();
    let revision = |index| match store {
        "postgres" => cluster.psql(index, "postgres", "SELECT max(revision) FROM kvdb.log").ok(),
        "redis" => cluster.redis(index, &["HGET", "kvdb:{store}:header", "revision"]).ok(),
        _ => None,
    };
    until_blocking("the replica has all writes", || revision(0) == revision(1));
    leader().kill().unwrap();
    match store {
        "postgres" => drop(cluster.psql(1, "postgres", "SELECT pg_promote()").unwrap()),
        "redis" => drop(cluster.redis(1, &["REPLICAOF", "NO", "ONE"]).unwrap()),
        _ => {}
    }
    mirrors.continue_at(leader().port()).await
}

async fn read_only(store: &'static str) -> Proof {
    let server = match store {
        "consul" => Consul::start(ConsulSetup::default().acl()).unwrap().cluster,
        _ => network::start(store).unwrap(),
    };
    let uri = (network::servers(store).uri)(port(&server));
    let writer =
        connect(&if store == "consul" { server.uri() } else { format!("{uri}?username=user&password=pw") }).await?;
    writer.put_many([("app/0", "1"), ("app/1", "1")]).await?;
    let reader = if store == "consul" {
        format!("{uri}?acl_token={}", server.token_with(r#"key_prefix "app/" { policy = "read" }"#).unwrap())
    } else {
        server.cli(&["addauth digest user:pw", "setAcl -R /app auth::cdrwa,world:anyone:r"]).unwrap();
        uri
    };
    let mut replica = Replica::of(connect(&reader).await?).await?;
    assert_eq!(replica.from.put("app/0", "0").await.unwrap_err(), ErrorKind::PermissionDenied);
    writer.delete("app/1").await?;
    replica.from = connect(&reader).await?;
    assert_eq!(replica.mirror().once().run().await?.deleted, 1);
    let _running = tokio::spawn(replica.mirror().run());
    for value in ["2", "3"] {
        writer.put("app/0", value).await?;
        until("the mirror follows", async || replica.has(value).await).await;
    }
    Ok(())
}
