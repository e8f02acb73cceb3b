//! A periodic job: one of several replicas sends a report each night at 02:00 UTC.
//!
//! Start `cargo run -p kvdb-client --example nightly_report` in several terminals, and stop some with Ctrl-C or `kill -9`.
//! They share the file `kvdb.redb`. After `--`, a URI names another store.
#![allow(clippy::print_stdout)]

mod signals;

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceTurn};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let stop = signals::shutdown_signal()?;
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples&shared=true".to_owned());
    let kv = kvdb::connect(&uri).await?;
    let report = Once::new(&kv, "nightly-report").every(24 * HOUR).offset(2 * HOUR);
    report.run_until(stop, |turn| send_report(&kv, turn)).await?;
    Ok(kv.close().await?)
}

/// After an error, the replicas retry until the report is sent or the next one is due.
pub(crate) async fn send_report(kv: &Handle, turn: OnceTurn) -> anyhow::Result<()> {
    println!("report {}: sent, with {} orders", turn.number(), kv.count("orders").await?);
    Ok(())
}
