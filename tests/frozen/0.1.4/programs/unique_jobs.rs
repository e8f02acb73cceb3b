use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};

/// Returns false if an export of this user is queued or running already.
async fn request_export(kv: &Handle, exports: &Queue, user: &str) -> kvdb::Result<bool> {
    let marker = format!("exporting/{user}");
    let add = kv.txn().when(txn::absent(&marker)).then(txn::put(&marker, "yes")).then(exports.put_op(user));
    Ok(add.await?.succeeded)
}

async fn export(job: RunningJob) -> kvdb::Result<()> {
    let Some(user) = job.text() else { return job.dead_letter("not a name").await };
    println!("exporting the data of {user}");
    job.finish_with([txn::delete(format!("exporting/{user}"))]).await
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let exports = Queue::new(&kv, "exports");
    assert!(request_export(&kv, &exports, "ann").await?);
    assert!(!request_export(&kv, &exports, "ann").await?);
    assert_eq!(exports.len().await?, 1);
    exports.run_until(tokio::time::sleep(std::time::Duration::from_secs(60)), export).await?;
    assert!(request_export(&kv, &exports, "ann").await?);
    Ok(())
}
