//! Defines ZooKeeper as a store under test. It represents the stores without history.
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod faults;
mod foreign;
mod restored;

use std::time::Duration;

use kvdb::sim::Profile;
use kvdb::{Capabilities, LockLayout};
use kvdb_servers::{ZooKeeper, ZooKeeperSetup};
use kvdb_testsuite::Coverage;
use libtest_mimic::Trial;

use super::{Place, Unit};
use crate::Tier;
use crate::harness::tables::{FOR_ITS_KIND, IN_SIMULATED_TIME, ON_EVERY_STORE};
use crate::harness::tags::Tag;
use crate::stores::network::{
    Login, Servers, Setup, as_user, depends_on_members, depends_on_rights, without_kept_leases,
};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "zookeeper",
    factory: &kvdb_zookeeper::FACTORY,
    place: Place::OnServers(Servers {
        setups: SETUPS,
        stock: || Ok(ZooKeeper::start(ZooKeeperSetup::default().config("tickTime=2000"))?.cluster),
        ttl_min: Duration::from_secs(1),
        uri: |port| format!("zookeeper://127.0.0.1:{port}"),
        uri_with_ca: "zk+https://127.0.0.1:1?ca_file=",
        has_lock_delay: false,
    }),
    simulation: Simulation {
        profile: Profile::ZooKeeper,
        ttl_min: None,
        backend: Coverage::Whole,
        engine: IN_SIMULATED_TIME,
    },
    faults: faults::tests,
    own_tests,
    go_name: Some("zookeeper-kv"),
};

const USUAL: Setup = Setup {
    label: "zookeeper",
    server: "zookeeper",
    tier: Tier::Gate,
    start: |_| Ok(ZooKeeper::start(shared_zookeeper())?.cluster),
    unsupported: &[
        "get at",
        "list at",
        "put ttl",
        "lease_info",
        "compact",
        "add_user",
        "remove_user",
        "grant_user_access",
        "revoke_user_access",
        "list_users",
        "defragment",
    ],
    options: |_| Ok(with_long_dial_timeout(Vec::new())),
    engine: FOR_ITS_KIND,
    denied: Capabilities::empty(),
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    runs: without_kept_leases,
};

const SETUPS: &[Setup] = &[
    USUAL,
    Setup {
        label: "zookeeper of three",
        tier: Tier::Soak,
        start: |_| Ok(ZooKeeper::start(shared_zookeeper().nodes(3))?.cluster),
        // On a busy machine, three servers can need more than the default of 3 s for a write.
        options: |_| Ok(vec![("dial_timeout", "15s".to_owned()), ("session_timeout", "30s".to_owned())]),
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_members,
        ..USUAL
    },
    // This user creates every znode for itself only.
    Setup {
        label: "zookeeper as a user",
        options: |_| Ok(with_long_dial_timeout(as_user())),
        backend: Coverage::EachStatement,
        engine: ON_EVERY_STORE,
        runs: depends_on_rights,
        ..USUAL
    },
    // The layout for other programs matters for keys, values, transactions, lists and watches.
    Setup {
        label: "zookeeper plain",
        tier: Tier::Soak,
        options: |_| Ok(with_long_dial_timeout(vec![("layout", "plain".to_owned())])),
        backend: Coverage::EachStatement,
        engine: ON_EVERY_STORE,
        runs: |test| {
            ["1.", "2.", "3.", "4.", "5.", "7."].iter().any(|chapter| test.name.starts_with(chapter))
                && !Tag::UnusualKeys.is_on(test)
                && !Tag::ImplicitParents.is_on(test)
        },
        ..USUAL
    },
    // Its events have no zxid. That matters for watches and for large lists.
    Setup {
        label: "zookeeper 3.8",
        tier: Tier::Soak,
        server: "zookeeper-3.8",
        start: |_| Ok(ZooKeeper::start(shared_zookeeper().version_3_8())?.cluster),
        engine: &[],
        runs: |test| test.name.starts_with("5.") || test.name.starts_with("7."),
        ..USUAL
    },
];

/// Lets a connection survive a large write during a stall of the machine. The default `session_timeout` allows no more.
fn with_long_dial_timeout(mut options: Login) -> Login {
    options.push(("dial_timeout", "6s".to_owned()));
    options
}

/// Many tests use this server at once, so it allows any number of connections. It keeps
/// fewer than its last 500 writes in memory, since many tests write values of 1 MB.
///
/// It has no worker threads, so its selector thread reads the requests itself. A stock server passes each request of a connection
/// to a worker and back before it reads the next one. On busy processors both steps wait for the scheduler, and a list of 2,000
/// keys can reach its timeout. The backend's own tests keep the workers.
fn shared_zookeeper() -> ZooKeeperSetup {
    ZooKeeperSetup::default()
        .max_client_cnxns(0)
        .config("commitLogCount=50")
        // A killed server still loses no write, because the kernel has it.
        .property("zookeeper.forceSync", "no")
        .property("zookeeper.nio.numWorkerThreads", "0")
}

fn own_tests() -> Vec<Trial> {
    vec![crate::keys::foreign::test(
        USUAL.label,
        "command: data of other programs is found by layout=plain",
        foreign::znodes,
    )]
}
