//! Tests that each simulator profile accepts and rejects the same TTLs as a real server with default settings.

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::sim::Sim;
use kvdb_testsuite::{Proof, ensure_eq};
use libtest_mimic::Trial;

use crate::Unit;
use crate::harness::run::test;

/// In milliseconds, on both sides of the bounds of each store.
const TTLS: [u64; 12] = [500, 1000, 1500, 2000, 3999, 4000, 9000, 10_000, 40_000, 40_001, 86_400_000, 86_401_000];

/// Returns a test for each of these stores that has servers.
#[must_use]
pub fn tests(units: &[&'static Unit]) -> Vec<Trial> {
    let of = |unit: &'static Unit| {
        test(format!("profiles: the simulator grants the TTLs of a stock server [{}]", unit.factory.name), move || {
            same_ttls(unit)
        })
    };
    units.iter().copied().filter(|unit| unit.servers().is_some()).map(of).collect()
}

async fn same_ttls(unit: &Unit) -> Proof {
    let server = (unit.servers().expect("it has servers").stock)()?;
    let real = crate::connect(&server.uri()).await?;
    let sim = Sim::like(unit.simulation.profile);
    let simulated = sim.client("a")?;
    drop(sim.into_report());
    for ttl in TTLS.map(Duration::from_millis) {
        let granted =
            async |kv: &Handle| kv.lease(ttl).await.map(|lease| lease.ttl).map_err(|error| error.kind().clone());
        ensure_eq!(granted(&simulated).await, granted(&real).await, "{ttl:?}");
    }
    Ok(())
}
