//! Defines the fault scenarios for Redis, on one server with `appendfsync always`, which loses no acknowledged write.

use std::io;

use kvdb::prelude::*;
use kvdb_servers::{Redis, RedisSetup};
use libtest_mimic::{Failed, Trial};

use crate::faults::cluster::{Fault, Servers};
use crate::faults::holder;
use crate::faults::scenarios::{Start, Way, under_load};
use crate::harness::tags::{Tag, Tagged as _};
use crate::is_long;

/// Starts a server. Its clients have no recovery delay, so that locks change hands between the kills.
fn start() -> io::Result<Servers> {
    let options = Options::new().set("recovery_delay", "0s").set("dial_timeout", "1s");
    let cluster = Redis::start(RedisSetup::default().fsync())?.cluster;
    Ok(Servers { factory: &kvdb_redis::FACTORY, options, cluster })
}

/// Every test of Redis.
pub(crate) fn tests(seed: u64) -> Vec<Trial> {
    let test = |what: &str, run: fn(&str, Start, u64) -> Result<(), Failed>| {
        Trial::test(format!("{what} [redis]"), move || run("redis", start, seed))
    };
    vec![
        test("no write is lost, repeated or reordered when the server is killed or paused", servers)
            .tagged(&[Tag::Heavy]),
        test("no write is lost, repeated or reordered when connections break or replies are lost", connections)
            .tagged(&[Tag::Heavy]),
        test("a disconnected lock holder reports the loss, and its fenced writes are refused", holder::cut_off),
    ]
}

/// A run reads its whole history at the end, and the store keeps 16 MiB of it.
fn operations() -> usize {
    if is_long() { 20_000 } else { 3_000 }
}

fn servers(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let faults = [Fault::KillLeader, Fault::KillLeader, Fault::PauseLeader].repeat(if is_long() { 10 } else { 1 });
    under_load(&format!("{name}, servers killed and paused"), start, seed, operations(), &faults, Way::Direct)
}

fn connections(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let kinds = [Fault::Cut, Fault::Stall, Fault::HalfOpen, Fault::Trickle, Fault::DropReplies];
    let faults = kinds.repeat(if is_long() { 4 } else { 1 });
    under_load(&format!("{name}, broken connections"), start, seed, operations(), &faults, Way::Proxies)
}
