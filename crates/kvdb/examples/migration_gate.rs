//! Replicas that serve only after one of them has migrated the data.
//!
//! `cargo run -p kvdb-client --example migration_gate` uses the file `kvdb.redb`. A URI after `--` names another store.
#![allow(clippy::print_stdout)]

use kvdb::prelude::*;
use kvdb::recipes::Once;

/// Stands for the database that is migrated.
const DATABASE: &str = "schema-version.txt";

/// The version of the schema is the number of steps.
const STEPS: [&str; 2] = ["create the table", "add an index"];

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples".to_owned());
    let kv = kvdb::connect(&uri).await?;
    tokio::try_join!(replica(&kv, "a"), replica(&kv, "b"))?;
    Ok(kv.close().await?)
}

async fn replica(kv: &Handle, name: &str) -> anyhow::Result<()> {
    let schema = Once::new(kv, "schema").id(name);
    let migrated = schema.run(STEPS.len().try_into()?, async |_| {
        // The database knows its version. The record of `Once` only saves work, and a store such as Redis can lose it.
        for (version, step) in STEPS.iter().enumerate().skip(database_version()?) {
            apply(step, version)?;
        }
        anyhow::Ok(())
    });
    migrated.await?;
    anyhow::ensure!(
        database_version()? >= STEPS.len(),
        "the schema is older than its record; if the database was restored, run `kvdb del once/schema` and restart"
    );
    println!("{name} serves");
    Ok(())
}

fn database_version() -> anyhow::Result<usize> {
    Ok(if std::fs::exists(DATABASE)? { std::fs::read_to_string(DATABASE)?.parse()? } else { 0 })
}

/// Applies a step if the database has the `expected` version. A step can finish after its replica has died, so in a real database,
/// check the version, apply the step and store the new version in one transaction.
fn apply(step: &str, expected: usize) -> anyhow::Result<()> {
    if database_version()? == expected {
        println!("migrating: {step}");
        let draft = format!("{DATABASE}.new");
        std::fs::write(&draft, (expected + 1).to_string())?;
        std::fs::rename(draft, DATABASE)?;
    }
    Ok(())
}
