//! A work queue whose results are stored exactly once.
//!
//! Start `cargo run -p kvdb-client --example queue` in several terminals, and stop some with Ctrl-C or `kill -9`.
//! They share the file `kvdb.redb`. After `--`, a URI names another store.
#![allow(clippy::print_stdout)]

mod signals;

use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let stop = signals::shutdown_signal()?;
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples&shared=true".to_owned());
    let kv = kvdb::connect(&uri).await?;
    let emails = Queue::new(&kv, "emails").concurrency(8);
    emails.put_value("ann").await?;
    emails.run_until(stop, send).await?;
    Ok(kv.close().await?)
}

/// After an error, the job is retried for more than an hour.
pub(crate) async fn send(job: RunningJob) -> kvdb::Result<()> {
    let user: String = job.json()?;
    println!("welcome, {user}");
    job.finish_with([txn::put(format!("sent/{user}"), "yes")]).await
}
