//! Defines Consul as a store under test. Its simulator profile runs all engine tests, because no other store has a lock
//! delay.
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod errors;
mod faults;
mod foreign;
mod restored;

use std::time::Duration;

use kvdb::sim::Profile;
use kvdb::{Capabilities, LockLayout};
use kvdb_servers::{Consul, ConsulSetup};
use kvdb_testsuite::Coverage;
use libtest_mimic::Trial;

use super::{Place, Unit};
use crate::Tier;
use crate::harness::run;
use crate::harness::tables::{ALL, ON_EVERY_STORE};
use crate::locks::consul_interop;
use crate::stores::network::{
    PREFIX, Servers, Setup, depends_on_batches, depends_on_members, depends_on_rights, without_kept_leases,
};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "consul",
    factory: &kvdb_consul::FACTORY,
    place: Place::OnServers(Servers {
        setups: SETUPS,
        stock: || Ok(Consul::start(ConsulSetup::default().default_sessions())?.cluster),
        ttl_min: Duration::from_secs(1),
        uri: |port| format!("consul://127.0.0.1:{port}"),
        uri_with_ca: "consul+https://127.0.0.1:1?ca_file=",
        has_lock_delay: true,
    }),
    simulation: Simulation { profile: Profile::Consul, ttl_min: None, backend: Coverage::Whole, engine: ALL },
    faults: faults::tests,
    own_tests,
    go_name: Some("consul-kv"),
};

const USUAL: Setup = Setup {
    label: "consul",
    server: "consul",
    tier: Tier::Gate,
    engine: ON_EVERY_STORE,
    start: |restarts| {
        let setup = shared_consul();
        Ok(Consul::start(if restarts { setup.durable() } else { setup })?.cluster)
    },
    unsupported: &[
        "get at",
        "list at",
        "lease_info",
        "compact",
        "add_user",
        "remove_user",
        "grant_user_access",
        "revoke_user_access",
        "list_users",
        "txn version",
        "defragment",
    ],
    options: |_| Ok(Vec::new()),
    denied: Capabilities::empty(),
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    runs: without_kept_leases,
};

const SETUPS: &[Setup] = &[
    USUAL,
    Setup {
        label: "consul with batch=true",
        tier: Tier::Soak,
        options: |_| Ok(vec![("batch", "true".to_owned())]),
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_batches,
        ..USUAL
    },
    Setup {
        label: "consul of three",
        tier: Tier::Soak,
        // The timeouts are long, so that no leader is replaced because many tests share a small machine.
        start: |_| {
            let patient = serde_json::json!({"limits": {"http_max_conns_per_client": 2000}, "performance": {"raft_multiplier": 4}});
            Ok(Consul::start(shared_consul().nodes(3).config(patient))?.cluster)
        },
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_members,
        ..USUAL
    },
    Setup {
        label: "consul with a token",
        start: |restarts| {
            let setup = shared_consul().acl();
            Ok(Consul::start(if restarts { setup.durable() } else { setup })?.cluster)
        },
        options: |cluster| Ok(vec![("acl_token", cluster.token_for_prefix(PREFIX)?)]),
        backend: Coverage::EachStatement,
        engine: ON_EVERY_STORE,
        runs: depends_on_rights,
        ..USUAL
    },
];

/// Many tests use this server at once from one address, so it allows more connections than a stock one.
fn shared_consul() -> ConsulSetup {
    ConsulSetup::default().config(serde_json::json!({"limits": {"http_max_conns_per_client": 2000}}))
}

fn own_tests() -> Vec<Trial> {
    let test = |name, run| crate::keys::foreign::test(USUAL.label, name, run);
    vec![
        test(crate::keys::foreign::USED, || crate::keys::foreign::run(Consul::start(ConsulSetup::default())?)),
        test("command: a put leaves the session of another program on its key", foreign::held),
        test("command: a server that is not Consul is not an empty store", foreign::not_consul),
        run::test("8.13 a Go process on Consul and we wait for each other [consul]", consul_interop::on_consul),
        run::test(
            "8.13 the key of a dead Go process on Consul is taken over, data is not [consul]",
            consul_interop::abandoned,
        ),
    ]
}
