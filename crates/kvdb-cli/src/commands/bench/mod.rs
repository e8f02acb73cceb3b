use std::time::Duration;

use clap::{Args, ValueEnum};
use kvdb::prelude::*;
use serde_json::{Value, json};

use crate::arguments;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::signals::Signals;
use crate::store::{Context, MissingFile};
use crate::terminal::progress_bar;

mod measure;
mod workload;

use measure::{Results, measure};
use workload::Workload;

/// Measure the speed of the store
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb bench put                     8 clients for 5 seconds on ./kvdb.redb
  kvdb --store mem: bench get --clients 1
  kvdb bench mixed --ops 100000 --keys 10000 --value-size 4096
  kvdb bench lock --keys 1 --json    all clients compete for one lock

Operations:
  put      write a random key
  get      read a random key
  mixed    90% get, 10% put
  watch    write a key and wait until a watch returns the change
  lock     take and release a random lock

Each client does one operation after the other. All clients share one connection. The keys are below kvdb-bench/ and are \
deleted at the end. Ctrl-C prints the results so far. Build with --release for meaningful numbers.")]
pub(crate) struct Bench {
    /// The operation to measure
    #[arg(value_enum, default_value_t = Kind::Mixed)]
    kind: Kind,
    /// Number of concurrent clients
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    clients: u32,
    /// Size of a value
    #[arg(long, value_name = "BYTES", default_value_t = 100)]
    value_size: usize,
    /// Number of keys or locks
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// How long to measure
    #[arg(long, value_name = "DURATION", value_parser = arguments::duration, default_value = "5s", conflicts_with = "ops")]
    duration: Duration,
    /// Number of operations, instead of a duration
    #[arg(long, value_name = "N")]
    ops: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Put,
    Get,
    Mixed,
    Watch,
    Lock,
}

impl Bench {
    pub(super) async fn run(self, context: &mut Context) -> Result<(), Failure> {
        context.missing_file = MissingFile::Create;
        let mut signals = Signals::listen()?;
        let kv = context.kv().await?;
        let directory = format!("kvdb-bench/{:016x}", rand::random::<u64>());
        let workload = Workload::new(kv, self.kind, &directory, self.keys, self.value_size);
        let outcome = self.measure(&workload, &mut signals, context.out).await;
        let cleaned = kv.delete_tree(&directory).timeout(Duration::from_mins(1)).await;
        outcome?;
        cleaned?;
        Ok(())
    }

    async fn measure(&self, workload: &Workload, signals: &mut Signals, out: Output) -> Result<(), Failure> {
        tokio::select! {
            prepared = workload.prepare() => prepared?,
            _ = signals.next() => return Ok(()),
        }
        let bar = progress_bar(self.ops, "operations");
        let results = measure(self, workload, signals.next(), &bar).await?;
        bar.finish_and_clear();
        if results.interrupted && !out.is_json() {
            note("interrupted; these are the results so far");
        }
        out.print(|| self.json(&results), || self.text(&results))?;
        results.error.map_or(Ok(()), |error| Err(error.into()))
    }

    fn json(&self, results: &Results) -> Value {
        json!({
            "kind": self.name(),
            "clients": self.clients,
            "value_size": self.value_size,
            "keys": self.keys,
            "ops": results.ops(),
            "seconds": results.elapsed.as_secs_f64(),
            "ops_per_second": results.rate(),
            "p50_us": results.percentile_us(0.5),
            "p90_us": results.percentile_us(0.9),
            "p99_us": results.percentile_us(0.99),
            "p999_us": results.percentile_us(0.999),
            "max_us": results.percentile_us(1.0),
            "interrupted": results.interrupted,
        })
    }

    fn text(&self, results: &Results) -> String {
        let time = |quantile| rounded(results.percentile(quantile));
        format!(
            "{}: {} operations, {} clients, in {:.2} s: {:.0} per second\np50 {}, p90 {}, p99 {}, p999 {}, max {}",
            self.name(),
            results.ops(),
            self.clients,
            results.elapsed.as_secs_f64(),
            results.rate(),
            time(0.5),
            time(0.9),
            time(0.99),
            time(0.999),
            time(1.0),
        )
    }

    fn name(&self) -> String {
        self.kind.to_possible_value().map(|kind| kind.get_name().to_owned()).unwrap_or_default()
    }
}

/// Formats a duration, dropping insignificant digits.
fn rounded(nanoseconds: u64) -> String {
    let unit = if nanoseconds < 1_000_000 { 10 } else { 10_000 };
    format!("{:?}", Duration::from_nanos(nanoseconds / unit * unit))
}
