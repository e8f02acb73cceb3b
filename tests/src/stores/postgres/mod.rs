//! Defines PostgreSQL as a store under test.

mod faults;

use std::time::Duration;

use kvdb::sim::Profile;
use kvdb::{Capabilities, LockLayout};
use kvdb_servers::{Postgres, PostgresSetup};
use kvdb_testsuite::Coverage;

use super::{Place, Unit};
use crate::Tier;
use crate::harness::tables::ON_EVERY_STORE;
use crate::stores::network::{Servers, Setup, without_kept_leases};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "postgres",
    factory: &kvdb_postgres::FACTORY,
    place: Place::OnServers(Servers {
        setups: SETUPS,
        stock: || Ok(Postgres::start(PostgresSetup::default())?.cluster),
        ttl_min: Duration::from_millis(1),
        uri: |port| format!("postgres://127.0.0.1:{port}?username={}&database=postgres", Postgres::OWNER.0),
        uri_with_ca: "postgres://me@127.0.0.1:1/db?sslmode=verify-ca&sslrootcert=",
        has_lock_delay: false,
    }),
    simulation: Simulation { profile: Profile::Postgres, ttl_min: None, backend: Coverage::Whole, engine: &[] },
    faults: faults::tests,
    own_tests: Vec::new,
    go_name: None,
};

const USUAL: Setup = Setup {
    label: "postgres",
    server: "postgres",
    tier: Tier::Gate,
    engine: ON_EVERY_STORE,
    start: |_| Ok(Postgres::start(PostgresSetup::default())?.cluster),
    options: |_| {
        Ok(vec![
            ("username", Postgres::OWNER.0.to_owned()),
            ("database", "postgres".to_owned()),
            ("history_revisions", "100000".to_owned()),
        ])
    },
    unsupported: super::WITHOUT_USERS_AND_MEMBERS,
    denied: Capabilities::empty(),
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    runs: without_kept_leases,
};

const SETUPS: &[Setup] = &[USUAL];
