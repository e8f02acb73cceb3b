//! The rows that can be measured.

use std::path::Path;

use crate::pairs::{Goal, Pair, Target};

mod bolt;
#[cfg(any(feature = "consul", feature = "etcd", feature = "postgres", feature = "redis", feature = "zookeeper"))]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only the rows of Redis use all of it"))]
mod calls;
#[cfg(feature = "consul")]
mod consul;
#[cfg(feature = "zookeeper")]
mod distance;
#[cfg(feature = "etcd")]
mod etcd;
mod go;
mod keys;
#[cfg(any(feature = "etcd", feature = "redis"))]
mod latency;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod queue;
mod redb_get;
mod redb_put;
#[cfg(feature = "redis")]
mod redis;
mod shared_file;
mod stores;
#[cfg(any(feature = "consul", feature = "etcd", feature = "zookeeper"))]
mod turns;
#[cfg(feature = "zookeeper")]
mod zookeeper;

#[cfg(all(feature = "postgres", feature = "redis"))]
pub(crate) use queue::serve as serve_queue;
pub(crate) use shared_file::own;

#[cfg(not(all(feature = "postgres", feature = "redis")))]
pub(crate) fn serve_queue(_: &[String]) -> Result<(), Failure> {
    Err("the rows of queues need the features `postgres` and `redis`".into())
}

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a row cannot run on this machine. It is not a failure of the run.
#[derive(Debug)]
pub(crate) struct Skipped(pub(crate) &'static str);

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "skipped, because {}", self.0)
    }
}

impl std::error::Error for Skipped {}

/// How the stores are set up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup<'a> {
    /// The directory for durable stores.
    pub(crate) dir: &'a Path,
    /// Whether etcd syncs every write to disk, as in production.
    pub(crate) fsync: bool,
}

type Open = fn(&Setup<'_>) -> Result<Vec<Pair>, Failure>;

/// A row of the report.
#[derive(Debug)]
pub(crate) struct Row {
    /// The row's name, which begins with the store's name.
    pub(crate) name: &'static str,
    /// An alternative name for selecting the row.
    alias: Option<&'static str>,
    /// The server that it starts, which is also the cargo feature; `-` if it needs none.
    pub(crate) server: &'static str,
    pub(crate) what: &'static str,
    /// The goal of each pair.
    pub(crate) goals: &'static [Goal],
    /// `None` in a build without the feature.
    open: Option<Open>,
}

impl Row {
    /// Returns whether `--report` runs this row. The rows of queues and turns take minutes, so their figures are copied into
    /// `docs/performance.md` instead.
    pub(crate) fn is_in_report(&self) -> bool {
        self.server != QUEUE_SERVERS && !self.name.ends_with("-turns")
    }

    fn is_called(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name) || self.alias.is_some_and(|alias| alias.eq_ignore_ascii_case(name))
    }

    fn not_built(&self) -> Failure {
        format!("{} is not in this build; build with `--features {}`", self.name, self.server).into()
    }

    /// Sets up the stores. Returns the pairs with their goals.
    pub(crate) fn pairs(&self, setup: &Setup<'_>) -> Result<Vec<(Pair, Goal)>, Failure> {
        let open = self.open.ok_or_else(|| self.not_built())?;
        let pairs = open(setup)?;
        if pairs.len() != self.goals.len() {
            return Err(format!("{} has {} pairs and {} goals", self.name, pairs.len(), self.goals.len()).into());
        }
        Ok(pairs.into_iter().zip(self.goals.iter().copied()).collect())
    }
}

/// Expands to `Some($open)` in a build with all of these features, and otherwise to `None`.
macro_rules! built_with {
    ($($feature:tt),+ => $open:path) => {
        cfg_select! {
            all($(feature = $feature),+) => Some($open),
            _ => None,
        }
    };
}

/// The features of the rows of queues.
const QUEUE_SERVERS: &str = "postgres,redis";

const fn at_least(ratio: f64) -> Goal {
    Goal::of(Target::AtLeast(ratio))
}

/// Returns the goals for the shapes of a get or put: 64 tasks, 8 tasks, 1 task, and 64 tasks with large values.
const fn shapes(many_tasks: f64, one_task: Goal) -> [Goal; 4] {
    [at_least(many_tasks), REPORTED, one_task, REPORTED]
}

const WITHIN: Goal = at_least(0.9);
const WITHIN_MANY: Goal = Goal::with_cpu(Target::AtLeast(0.9), 1.03);
const REPORTED: Goal = Goal::of(Target::None);
const BATCHED: [Goal; 2] = [at_least(3.0), WITHIN];
const AHEAD: Goal = at_least(1.0);
/// The median of the five ratios for a backlog should also reach 1.5.
const QUEUE_GOALS: [Goal; 11] = [AHEAD, AHEAD, AHEAD, AHEAD, AHEAD, REPORTED, REPORTED, REPORTED, AHEAD, AHEAD, AHEAD];

/// All rows, store by store.
pub(crate) const ROWS: &[Row] = &[
    Row {
        name: "etcd-put-alone",
        alias: Some("P1"),
        server: "etcd",
        what: "etcd put, 1 task, against etcd-client",
        goals: &[WITHIN],
        open: built_with!("etcd" => etcd::put_alone),
    },
    Row {
        name: "etcd-put",
        alias: Some("P2"),
        server: "etcd",
        what: "etcd put, 16 and 128 tasks, against etcd-client",
        goals: &[WITHIN_MANY, WITHIN_MANY],
        open: built_with!("etcd" => etcd::put),
    },
    Row {
        name: "etcd-get",
        alias: Some("P3"),
        server: "etcd",
        what: "etcd linearizable get by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against etcd-client",
        goals: &shapes(2.5, WITHIN),
        open: built_with!("etcd" => etcd::get),
    },
    Row {
        name: "etcd-batch",
        alias: None,
        server: "etcd",
        what: "etcd put with batch=true, 128 tasks and 1, against single calls of etcd-client",
        goals: &BATCHED,
        open: built_with!("etcd" => etcd::batch),
    },
    Row {
        name: "etcd-lock",
        alias: Some("P7"),
        server: "etcd",
        what: "uncontended lock, the handle's lease warm, against etcd's Lock call, and the same transaction by etcd-client",
        goals: &[Goal::of(Target::AtMost(1.1)), Goal::of(Target::AtMost(1.1))],
        open: built_with!("etcd" => etcd::acquire),
    },
    Row {
        name: "etcd-lock-hand-over",
        alias: Some("P6"),
        server: "etcd",
        what: "lock hand-over to a waiter of 5, 20, 150 ms, against etcd's Lock call",
        goals: &[Goal::of(Target::Faster(50.0)), Goal::of(Target::Faster(20.0)), Goal::of(Target::Faster(1.0))],
        open: built_with!("etcd" => etcd::hand_over),
    },
    Row {
        name: "etcd-watch",
        alias: Some("P8"),
        server: "etcd",
        what: "put to watch event, p50, against etcd-client",
        goals: &[Goal::of(Target::AtMost(1.05))],
        open: built_with!("etcd" => etcd::watch),
    },
    Row {
        name: "etcd-snapshot",
        alias: Some("P13"),
        server: "etcd",
        what: "etcd consistent snapshot of 10,000 keys, against one range call",
        goals: &[Goal::of(Target::AtMost(1.1))],
        open: built_with!("etcd" => etcd::snapshot),
    },
    Row {
        name: "etcd-turns",
        alias: None,
        server: "etcd",
        what: "10 and 100 waiters take one lock in turn, against etcd's Go `Mutex`",
        goals: &[AHEAD; 3],
        open: built_with!("etcd" => turns::etcd),
    },
    Row {
        name: "consul-get",
        alias: None,
        server: "consul",
        what: "Consul get by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against the same requests over HTTP",
        goals: &shapes(2.5, WITHIN),
        open: built_with!("consul" => consul::get),
    },
    Row {
        name: "consul-put",
        alias: Some("P17"),
        server: "consul",
        what: "Consul put, 1 and 64 tasks, against the same requests over HTTP, also with as few connections as kvdb",
        goals: &[WITHIN; 3],
        open: built_with!("consul" => consul::put),
    },
    Row {
        name: "consul-batch",
        alias: None,
        server: "consul",
        what: "Consul put with batch=true, 128 tasks and 1, against single requests over pooled HTTP",
        goals: &BATCHED,
        open: built_with!("consul" => consul::batch),
    },
    Row {
        name: "consul-turns",
        alias: None,
        server: "consul",
        what: "waiters take one lock in turn, on one handle against a handle for each",
        goals: &[AHEAD; 2],
        open: built_with!("consul" => turns::consul),
    },
    Row {
        name: "zookeeper-turns",
        alias: None,
        server: "zookeeper",
        what: "10 and 100 waiters take one lock in turn, near and far, against go-zookeeper's lock",
        goals: &[AHEAD; 6],
        open: built_with!("zookeeper" => turns::zookeeper),
    },
    Row {
        name: "zookeeper-get",
        alias: None,
        server: "zookeeper",
        what: "ZooKeeper get by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against sync and getData by zookeeper-client",
        goals: &shapes(2.0, WITHIN),
        open: built_with!("zookeeper" => zookeeper::get),
    },
    Row {
        name: "zookeeper-put",
        alias: Some("P18"),
        server: "zookeeper",
        what: "ZooKeeper put by 1, 16 and 128 tasks, against the same requests by zookeeper-client",
        goals: &[WITHIN; 4],
        open: built_with!("zookeeper" => zookeeper::put),
    },
    Row {
        name: "postgres-get",
        alias: None,
        server: "postgres",
        what: "PostgreSQL get by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against selects on 10 connections",
        goals: &shapes(2.0, at_least(0.5)),
        open: built_with!("postgres" => postgres::get),
    },
    Row {
        name: "postgres-put",
        alias: None,
        server: "postgres",
        what: "PostgreSQL durable put by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against upserts on 10 connections",
        goals: &shapes(2.0, REPORTED),
        open: built_with!("postgres" => postgres::put),
    },
    Row {
        name: "postgres-writers",
        alias: Some("P21"),
        server: "postgres",
        what: "PostgreSQL durable put by 1, 16 and 64 tasks, then by 16 and 64 handles, against bare SQL that orders commits, and against inserts",
        goals: &[REPORTED; 6],
        open: built_with!("postgres" => postgres::writers),
    },
    Row {
        name: "redis-get",
        alias: None,
        server: "redis",
        what: "Redis get by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against GET",
        goals: &shapes(1.0, REPORTED),
        open: built_with!("redis" => redis::get),
    },
    Row {
        name: "redis-put",
        alias: None,
        server: "redis",
        what: "Redis put by 64, 8 and 1 tasks, then by 64 with values of 10 kB, against SET",
        goals: &shapes(0.5, REPORTED),
        open: built_with!("redis" => redis::put),
    },
    Row {
        name: "redis-lock",
        alias: None,
        server: "redis",
        what: "Redis lock and release by 64, 8 and 1 tasks, against rslock",
        goals: &[at_least(0.2), REPORTED, REPORTED],
        open: built_with!("redis" => redis::lock),
    },
    Row {
        name: "redis-hand-over",
        alias: None,
        server: "redis",
        what: "lock hand-over to a waiter of 20 ms, against rslock with its default pause",
        goals: &[Goal::of(Target::Faster(20.0))],
        open: built_with!("redis" => redis::hand_over),
    },
    Row {
        name: "redis-watchers",
        alias: None,
        server: "redis",
        what: "the server's CPU time for a put by 1 and 64 tasks with 10 watching handles, against that without them",
        goals: &[REPORTED; 2],
        open: built_with!("redis" => redis::watchers),
    },
    Row {
        name: "queue-redis",
        alias: None,
        server: QUEUE_SERVERS,
        what: "a backlog with 1x1 to 16x8 workers, a burst, a series, a single job and job options, against BullMQ; needs Node.js",
        goals: &QUEUE_GOALS,
        open: built_with!("postgres", "redis" => queue::redis),
    },
    Row {
        name: "queue-postgres",
        alias: None,
        server: QUEUE_SERVERS,
        what: "the same, against graphile-worker; needs Node.js",
        goals: &QUEUE_GOALS,
        open: built_with!("postgres", "redis" => queue::postgres),
    },
    Row {
        name: "file-put-alone",
        alias: Some("P15"),
        server: "-",
        what: "redb durable put, 1 writer, against a raw transaction",
        goals: &[at_least(0.9)],
        open: Some(redb_put::one),
    },
    Row {
        name: "file-bolt",
        alias: None,
        server: "-",
        what: "redb durable put, 1 writer, against Go's bbolt; needs Go",
        goals: &[at_least(1.0)],
        open: Some(redb_put::bolt),
    },
    Row {
        name: "file-put",
        alias: Some("P14"),
        server: "-",
        what: "redb durable put, 64 writers, against one transaction each",
        goals: &[at_least(5.0)],
        open: Some(redb_put::many),
    },
    Row {
        name: "file-get",
        alias: Some("P16"),
        server: "-",
        what: "redb get of a value that is in the cache and of one that is not, against a raw read",
        goals: &[WITHIN; 2],
        open: Some(redb_get::get),
    },
    Row {
        name: "file-peer",
        alias: None,
        server: "etcd",
        what: "put and get by a second process of a shared file, 1 and 16 tasks, against an etcd that syncs",
        goals: &[at_least(1.0), at_least(1.0), at_least(2.0), at_least(2.0)],
        open: built_with!("etcd" => etcd::file_peer),
    },
];

/// The rows with these names in this build, or all of them without names.
pub(crate) fn choose(names: &[String]) -> Result<Vec<&'static Row>, Failure> {
    if names.is_empty() {
        return Ok(ROWS.iter().filter(|row| row.open.is_some()).collect());
    }
    let mut chosen = Vec::new();
    for name in names {
        let named: Vec<&Row> = ROWS.iter().filter(|row| row.is_called(name)).collect();
        let built: Vec<&Row> = named.iter().copied().filter(|row| row.open.is_some()).collect();
        // Check the names up front, because measuring can take an hour.
        match named.first() {
            None => {
                let known: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
                return Err(
                    format!("no row is called `{}`; there are {}", name.escape_debug(), known.join(", ")).into()
                );
            }
            Some(row) if built.is_empty() => return Err(row.not_built()),
            Some(_) => chosen.extend(built),
        }
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_about_an_unknown_row_lists_all() {
        let error = choose(&["P99".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("`P99`") && ROWS.iter().all(|row| error.contains(row.name)), "{error}");
    }

    #[test]
    fn a_row_is_chosen_by_its_name_or_its_number() {
        assert_eq!(choose(&["file-get".to_owned()]).unwrap()[0].name, "file-get");
        assert_eq!(choose(&["p16".to_owned()]).unwrap()[0].name, "file-get");
    }

    #[test]
    fn without_names_all_rows_of_this_build_are_chosen() {
        let names = |rows: Vec<&Row>| rows.iter().map(|row| row.name).collect::<Vec<_>>();
        let features = [
            ("etcd", cfg!(feature = "etcd")),
            ("consul", cfg!(feature = "consul")),
            ("postgres", cfg!(feature = "postgres")),
            ("redis", cfg!(feature = "redis")),
            ("zookeeper", cfg!(feature = "zookeeper")),
        ];
        let has_queues = cfg!(all(feature = "postgres", feature = "redis"));
        let built =
            |row: &&Row| !features.contains(&(row.server, false)) && (has_queues || row.server != QUEUE_SERVERS);
        assert_eq!(names(choose(&[]).unwrap()), names(ROWS.iter().filter(built).collect()));
    }

    #[test]
    fn the_error_about_a_row_that_is_not_built_names_its_feature() {
        let row = Row { name: "P0", alias: None, server: "etcd", what: "nothing", goals: &[], open: None };
        let setup = Setup { dir: Path::new("."), fsync: false };
        let error = row.pairs(&setup).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("P0") && error.contains("--features etcd"), "{error}");
    }
}
