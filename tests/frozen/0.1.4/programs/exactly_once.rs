use kvdb::prelude::*;
use kvdb::recipes::RunningJob;

async fn book(kv: &Handle, job: RunningJob) -> kvdb::Result<()> {
    let Ok(amount) = job.json::<u64>() else { return job.dead_letter("not an amount").await };
    let booked = format!("booked/{}", job.id);
    let booking = kv.run_transaction(async |tx| {
        if tx.get(&booked).await?.is_none() {
            let balance: u64 = tx.get_value("balances/ann").await?.unwrap_or(0);
            tx.put_value("balances/ann", &(balance + amount))?;
            tx.put(&booked, "yes")?; // a later attempt finds this key
        }
        Ok::<_, kvdb::Error>(())
    });
    booking.fenced_by(&job).await?; // refused if another worker has the job by now
    job.finish_with([txn::delete(&booked)]).await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let payments = kvdb::recipes::Queue::new(&kv, "payments");
    payments.put_value(&30).await?;
    payments.put_value(&12).await?;
    payments.put("no number").await?;
    payments.run_until(tokio::time::sleep(std::time::Duration::from_secs(60)), |job| book(&kv, job)).await?;
    assert_eq!(kv.get_value::<u64>("balances/ann").await?, Some(42));
    assert_eq!(kv.count("booked").await?, 0);
    assert_eq!(payments.dead_jobs().await?[0].reason.as_deref(), Some("not an amount"));
    Ok(())
}
