//! Runs the manual's examples that have no `main`, which doctests compile but don't run. Each module begins with a copy
//! of one example, and tests what the page says about it.
#![allow(clippy::print_stdout, clippy::unused_async, reason = "the examples leave the app's work out")]

mod periodic_jobs;
mod programs;
mod queues;
mod readme;
mod recipes;
mod services;
#[path = "../../../examples/sweep/mod.rs"]
mod sweep;
mod watches;

use std::path::Path;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::sim::Fault;
use tokio::time::sleep;

use self::sweep::{Trial, sweep};

const SECOND: Duration = Duration::from_secs(1);

/// Waits for a condition, for at most ten minutes of simulated time.
async fn until(mut is_met: impl AsyncFnMut() -> kvdb::Result<bool>) {
    let polling = async {
        while !is_met().await.unwrap() {
            sleep(SECOND / 100).await;
        }
    };
    tokio::time::timeout(600 * SECOND, polling).await.unwrap();
}

/// Runs a scenario with a crash at every moment.
fn with_crashes(scenario: impl AsyncFn(&Trial<'_>) -> anyhow::Result<()>) {
    sweep(Fault::Crash, scenario);
}

async fn was_written_once(kv: &Handle, key: &str) -> kvdb::Result<bool> {
    Ok(kv.get(key).await?.is_some_and(|pair| pair.created_index == pair.modified_index))
}

/// Returns code without what rustfmt changes.
fn unformatted(code: &str) -> String {
    code.chars().filter(|character| !character.is_whitespace() && *character != ',').collect()
}

#[test]
fn each_example_without_a_main_has_a_test() {
    let tests = [
        include_str!("../failover.rs"),
        include_str!("periodic_jobs.rs"),
        include_str!("queues.rs"),
        include_str!("readme.rs"),
        include_str!("recipes.rs"),
        include_str!("services.rs"),
        include_str!("watches.rs"),
    ];
    let tests = unformatted(&tests.concat());
    let root = Path::new(crate::links::ROOT);
    for page in crate::links::pages(&root.join("docs")).into_iter().chain([root.join("README.md")]) {
        let text = std::fs::read_to_string(&page).unwrap();
        let blocks = text.split("```").filter_map(|part| part.strip_prefix("rust"));
        for block in blocks.filter(|block| !block.contains("fn main(")) {
            let code = block.lines().skip(1).filter(|line| !line.starts_with("use "));
            assert!(tests.contains(&unformatted(&String::from_iter(code))), "no test runs this of {page:?}: {block}");
        }
    }
}
