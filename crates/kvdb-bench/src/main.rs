//! Compares kvdb with raw clients. `--help` explains the numbers.

mod growth;
mod interfaces;
mod page;
mod pairs;
mod report;
mod rows;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser};

/// A report divides the default measurement windows by this factor.
const SHORTER: u32 = 10;

/// Compares kvdb with the raw client or database below it.
///
/// The speed of disks and shared machines can change tenfold within an hour, so only ratios are meaningful: both sides run one
/// after the other in the same process. A round runs raw, ours and raw again, and every second round reverses the order. The
/// result of a row is `ours / raw`. The control (A/A) is `raw / raw` of the same round: if its quartiles are not close to 1.00,
/// the machine is too noisy for the row.
///
/// For throughput, more than 1 is better, and for latency less than 1. A target counts as met if the better quartile reaches it,
/// and the median falls short by less than the noise of the control.
/// CPU is the user and system time of this process per operation, without that of the servers. Rows of calls to a
/// server also print the 99th percentile of each side's latency, as the median and quartiles of the rounds.
///
/// Servers are real and have one node. Each row starts its own; crates/kvdb-servers/fetch.sh downloads them. etcd does not sync
/// to disk without --fsync, so that the cost of the client is most visible. Consul, PostgreSQL and ZooKeeper always sync.
/// Redis never does.
#[derive(Debug, Parser)]
#[command(
    name = "kvdb-bench",
    after_help = "Examples:\n  \
    cargo run --release -p kvdb-bench -- --list\n  \
    cargo run --release -p kvdb-bench -- --report docs\n  \
    cargo run --release -p kvdb-bench -- file-get file-put consul-get\n  \
    cargo run --release -p kvdb-bench -- etcd-put etcd-lock --fsync\n  \
    cargo run --release -p kvdb-bench --no-default-features -- file-get\n  \
    cargo run --release -p kvdb-bench -- file-put --pairs 40 --window 2s --dir /mnt/disk --json > put.json"
)]
struct Arguments {
    /// The rows to measure [default: all in this build]
    rows: Vec<String>,
    /// List the rows
    #[arg(long)]
    list: bool,
    /// Measure the rows and the growth, and write this crate's README, DIR/plots and the rates in DIR/performance.md; 20 rounds end within 10 minutes. If you name rows, all other figures are kept
    #[arg(long, value_name = "DIR", conflicts_with_all = ["json", "only", "window", "fsync"])]
    report: Option<PathBuf>,
    /// Use the short windows of a report
    #[arg(long, conflicts_with = "window")]
    short: bool,
    /// Count one curve of the plots, such as shards/etcd, and print it as JSON; idle/etcd counts an idle member of a set of shards
    #[arg(long, value_name = "PLOT/CURVE")]
    curve: Option<String>,
    /// Time each feature through the async API, the blocking API and the CLI, in an empty domain of this store
    #[arg(long, value_name = "URI")]
    interfaces: Option<String>,
    /// The `kvdb` command for --interfaces
    #[arg(long, value_name = "PATH", default_value = "target/release/kvdb")]
    cli: PathBuf,
    /// Rounds for each row; use at least 20 for a report
    #[arg(long, default_value_t = 20)]
    pairs: usize,
    /// How long one side runs in one round [default: depends on the row]
    #[arg(long, value_parser = kvdb_core::options::duration::parse)]
    window: Option<Duration>,
    /// The directory for the files of durable stores, which selects the disk [default: the current directory]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Let etcd sync every write to disk, as in production; then the disk takes most of the time on both sides
    #[arg(long)]
    fsync: bool,
    /// Run only one side of each row, for a profiler: `perf record -g target/release/kvdb-bench etcd-put --only ours`
    #[arg(long, value_name = "SIDE", value_enum)]
    only: Option<pairs::Which>,
    /// Be the other process of a row: keep this shared file open
    #[arg(long, hide = true)]
    own: Option<PathBuf>,
    /// Be a worker process of a row of queues
    #[arg(long, hide = true, num_args = 3)]
    queue_worker: Vec<String>,
    /// Print JSON, which has the ratio of every round
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let command = Arguments::command();
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let matches = command.after_help(format!("{}\n{examples}", report::rows())).get_matches();
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    if arguments.list {
        report::list();
        return ExitCode::SUCCESS;
    }
    match measure(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kvdb-bench: {error}");
            ExitCode::FAILURE
        }
    }
}

fn measure(arguments: &Arguments) -> Result<(), rows::Failure> {
    if let Some(path) = &arguments.own {
        return rows::own(path);
    }
    if !arguments.queue_worker.is_empty() {
        return rows::serve_queue(&arguments.queue_worker);
    }
    if let Some(name) = &arguments.curve {
        return growth::count(name);
    }
    if cfg!(debug_assertions) {
        eprintln!("kvdb-bench: the results of a debug build are useless; use `cargo run --release -p kvdb-bench`");
    }
    if let Some(uri) = &arguments.interfaces {
        return interfaces::measure(&arguments.cli, uri, arguments.pairs);
    }
    let chosen = rows::choose(&arguments.rows)?;
    let directory = match &arguments.dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::Builder::new().prefix("kvdb-bench-").tempdir_in(".")?,
    };
    let setup = rows::Setup { dir: directory.path(), fsync: arguments.fsync };
    if let Some(docs) = &arguments.report {
        let scope = if arguments.rows.is_empty() { page::Scope::Everything } else { page::Scope::Rows };
        return page::write(docs, &chosen, scope, &setup, arguments.pairs);
    }
    if !arguments.json && arguments.only.is_none() {
        report::head(&setup, arguments.pairs)?;
    }
    let (mut results, mut failed) = (Vec::new(), Vec::new());
    for row in chosen {
        if let Err(error) = measure_row(row, &setup, arguments, &mut results) {
            eprintln!("{}: {error}", row.name);
            failed.extend((!error.is::<rows::Skipped>()).then_some(row.name));
        }
    }
    if arguments.json && arguments.only.is_none() {
        report::json(&results)?;
    }
    if failed.is_empty() { Ok(()) } else { Err(format!("these rows failed: {}", failed.join(", ")).into()) }
}

fn measure_row(
    row: &rows::Row,
    setup: &rows::Setup<'_>,
    arguments: &Arguments,
    results: &mut Vec<pairs::Measured>,
) -> Result<(), rows::Failure> {
    for (pair, goal) in row.pairs(setup)? {
        let window = if arguments.short { Some(pair.window / SHORTER) } else { arguments.window };
        if let Some(which) = arguments.only {
            report::alone(row.name, pair.what, &pairs::alone(pair, which, arguments.pairs, window)?);
            continue;
        }
        let result = pairs::run(row.name, pair, goal, arguments.pairs, window)?;
        if !arguments.json {
            report::row(&result);
        }
        results.push(result);
    }
    Ok(())
}
