//! Defines etcd as a store under test. It represents the stores with history.
// What a run proved is in its numbers.
#![allow(clippy::print_stdout)]

mod admin;
mod faults;
mod roundtrips;

use std::io;
use std::time::Duration;

use kvdb::sim::Profile;
use kvdb::{Capabilities, LockLayout};
use kvdb_servers::{Cluster, Etcd, EtcdSetup};
use kvdb_testsuite::{Coverage, Test};
use libtest_mimic::Trial;

use super::{Place, Unit};
use crate::Tier;
use crate::harness::tables::{FOR_ITS_KIND, IN_SIMULATED_TIME, ON_EVERY_STORE};
use crate::harness::tags::Tag;
use crate::keys::foreign;
use crate::stores::network::{
    PREFIX, Servers, Setup, USER, as_user, depends_on_batches, depends_on_members, depends_on_rights,
    without_kept_leases,
};
use crate::stores::simulated::Simulation;

pub(super) const UNIT: Unit = Unit {
    name: "etcd",
    factory: &kvdb_etcd::FACTORY,
    place: Place::OnServers(Servers {
        setups: SETUPS,
        stock: || Ok(Etcd::start(EtcdSetup::default().default_timing())?.cluster),
        ttl_min: Duration::from_secs(1),
        uri: |port| format!("etcd://127.0.0.1:{port}"),
        uri_with_ca: "etcd+https://127.0.0.1:1?ca_file=",
        has_lock_delay: false,
    }),
    simulation: Simulation {
        profile: Profile::Etcd,
        ttl_min: Some(Duration::from_secs(2)),
        backend: Coverage::Whole,
        engine: IN_SIMULATED_TIME,
    },
    faults: faults::tests,
    own_tests,
    go_name: Some("etcdv3-kv"),
};

const USUAL: Setup = Setup {
    label: "etcdv3",
    server: "etcd",
    tier: Tier::Gate,
    start: |_| Ok(Etcd::start(EtcdSetup::default())?.cluster),
    options: |_| Ok(Vec::new()),
    unsupported: &[],
    denied: Capabilities::empty(),
    lock_layout: LockLayout::Kvdb,
    backend: Coverage::Whole,
    engine: FOR_ITS_KIND,
    runs: without_kept_leases,
};

const SETUPS: &[Setup] = &[
    USUAL,
    Setup {
        label: "etcdv3 of three",
        tier: Tier::Soak,
        start: |_| Ok(Etcd::start(EtcdSetup::default().nodes(3))?.cluster),
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_members,
        ..USUAL
    },
    // Contract 11.3.
    Setup {
        label: "etcdv3 as a user",
        start: |_| etcd_with_user(),
        // Only root may compact.
        denied: Capabilities::COMPACT,
        options: |_| Ok(as_user()),
        backend: Coverage::EachStatement,
        engine: ON_EVERY_STORE,
        runs: depends_on_rights,
        ..USUAL
    },
    Setup {
        label: "etcdv3 with lock_layout=etcd",
        lock_layout: LockLayout::Etcd,
        backend: Coverage::Nothing,
        runs: in_etcds_layout,
        ..USUAL
    },
    Setup {
        label: "etcdv3 with lock_layout=portworx",
        lock_layout: LockLayout::Portworx,
        backend: Coverage::Nothing,
        runs: |test| in_etcds_layout(test) && !Tag::NotPortworxLayout.is_on(test),
        ..USUAL
    },
    Setup {
        label: "etcdv3 with batch=true",
        tier: Tier::Soak,
        options: |_| Ok(vec![("batch", "true".to_owned())]),
        backend: Coverage::EachStatement,
        engine: &[],
        runs: depends_on_batches,
        ..USUAL
    },
];

fn own_tests() -> Vec<Trial> {
    let mut tests = admin::tests();
    tests.push(foreign::test(USUAL.label, foreign::USED, || foreign::run(Etcd::start(EtcdSetup::default())?)));
    tests.extend(crate::locks::etcd_interop::tests());
    tests.extend(roundtrips::tests());
    tests
}

/// Whether a test of locks also holds in etcd's layout. Other tests check promises of kvdb's own layout, or use its
/// keys and its shared lease.
fn in_etcds_layout(test: &Test) -> bool {
    const ABOUT_LAYOUTS: &[&str] = &["8.10", "8.11", "8.12", "8.13"];
    let is_of_any_layout = |rule: &str| rule.starts_with("8.") && !ABOUT_LAYOUTS.contains(&rule);
    test.number().is_some_and(is_of_any_layout) && !Tag::KvdbLayout.is_on(test)
}

/// One server with users. One user may only access its prefix.
fn etcd_with_user() -> io::Result<Cluster> {
    let etcd = Etcd::start(EtcdSetup::default().auth())?;
    let (name, password) = USER;
    for arguments in [
        vec!["user", "add", &format!("{name}:{password}")],
        vec!["role", "add", name],
        vec!["role", "grant-permission", name, "--prefix=true", "readwrite", PREFIX],
        vec!["user", "grant-role", name, name],
    ] {
        let output = etcd.etcdctl(&arguments)?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!("etcdctl {arguments:?}: {text}")));
        }
    }
    Ok(etcd.cluster)
}
