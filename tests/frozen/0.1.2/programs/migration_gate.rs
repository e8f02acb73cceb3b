use kvdb::prelude::*;
use kvdb::recipes::Once;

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
    let migrated = schema.run(STEPS.len().try_into()?, async |turn| {
        // Versions can be skipped, so apply all missing steps. After a crash a step runs again, so it must allow that.
        for step in STEPS.iter().skip(turn.last().unwrap_or(0).try_into()?) {
            println!("migrating: {step}");
        }
        anyhow::Ok(())
    });
    migrated.await?;
    println!("{name} serves");
    Ok(())
}
