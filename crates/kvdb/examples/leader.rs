//! Two candidates lead one after the other, and the store refuses the write of a former leader.
//!
//! `cargo run -p kvdb-client --example leader` uses the file `kvdb.redb`. A URI after `--` names another store.
#![allow(clippy::print_stdout)]

use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionOptions};

/// Waits until `name` leads, does the leader's work, and returns the fence of that term.
async fn candidate(kv: &Handle, name: &str) -> kvdb::Result<Fence> {
    // A service loops in here. The work is dropped when the leadership is lost.
    let work = |fence: Fence| async move {
        kv.put("report", name).fenced_by(&fence).await?;
        println!("{name} leads");
        Ok(fence)
    };
    Election::new(kv, "reporter").run(name, ElectionOptions::new().id(name), work).await
}

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let uri = std::env::args().nth(1);
    let kv = kvdb::connect(uri.as_deref().unwrap_or("redb:kvdb.redb?domain=examples")).await?;
    let (former, _) = tokio::try_join!(candidate(&kv, "a"), candidate(&kv, "b"))?;
    match kv.put("report", "late").fenced_by(&former).await {
        Err(error) if error == ErrorKind::LockLost => println!("a late write is refused"),
        other => println!("a late write returns {:?}", other?),
    }
    kv.close().await
}
