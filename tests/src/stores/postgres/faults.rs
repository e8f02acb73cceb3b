//! Defines the fault scenarios for PostgreSQL, on one server that writes to disk.

use std::io;

use crate::harness::tags::{Tag, Tagged as _};
use crate::is_long;
use kvdb::prelude::*;
use kvdb_servers::{Postgres, PostgresSetup};
use libtest_mimic::{Failed, Trial};

use crate::faults::cluster::{Fault, Servers};
use crate::faults::holder;
use crate::faults::scenarios::{Start, Way, under_load};

/// Starts a server.
fn start() -> io::Result<Servers> {
    let options = Options::new().username(Postgres::OWNER.0).set("database", "postgres").set("dial_timeout", "1s");
    // A run reads the whole history of its locks at the end.
    let options = options.set("history_revisions", 0);
    let cluster = Postgres::start(PostgresSetup::default().fsync().config("max_connections = 300"))?.cluster;
    Ok(Servers { factory: &kvdb_postgres::FACTORY, options, cluster })
}

/// Every test of PostgreSQL.
pub(crate) fn tests(seed: u64) -> Vec<Trial> {
    let test = |what: &str, run: fn(&str, Start, u64) -> Result<(), Failed>| {
        Trial::test(format!("{what} [postgres]"), move || run("postgres", start, seed))
    };
    vec![
        test("no write is lost, repeated or reordered when the server is killed or paused", servers)
            .tagged(&[Tag::Heavy]),
        test("no write is lost, repeated or reordered when connections break or replies are lost", connections)
            .tagged(&[Tag::Heavy]),
        test("a disconnected lock holder reports the loss, and its fenced writes are refused", holder::cut_off),
    ]
}

fn servers(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 10) } else { (3_000, 1) };
    let faults = [Fault::KillLeader, Fault::KillLeader, Fault::PauseLeader].repeat(times);
    under_load(&format!("{name}, servers killed and paused"), start, seed, operations, &faults, Way::Direct)
}

fn connections(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 4) } else { (3_000, 1) };
    let kinds = [Fault::Cut, Fault::Stall, Fault::HalfOpen, Fault::Trickle, Fault::DropReplies];
    under_load(&format!("{name}, broken connections"), start, seed, operations, &kinds.repeat(times), Way::Proxies)
}
