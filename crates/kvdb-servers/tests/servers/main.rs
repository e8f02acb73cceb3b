//! Tests the test servers, their fault-injecting proxy, and the script that fetches them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod consul;
mod etcd;
mod fetch;
mod process;
mod proxy;
mod redis;
mod zookeeper;

use std::process::Output;

use kvdb_test_helpers::until_blocking;

/// Returns stdout and stderr of a command.
fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}
