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
use crate::engine::{FOR_ITS_KIND, IN_SIMULATED_TIME, ON_EVERY_STORE};
use crate::network::{Login, Servers, Setup, as_user, depends_on_members, depends_on_rights, without_kept_leases};
use crate::simulated::Simulation;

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
                && !NOT_PLAIN.contains(&test.name)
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
    vec![crate::foreign::test(USUAL.label, "command: data of other programs is found by layout=plain", foreign::znodes)]
}

/// Tests of statements that do not hold in ZooKeeper's plain layout. The notes in the contract explain why.
const NOT_PLAIN: &[&str] = &[
    // No znode can have such keys.
    "1.1 keys that differ only in their slashes are different keys",
    "1.2 control characters can be in a key",
    "1.2 keys that are not UTF-8 can be used by their listed names",
    "1.2 all text works",
    "1.3 a domain is a literal prefix",
    "1.3 the key that is named like the domain's prefix is outside",
    "1.4 a prefix is a directory to every verb",
    "1.4 the empty prefix is the whole domain",
    "1.4 ranges have the bounds that were given",
    "1.4 watches of prefixes and ranges only deliver their own keys",
    "3.9 delete_tree returns the number of deleted keys and deletes nothing else",
    "3.9 without DELETE_RANGE it works in pages, each atomic",
    "4.1 keys are spelled as everywhere, reserved and impossible ones refused",
    "4.5 a Tx reads its own writes and shows nothing before its commit",
    "5.1 enumerate is sorted by the bytes of the keys, Action Get",
    "5.3 keys returns first-level names, sorted, without duplicates",
    // Every znode is a key, and a znode with children cannot be deleted.
    "1.5 a key has a value and children at once",
    "1.5 implicit parents are no keys",
    "2.4 a deleted pair has its old value and created revision and the deletion's revision",
    "3.1 get returns the pair or nothing",
    "3.3 without LINEARIZABLE_READS plain reads still work",
    "3.8 delete returns the old pair, and refuses an absent key",
    "4.2 a value compare on an absent key is false, also !=",
    "4.3 without NATIVE_TXN absent keys compare alike",
    "4.5 property: a Tx reads and commits random operations as a map does",
    "7.1 key, tree and range watches deliver puts and deletes of their target only",
];
