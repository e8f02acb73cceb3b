//! Tests large sets of shards on servers with default limits.
//!
//! These tests are here because this is the only program in `./test deployments` that links every store.
#![allow(clippy::indexing_slicing, reason = "a panic in a helper fails the test")]

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use kvdb::Options;
use kvdb::recipes::{Shard, Shards};
use kvdb_servers::{Cluster, Proxy};
use kvdb_test_helpers::until;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const MEMBERS: usize = 16;

/// How long settling may take on an overloaded machine.
const LIMIT: Duration = Duration::from_secs(300);

/// One scenario at a time: five fleets and their servers starve each other, and late replies open further connections.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

struct Scenario {
    shards: u32,
    budget: Budget,
    options: Options,
}

/// The most connections of one handle, by the manual.
#[derive(Clone, Copy)]
enum Budget {
    Always(usize),
    /// The handle has more for a moment, when it opens or when a reply is late.
    AtRest(usize),
}

/// What the work of all members has noted.
#[derive(Default)]
struct Ledger {
    /// The members that work on each shard.
    workers: Vec<Vec<usize>>,
    starts: usize,
    overlaps: usize,
}

/// A shard's entry in the ledger, until the work ends or is dropped.
struct Working {
    ledger: Arc<Mutex<Ledger>>,
    shard: usize,
    member: usize,
}

impl Working {
    fn start(ledger: &Arc<Mutex<Ledger>>, shard: usize, member: usize) -> Self {
        let mut noted = ledger.lock().unwrap();
        noted.starts += 1;
        noted.overlaps += noted.workers[shard].len();
        noted.workers[shard].push(member);
        Self { ledger: Arc::clone(ledger), shard, member }
    }
}

impl Drop for Working {
    fn drop(&mut self) {
        self.ledger.lock().unwrap().workers[self.shard].retain(|member| *member != self.member);
    }
}

struct Member {
    /// Counts the connections of its handle.
    proxy: Proxy,
    stop: oneshot::Sender<()>,
    run: JoinHandle<kvdb::Result<()>>,
}

impl Scenario {
    async fn run(self, server: &Cluster) {
        let _turn = TURN.lock().await;
        let workers = vec![Vec::new(); self.shards as usize];
        let ledger = Arc::new(Mutex::new(Ledger { workers, ..Ledger::default() }));
        let mut members = Vec::new();
        for number in 0..MEMBERS {
            members.push(self.join(server, number, &ledger).await);
        }
        self.settle(&members, &ledger).await;

        let last = members.pop().unwrap();
        last.stop.send(()).unwrap();
        self.settle(&members, &ledger).await;
        last.run.await.unwrap().unwrap();
        assert_eq!(ledger.lock().unwrap().overlaps, 0);
    }

    async fn join(&self, server: &Cluster, number: usize, ledger: &Arc<Mutex<Ledger>>) -> Member {
        let port = server.member(0).unwrap().port();
        let proxy = Proxy::start(port).unwrap();
        let uri = server.uri().replace(&format!(":{port}"), &format!(":{}", proxy.port()));
        let kv = kvdb::connect_with(&uri, self.options.clone()).await.unwrap();
        let set = Shards::new(&kv, "ingest", self.shards);
        let ledger = Arc::clone(ledger);
        let work = move |shard: Shard| {
            let working = Working::start(&ledger, shard.number() as usize, number);
            async move {
                shard.leaving().await;
                drop(working);
                Ok::<_, kvdb::Error>(())
            }
        };
        let (stop, stopped) = oneshot::channel();
        Member { proxy, stop, run: tokio::spawn(async move { set.run_until(stopped, work).await }) }
    }

    /// Waits until these members work on all shards, and their counts differ by at most one.
    async fn settle(&self, members: &[Member], ledger: &Mutex<Ledger>) {
        let begin = Instant::now();
        let shards = self.shards as usize;
        let fair = shards / members.len()..=shards.div_ceil(members.len());
        let open = || members.iter().map(|member| member.proxy.open()).max().unwrap();
        let mut connections = 0;
        loop {
            connections = connections.max(open());
            let mut counts = [0; MEMBERS];
            ledger.lock().unwrap().workers.iter().flatten().for_each(|member| counts[*member] += 1);
            let counts = &counts[..members.len()];
            if counts.iter().sum::<usize>() == shards && counts.iter().all(|count| fair.contains(count)) {
                break;
            }
            assert!(members.iter().all(|member| !member.run.is_finished()), "a member has ended: {counts:?}");
            assert!(begin.elapsed() < LIMIT, "the shards do not settle: {counts:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let starts = ledger.lock().unwrap().starts;
        eprintln!(
            "{} members settled in {:.1?}, with {starts} starts so far and up to {connections} connections each",
            members.len(),
            begin.elapsed()
        );
        match self.budget {
            Budget::Always(most) => assert!(connections <= most, "a handle had {connections} connections"),
            Budget::AtRest(most) => until("the connections are within the budget", async || open() <= most).await,
        }
    }
}

mod deployments {
    use kvdb_servers::{
        Consul, ConsulSetup, Etcd, EtcdSetup, Postgres, PostgresSetup, Redis, RedisSetup, ZooKeeper, ZooKeeperSetup,
    };

    use super::{Budget, Options, Scenario};

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: servers; run: soak-floods"]
    async fn many_shards_settle_on_etcd() {
        let server = Etcd::start(EtcdSetup::default()).unwrap();
        // After a late reply, calls can move to a new connection while the watch stays on the old one.
        Scenario { shards: 1024, budget: Budget::AtRest(2), options: Options::new() }.run(&server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: servers; run: soak-floods"]
    async fn many_shards_settle_on_consul() {
        let server = Consul::start(ConsulSetup::default().durable().default_sessions()).unwrap();
        // A handle has 28. After a late reply it opens 3 more, and those that it replaces stay open for some seconds.
        Scenario { shards: 256, budget: Budget::Always(2 * 28 + 3), options: Options::new() }.run(&server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: servers; run: soak-floods"]
    async fn many_shards_settle_on_zookeeper() {
        let server = ZooKeeper::start(ZooKeeperSetup::default()).unwrap();
        Scenario { shards: 256, budget: Budget::AtRest(2), options: Options::new() }.run(&server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: servers; run: soak-floods"]
    async fn many_shards_settle_on_postgres() {
        let server = Postgres::start(PostgresSetup::default()).unwrap();
        Scenario { shards: 1024, budget: Budget::Always(5), options: Options::new() }.run(&server).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: servers; run: soak-floods"]
    async fn many_shards_settle_on_redis() {
        let server = Redis::start(RedisSetup::default()).unwrap();
        let options = Options::new().set("recovery_delay", "0s");
        Scenario { shards: 1024, budget: Budget::AtRest(2), options }.run(&server).await;
    }
}
