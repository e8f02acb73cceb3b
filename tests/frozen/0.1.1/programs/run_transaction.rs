use kvdb::prelude::*;
use std::time::Duration;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    kv.run_transaction(async |tx| {
        let taken: u32 = tx.get_value("seats/taken").await?.unwrap_or(0);
        anyhow::ensure!(taken < 100, "sold out");
        tx.put_value("seats/taken", &(taken + 1))?;
        tx.put("seats/7", "Ann")?.ttl(Duration::from_secs(600));
        Ok(())
    })
    .await
}
