//! `kvdb demo`: checks the most important promises on a real store, and prints one line for each.

mod fence;
mod lock;
mod put_get;
mod race;
mod reopen;
mod report;
mod ttl;
mod watch;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb::prelude::*;

pub use report::{Line, Report, Verdict};

use crate::failure::Failure;
use report::Checked;

/// The timeout for checking one promise, after which it counts as broken. On a working store, checks are much faster.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Opens the store, checks every promise under a new directory, deletes the directory and closes the store. Each line
/// is passed to `out` immediately. A durable store is closed and reopened along the way.
///
/// # Errors
/// Fails if opening, cleaning up or closing the store fails, or if `out` does. Broken promises only go in the report.
pub async fn run(
    open: impl AsyncFn() -> kvdb::Result<Handle>,
    out: &mut impl FnMut(&Line) -> Result<(), Failure>,
) -> Result<Report, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let base = format!("kvdb-demo/{}-{}", std::process::id(), now.as_nanos());
    let kv = open().await?;
    let mut report = Report::default();
    let mut add = |line: Line| out(&line).map(|()| report.lines.push(line));
    add(check("put and get", put_get::check(&kv, &base)).await)?;
    add(check("compare and set", race::check(&kv, &base)).await)?;
    add(check("watch", watch::check(&kv, &base)).await)?;
    add(check("lock", lock::check(&kv, &base)).await)?;
    add(check("fence", fence::check(&kv, &base)).await)?;
    add(check("time to live", ttl::check(&kv, &base)).await)?;
    let (line, kv) = reopen::check(kv, &base, &open).await?;
    add(line)?;
    kv.delete_tree(&base).await?;
    kv.close().await?;
    Ok(report)
}

async fn check(promise: &'static str, check: impl Future<Output = Checked>) -> Line {
    let checked = tokio::time::timeout(TIMEOUT, check).await;
    let checked = checked.unwrap_or_else(|_| Err(format!("it did not end within {TIMEOUT:?}").into()));
    Line::new(promise, checked)
}
