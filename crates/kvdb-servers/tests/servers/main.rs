//! Tests of the servers, of their proxy, and of the script that fetches them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod consul;
mod etcd;
mod fetch;
mod process;
mod proxy;
mod zookeeper;

use std::process::Output;
use std::time::{Duration, Instant};

fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < end, "never: {what}");
        std::thread::yield_now();
    }
}

/// Returns stdout and stderr of a command.
fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}
