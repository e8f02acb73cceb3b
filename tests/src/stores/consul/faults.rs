//! Defines the fault scenarios for Consul, on three servers that start an election after about a second.

use std::io;

use crate::harness::tags::{Tag, Tagged as _};
use crate::is_long;
use kvdb::prelude::*;
use kvdb_servers::{Consul, ConsulSetup};
use libtest_mimic::{Failed, Trial};

use super::{errors, restored};
use crate::faults::cluster::{Fault, Servers};
use crate::faults::scenarios::{Start, Way, under_load};
use crate::faults::{holder, quorum, watch};

/// Starts three servers.
fn start() -> io::Result<Servers> {
    servers_of(ConsulSetup::default().nodes(3))
}

/// Starts servers of this setup.
pub(crate) fn servers_of(setup: ConsulSetup) -> io::Result<Servers> {
    Ok(Servers { factory: &kvdb_consul::FACTORY, options: Options::new(), cluster: Consul::start(setup)?.cluster })
}

/// All tests of Consul. There can be no proxies between its servers, so none can be isolated from the others.
/// Instead, a leader is paused and still believes that it leads. Some clients use only this server.
pub(crate) fn tests(seed: u64) -> Vec<Trial> {
    let test = |what: &str, run: fn(&str, Start, u64) -> Result<(), Failed>| {
        Trial::test(format!("{what} [consul]"), move || run("consul", start, seed))
    };
    vec![
        test("no write is lost, repeated or reordered when leaders are killed or paused", servers)
            .tagged(&[Tag::Heavy]),
        test("no write is lost, repeated or reordered when connections break or replies are lost", connections)
            .tagged(&[Tag::Heavy]),
        test("calls without a quorum fail in time, and succeed again when it is back", quorum::lost),
        test("a disconnected lock holder reports the loss, and its fenced writes are refused", holder::cut_off),
        test("a watch delivers the right state and every deletion while servers are killed", |name, start, seed| {
            watch::held(name, start, |_, _| Ok(0), seed)
        })
        .tagged(&[Tag::Heavy]),
        test("after a restore, a watch delivers the differences or ends with an error", restored::gone_back),
        test("each refusal of Consul has its error kind and names the next step", errors::explained),
    ]
}

fn servers(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 10) } else { (2_500, 1) };
    let faults = [Fault::KillLeader, Fault::PauseLeader, Fault::KillLeader, Fault::PauseFollower].repeat(times);
    under_load(&format!("{name}, leaders killed and paused"), start, seed, operations, &faults, Way::Pinned)
}

fn connections(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 4) } else { (2_500, 1) };
    let kinds = [Fault::Cut, Fault::Stall, Fault::HalfOpen, Fault::Trickle, Fault::DropReplies];
    under_load(&format!("{name}, broken connections"), start, seed, operations, &kinds.repeat(times), Way::Proxies)
}
