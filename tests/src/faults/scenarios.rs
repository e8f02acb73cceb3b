//! Defines the fault scenarios that run on clusters of real servers.

use std::io;
use std::sync::Arc;

use crate::harness::tags::{Tag, Tagged as _};
use crate::is_long;
use libtest_mimic::{Failed, Trial};

use super::cluster::{self, Fault, Servers, inject_faults, opener};
use super::run::{Plan, run};
use super::{holder, quorum};
use crate::runtime;

/// Clients of a run.
const CLIENTS: usize = 16;

/// A kind of cluster, started for each test.
pub(crate) type Start = fn() -> io::Result<Servers>;

/// How long the runs are.
#[derive(Clone, Copy, Debug)]
struct Length {
    operations: usize,
    /// The base number of faults. Each scenario scales it for each kind of fault.
    times: usize,
}

fn length() -> Length {
    if is_long() {
        Length { operations: 50_000, times: 10 }
    } else if crate::is_soak() {
        Length { operations: 6_000, times: 2 }
    } else {
        Length { operations: 2_500, times: 1 }
    }
}

/// Every test of one kind of cluster.
pub(crate) fn tests(name: &'static str, start: Start, seed: u64) -> Vec<Trial> {
    let test = |what: &str, run: fn(&str, Start, u64) -> Result<(), Failed>| {
        Trial::test(format!("{what} [{name}]"), move || run(name, start, seed))
    };
    vec![
        test("no write is lost, repeated or reordered when members are killed or paused", servers)
            .tagged(&[Tag::Heavy]),
        test("no write is lost, repeated or reordered when connections break or replies are lost", connections)
            .tagged(&[Tag::Heavy]),
        test("a leader that is isolated from the other members returns no stale data", partitions)
            .tagged(&[Tag::Heavy]),
        test("calls without a quorum fail in time, and succeed again when it is back", quorum::lost),
        test("a disconnected lock holder reports the loss, and its fenced writes are refused", holder::cut_off),
    ]
}

fn servers(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let Length { operations, times } = length();
    let kills = vec![Fault::KillLeader; 2 * times];
    let pauses = vec![Fault::PauseLeader; times.div_ceil(2)];
    let faults = [kills, pauses, vec![Fault::PauseFollower; times / 2]].concat();
    under_load(&format!("{name}, servers killed and paused"), start, seed, operations, &faults, Way::Direct)
}

fn connections(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let Length { operations, times } = length();
    let kinds = [Fault::Cut, Fault::Stall, Fault::HalfOpen, Fault::Trickle, Fault::DropReplies, Fault::DropReplies];
    under_load(
        &format!("{name}, broken connections"),
        start,
        seed,
        operations,
        &kinds.repeat(times.div_ceil(3)),
        Way::Proxies,
    )
}

fn partitions(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let Length { operations, times } = length();
    under_load(
        &format!("{name}, isolated leader"),
        start,
        seed,
        operations,
        &vec![Fault::IsolateLeader; times.div_ceil(2)],
        Way::Pinned,
    )
}

/// How the clients reach the members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Direct,
    /// Through a proxy to each, which can be made to fail.
    Proxies,
    /// Directly, and one client of each member reaches that one alone.
    Pinned,
}

pub(crate) fn under_load(
    name: &str,
    start: Start,
    seed: u64,
    operations: usize,
    faults: &[Fault],
    way: Way,
) -> Result<(), Failed> {
    let cluster = Arc::new(start()?);
    let direct = cluster.endpoints();
    let (proxies, endpoints) =
        if way == Way::Proxies { cluster::proxies(&cluster)? } else { (Vec::new(), direct.clone()) };
    let pinned = if way == Way::Pinned { direct.clone() } else { Vec::new() };
    runtime().block_on(async {
        let plan = Plan {
            name: name.to_owned(),
            clients: CLIENTS - pinned.len(),
            operations,
            seed,
            open: opener(&cluster, endpoints),
            calm: opener(&cluster, direct),
            pinned: pinned.into_iter().map(|endpoint| opener(&cluster, vec![endpoint])).collect(),
        };
        let between = operations / (faults.len() + 1);
        run(plan, async |load| inject_faults(&cluster, &proxies, faults, &load, (seed, between)).await).await?.report()
    })
}
