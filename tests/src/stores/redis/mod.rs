//! Defines Redis as a store under test.

mod faults;

use std::io;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::sim::Profile;
use kvdb::{Capabilities, LockLayout};
use kvdb_servers::{Cluster, Redis, RedisSetup};
use kvdb_testsuite::Coverage;

use super::{Place, Unit};
use crate::Tier;
use crate::harness::tables::ON_EVERY_STORE;
use crate::stores::network::{Login, Servers, Setup, depends_on_rights, without_kept_leases};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "redis",
    factory: &kvdb_redis::FACTORY,
    place: Place::OnServers(Servers {
        setups: SETUPS,
        stock: || start(RedisSetup::default()),
        ttl_min: Duration::from_millis(1),
        uri: |port| format!("redis://127.0.0.1:{port}?recovery_delay=0s"),
        uri_with_ca: "rediss://127.0.0.1:1?ca_file=",
        has_lock_delay: false,
    }),
    simulation: Simulation { profile: Profile::Redis, ttl_min: None, backend: Coverage::Whole, engine: &[] },
    faults: faults::tests,
    own_tests: Vec::new,
    go_name: None,
};

const USUAL: Setup = Setup {
    label: "redis",
    server: "redis",
    tier: Tier::Gate,
    engine: ON_EVERY_STORE,
    // A stock server is empty after a kill.
    start: |restarts| start(if restarts { RedisSetup::default().fsync() } else { RedisSetup::default() }),
    options: pass_delay,
    unsupported: &[
        "get at",
        "list at",
        "compact",
        "add_user",
        "remove_user",
        "grant_user_access",
        "revoke_user_access",
        "list_users",
        "list_members",
        "endpoints",
        "set_endpoints",
        "defragment",
    ],
    denied: Capabilities::empty(),
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    runs: without_kept_leases,
};

const SETUPS: &[Setup] = &[
    USUAL,
    // This user has the manual's permissions, and may not call ROLE or CONFIG.
    Setup {
        label: "redis as a user",
        start: |restarts| {
            let setup = RedisSetup::default().user("~kvdb:* +@all -@dangerous +info");
            start(if restarts { setup.fsync() } else { setup })
        },
        options: |cluster| {
            let user = vec![("username", Redis::USER.0.to_owned()), ("password", Redis::USER.1.to_owned())];
            Ok([user, pass_delay(cluster)?].concat())
        },
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_rights,
        ..USUAL
    },
];

fn start(setup: RedisSetup) -> io::Result<Cluster> {
    Ok(Redis::start(setup.without_recovery_delay())?.cluster)
}

/// Lets the clients of the suite have the default recovery delay without waiting for it: creates the store, and dates its
/// start back. Each restart would begin a new delay, so the clients of a server that tests restart get none.
fn pass_delay(cluster: &Cluster) -> io::Result<Login> {
    if cluster.redis(0, &["CONFIG", "GET", "appendonly"])?.ends_with("yes") {
        return Ok(vec![("recovery_delay", "0s".to_owned())]);
    }
    let create = async {
        let kv = kvdb::connect_with(&cluster.uri(), Options::new().timeout(Duration::from_secs(120))).await?;
        kv.get("any").await.map(drop)
    };
    tokio::runtime::Handle::current().block_on(create).map_err(io::Error::other)?;
    let added = cluster.redis(0, &["HSET", "kvdb:{store}:header", "began", "0"])?;
    if added == "0" { Ok(Vec::new()) } else { Err(io::Error::other("the store's header has no field `began`")) }
}
