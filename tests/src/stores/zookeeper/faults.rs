//! Defines the fault scenarios for ZooKeeper, on three servers with half-second ticks. The longer faults exceed the
//! session timeout.

use std::io;
use std::time::{Duration, Instant};

use crate::harness::tags::{Tag, Tagged as _};
use crate::is_long;
use kvdb::prelude::*;
use kvdb_servers::{Proxy, ZooKeeper, ZooKeeperSetup};
use libtest_mimic::{Failed, Trial};

use super::restored;
use crate::faults::cluster::{Fault, Servers};
use crate::faults::scenarios::{Start, Way, under_load};
use crate::faults::{holder, quorum, watch};

/// The timeout of the sessions that carry calls and watches.
const SESSION: Duration = Duration::from_secs(2);
/// How long a session may take to end whose client is out of reach.
const ENDS: Duration = Duration::from_secs(60);

/// Starts three servers.
fn start() -> io::Result<Servers> {
    let milliseconds = |time: Duration| format!("{}ms", time.as_millis());
    let options = Options::new().set("session_timeout", milliseconds(SESSION));
    Ok(Servers {
        factory: &kvdb_zookeeper::FACTORY,
        options: options.set("dial_timeout", milliseconds(SESSION / 2)),
        cluster: ZooKeeper::start(ZooKeeperSetup::default().nodes(3))?.cluster,
    })
}

/// All tests of ZooKeeper. There are no proxies between its servers, so none can be isolated from the others.
/// Instead, a leader is paused and still believes that it leads. Some clients use only this server.
pub(crate) fn tests(seed: u64) -> Vec<Trial> {
    let test = |what: &str, run: fn(&str, Start, u64) -> Result<(), Failed>| {
        Trial::test(format!("{what} [zookeeper]"), move || run("zookeeper", start, seed))
    };
    vec![
        test("no write is lost, repeated or reordered when leaders are killed or paused", servers)
            .tagged(&[Tag::Heavy]),
        test("no write is lost, repeated or reordered when connections break or replies are lost", connections)
            .tagged(&[Tag::Heavy]),
        test("calls without a quorum fail in time, and succeed again when it is back", quorum::lost),
        test("a disconnected lock holder reports the loss, and its fenced writes are refused", holder::cut_off),
        test(
            "a watch delivers the right state and every deletion although servers and a session end",
            |name, start, seed| watch::held(name, start, expire, seed),
        )
        .tagged(&[Tag::Heavy]),
        Trial::test(
            "nothing stays blocked after a restore that a session survives [zookeeper]",
            restored::nothing_stays_blocked,
        ),
    ]
}

fn servers(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 10) } else { (1_500, 1) };
    let mut faults = vec![Fault::KillLeader, Fault::PauseLeader, Fault::PauseFollower];
    if is_long() {
        faults.push(Fault::KillLeader);
    }
    under_load(
        &format!("{name}, leaders killed and paused"),
        start,
        seed,
        operations,
        &faults.repeat(times),
        Way::Pinned,
    )
}

fn connections(name: &str, start: Start, seed: u64) -> Result<(), Failed> {
    let (operations, times) = if is_long() { (50_000, 4) } else { (1_500, 1) };
    let mut kinds = vec![Fault::Stall, Fault::HalfOpen, Fault::DropReplies];
    if is_long() {
        kinds.extend([Fault::Cut, Fault::Trickle]);
    }
    under_load(&format!("{name}, broken connections"), start, seed, operations, &kinds.repeat(times), Way::Proxies)
}

/// Breaks these connections until a session has expired, then repairs them. Returns how many sessions have expired.
fn expire(servers: &Servers, proxies: &[Proxy]) -> io::Result<usize> {
    let before = servers.sessions()?;
    proxies.iter().try_for_each(Proxy::cut)?;
    let cut = Instant::now();
    while cut.elapsed() < ENDS {
        // The sessions of clients that bypass the proxies stay alive.
        let ended = before.difference(&servers.sessions()?).count();
        if ended > 0 {
            proxies.iter().try_for_each(Proxy::heal)?;
            return Ok(ended);
        }
        std::thread::sleep(SESSION / 100);
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("none of the sessions {before:x?} expired after the cut")))
}
