use kvdb::prelude::*;

async fn reserve(kv: &Handle, seat: u32, guest: &str) -> anyhow::Result<()> {
    let key = format!("seats/{seat}");
    kv.run_transaction(async |tx| {
        if let Some(reserved) = tx.get(&key).await? {
            anyhow::ensure!(reserved.value == guest, "seat {seat} is taken");
            return Ok(()); // an earlier call has already reserved and counted it
        }
        let taken: u32 = tx.get_value("seats/taken").await?.unwrap_or(0);
        anyhow::ensure!(taken < 100, "sold out");
        tx.put_value("seats/taken", &(taken + 1))?;
        tx.put(&key, guest)?;
        Ok(())
    })
    .await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    reserve(&kv, 1, "ann").await?;
    reserve(&kv, 1, "ann").await?;
    assert!(reserve(&kv, 1, "bob").await.is_err());
    assert_eq!(kv.get_value("seats/taken").await?, Some(1));
    Ok(())
}
