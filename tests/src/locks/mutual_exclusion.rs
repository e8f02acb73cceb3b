//! Tests that `kvdb lock` never runs two commands at the same time, while real servers fail in several ways.
//!
//! Each command holds a kernel lock on one file as long as it or its children run. The second command tries to take
//! that lock, so the test notices an overlap of any length.

use std::io;

use kvdb_servers::Proxy;
use libtest_mimic::{Failed, Trial};

use crate::faults::same_outage::uri;
use crate::harness::command::Running;
use crate::harness::tags::{Tag, Tagged as _};
use crate::stores::network;

/// The TTL of the first holder is longer than a keep-alive can be delayed on a busy machine, and short enough to wait
/// until it expires. The second one waits during that time, so its own TTL is longer.
const TTLS: [&str; 2] = ["12s", "30s"];

/// Ignores TERM, and prints a line when it gets one.
const FIRST: &str = "exec 9>>\"$0\"; flock 9; trap 'echo asked' TERM; echo runs; while :; do sleep 0.1; done";
const SECOND: &str = "exec 9>>\"$0\"; if flock -n 9; then echo alone; else echo together; fi";

/// How the first holder loses its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    StorePaused,
    ConnectionStalled,
    HolderKilled,
    HolderPaused,
}

/// The tests of these stores, by their names.
#[must_use]
pub fn tests(stores: &[&str]) -> Vec<Trial> {
    let mut tests = Vec::new();
    for store in network::names().filter(|store| stores.contains(store)) {
        for (what, trouble) in [
            ("the store is paused", Trouble::StorePaused),
            ("the holder's connection is stalled", Trouble::ConnectionStalled),
            ("the holder is killed", Trouble::HolderKilled),
            ("the holder is paused", Trouble::HolderPaused),
        ] {
            let name = format!("command: two never run under one lock when {what} [{store}]");
            tests.push(Trial::test(name, move || one_at_a_time(store, trouble)).tagged(&[Tag::Timing]));
        }
    }
    tests
}

fn one_at_a_time(store: &str, trouble: Trouble) -> Result<(), Failed> {
    let server = network::start(store)?;
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("held").display().to_string();
    let lock = |uri: &str, ttl: &str, script: &str| -> io::Result<Running> {
        Running::start(&["--store", uri, "lock", "job", "--ttl", ttl, "--", "sh", "-c", script, file.as_str()])
    };
    let proxy = Proxy::start(server.member(0)?.port())?;
    // With a lock delay, the lock of a dead holder passes on after three TTLs.
    let ttl = if network::servers(store).has_lock_delay { "8s" } else { TTLS[0] };
    let mut first = lock(&uri(store, proxy.port()), ttl, FIRST)?;
    expect(&first.line()?, "runs")?;
    let mut second = lock(&server.uri(), TTLS[1], SECOND)?;
    match trouble {
        Trouble::StorePaused => {
            server.member(0)?.pause()?;
            expect(&first.line()?, "asked")?;
            server.member(0)?.resume()?;
        }
        Trouble::ConnectionStalled => proxy.stall(),
        Trouble::HolderKilled => first.signal("KILL")?,
        Trouble::HolderPaused => first.signal("STOP")?,
    }
    let found = second.line()?;
    if trouble == Trouble::HolderPaused {
        first.signal("CONT")?;
    }
    proxy.heal()?;
    expect(&found, "alone")
}

fn expect(said: &str, wanted: &str) -> Result<(), Failed> {
    if said == wanted { Ok(()) } else { Err(format!("a command says {said:?} in place of {wanted:?}").into()) }
}
