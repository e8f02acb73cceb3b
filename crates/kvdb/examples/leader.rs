//! Leader election: one of several replicas writes a plan.
//!
//! Start `cargo run -p kvdb-client --example leader` in several terminals, and stop some with Ctrl-C or `kill -9`.
//! They share the file `kvdb.redb`. After `--`, a URI names another store.
#![allow(clippy::print_stdout)]

mod signals;

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Term};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let stop = signals::shutdown_signal()?;
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples&shared=true".to_owned());
    let kv = kvdb::connect(&uri).await?;
    Election::new(&kv, "planner").run_until(stop, |term| lead(&kv, term)).await?;
    Ok(kv.close().await?)
}

/// After an error, this replica resigns and campaigns again.
pub(crate) async fn lead(kv: &Handle, term: Term) -> anyhow::Result<()> {
    while !term.is_leaving() {
        kv.put("plan", "ready").fenced_by(&term).await?; // refused if another replica leads
        println!("wrote the plan");
        let _ = tokio::time::timeout(Duration::from_secs(5), term.leaving()).await;
    }
    Ok(())
}
