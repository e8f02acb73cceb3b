use kvdb::prelude::*;
use kvdb::recipes::Queue;
use std::time::Duration;

/// Stores a trial together with the id of its reminder, so that a purchase can cancel the reminder.
async fn start_trial(kv: &Handle, mail: &Queue, user: &str) -> kvdb::Result<()> {
    let reminder = mail.after(Duration::from_secs(30 * 24 * 3600)).put_value_op(user)?;
    let id = reminder.key().rsplit('/').next().unwrap_or_default().to_owned();
    let trial = format!("trials/{user}");
    let start = kv.txn().when(txn::absent(&trial)).then(txn::put(&trial, id)).then(reminder);
    start.await.map(drop) // a repeated call finds the trial, and adds no second reminder
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let mail = Queue::new(&kv, "mail");
    start_trial(&kv, &mail, "ann").await?;
    start_trial(&kv, &mail, "ann").await?;
    assert_eq!(mail.len().await?, 1);
    Ok(())
}
