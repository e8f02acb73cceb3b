use kvdb::prelude::*;
use kvdb::recipes::Queue;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let invoices = Queue::new(&kv, "invoices");
    let leader = kv.lock("scheduler").await?;
    for month in [11, 12, 12] {
        let added = kv.run_transaction(async |tx| {
            if tx.get_value::<u32>("last-month").await? < Some(month) {
                tx.put_value("last-month", &month)?;
                tx.write(invoices.put_value_op(&month)?)?;
            }
            anyhow::Ok(())
        });
        added.fenced_by(&leader).await?;
    }
    assert_eq!(invoices.len().await?, 2);
    Ok(())
}
