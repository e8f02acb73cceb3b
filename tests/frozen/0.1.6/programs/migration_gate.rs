use kvdb::prelude::*;
use kvdb::recipes::Once;

const STEPS: [&str; 2] = ["create the table", "add an index"];

trait Database {
    async fn version(&self) -> anyhow::Result<usize>;
    /// Applies a step and raises the version, in one transaction. Does nothing unless the version is `expected`.
    async fn apply(&self, step: &str, expected: usize) -> anyhow::Result<()>;
}

async fn migrate(kv: &Handle, database: &impl Database) -> anyhow::Result<()> {
    let schema = Once::new(kv, "schema");
    let migrated = schema.run(STEPS.len().try_into()?, async |_| {
        for (version, step) in STEPS.iter().enumerate().skip(database.version().await?) {
            database.apply(step, version).await?;
        }
        anyhow::Ok(())
    });
    migrated.await?;
    anyhow::ensure!(
        database.version().await? >= STEPS.len(),
        "the schema is older than its record; if the database was restored, run `kvdb del once/schema` and restart"
    );
    Ok(()) // now this replica may serve
}

impl Database for std::cell::Cell<usize> {
    async fn version(&self) -> anyhow::Result<usize> {
        Ok(self.get())
    }

    async fn apply(&self, _: &str, expected: usize) -> anyhow::Result<()> {
        self.set(expected + 1);
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let database = std::cell::Cell::new(0);
    migrate(&kv, &database).await?;
    assert_eq!(database.replace(1), 2);
    assert!(migrate(&kv, &database).await.is_err());
    Ok(())
}
