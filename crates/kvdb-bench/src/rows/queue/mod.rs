//! Compares kvdb's queue with BullMQ on Redis and graphile-worker on PostgreSQL. Each worker is a separate process.

mod fleet;
mod worker;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use kvdb_servers::{Postgres, PostgresSetup, Redis, RedisSetup};

use self::fleet::{Fleet, Load, Program, Shape};
pub(crate) use self::worker::serve;
use super::{Failure, Setup, Skipped};
use crate::pairs::Pair;

const WINDOW: Duration = Duration::from_secs(1);

const PEER_SOURCES: [(&str, &str); 2] = [
    ("package.json", include_str!("../../../peers/package.json")),
    ("worker.js", include_str!("../../../peers/worker.js")),
];

const SHAPES: [(&str, Shape); 8] = [
    ("drain a backlog, 1x1", Shape { processes: 1, concurrency: 1, load: Load::Backlog }),
    ("drain a backlog, 1x8", Shape { processes: 1, concurrency: 8, load: Load::Backlog }),
    ("drain a backlog, 1x64", Shape { processes: 1, concurrency: 64, load: Load::Backlog }),
    ("drain a backlog, 4x8", Shape { processes: 4, concurrency: 8, load: Load::Backlog }),
    ("drain a backlog, 16x8", Shape { processes: 16, concurrency: 8, load: Load::Backlog }),
    ("median wait in a burst of 100 jobs, 16x8", Shape { processes: 16, concurrency: 8, load: Load::Arrivals(100) }),
    ("median wait in a series of 100 jobs, 16x8", Shape { processes: 16, concurrency: 8, load: Load::Series(100) }),
    ("wait of a single job, 4x8", Shape { processes: 4, concurrency: 8, load: Load::Arrivals(1) }),
];

/// In a queue whose name begins with this, each job has a key and one of three priorities.
const WITH_OPTIONS: &str = "options";

const SHAPES_WITH_OPTIONS: [(&str, Shape); 3] = [
    ("drain jobs with keys and priorities, 1x8", Shape { processes: 1, concurrency: 8, load: Load::Backlog }),
    ("drain jobs with keys and priorities, 1x64", Shape { processes: 1, concurrency: 64, load: Load::Backlog }),
    ("drain jobs with keys and priorities, 4x8", Shape { processes: 4, concurrency: 8, load: Load::Backlog }),
];

pub(super) fn redis(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let script = install_peers(&setup.dir.join("peers"))?;
    let server = Redis::start(RedisSetup::default())?;
    let endpoint = server.member(0)?.endpoint().to_owned();
    let peer = peer(script, format!("redis://{endpoint}"));
    Ok(pairs(&ours("redis", endpoint, server)?, &peer, "BullMQ 6.9"))
}

pub(super) fn postgres(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let script = install_peers(&setup.dir.join("peers"))?;
    let server = Postgres::start(PostgresSetup::default().fsync().config("max_connections = 400"))?;
    let member = server.member(0)?;
    let peer = peer(script, format!("postgres://{}@127.0.0.1:{}/postgres", Postgres::OWNER.0, member.port()));
    Ok(pairs(&ours("postgres", member.endpoint().to_owned(), server)?, &peer, "graphile-worker 0.18"))
}

/// Installs the queue libraries that we compare against, and returns the path of their worker script.
fn install_peers(dir: &Path) -> Result<PathBuf, Failure> {
    fs::create_dir_all(dir)?;
    PEER_SOURCES.iter().try_for_each(|(name, text)| fs::write(dir.join(name), text))?;
    let arguments = ["install", "--silent", "--ignore-scripts", "--no-audit", "--no-fund"];
    match Command::new("npm").args(arguments).current_dir(dir).stdout(Stdio::null()).status() {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(Skipped("Node.js is not installed").into()),
        Err(error) => Err(error.into()),
        Ok(status) if !status.success() => Err("`npm install` failed; see its message above".into()),
        Ok(_) => Ok(dir.join("worker.js")),
    }
}

fn peer(script: PathBuf, url: String) -> Program {
    Rc::new(move |queue| {
        let mut command = Command::new("node");
        command.arg(&script).args([&url, queue]);
        command
    })
}

/// Returns the program for kvdb's workers. It owns `server`, which keeps running until the program is dropped.
fn ours(store: &'static str, endpoint: String, server: impl Sized + 'static) -> Result<Program, Failure> {
    let program = std::env::current_exe()?;
    Ok(Rc::new(move |queue| {
        let _server = &server;
        let mut command = Command::new(&program);
        command.args(["--queue-worker", store, &endpoint, queue]);
        command
    }))
}

fn pairs(ours: &Program, peer: &Program, against: &'static str) -> Vec<Pair> {
    let pair = |queue: String, (what, shape)| Pair {
        what,
        against,
        window: WINDOW,
        ours: Box::new(Fleet::new(ours, queue.clone(), shape)),
        raw: Box::new(Fleet::new(peer, queue, shape)),
    };
    let plain = SHAPES.into_iter().enumerate().map(|(number, shape)| pair(format!("queue{number}"), shape));
    let with_options = SHAPES_WITH_OPTIONS.into_iter().enumerate();
    plain.chain(with_options.map(|(number, shape)| pair(format!("{WITH_OPTIONS}{number}"), shape))).collect()
}
