use kvdb::prelude::*;
use kvdb::recipes::{Queue, RunningJob};

/// Returns false if a job for this document is already waiting.
async fn request_reindex(kv: &Handle, reindexing: &Queue, document: u64) -> kvdb::Result<bool> {
    let marker = format!("stale/{document}");
    let add = kv.txn().when(txn::absent(&marker)).then(txn::put(&marker, "yes"));
    Ok(add.then(reindexing.put_value_op(&document)?).await?.succeeded)
}

async fn reindex(kv: &Handle, job: RunningJob) -> kvdb::Result<()> {
    let document: u64 = job.json()?;
    // From now on, a request adds a new job. Unlike `kv.delete`, this succeeds on a retry, when the marker is already gone.
    kv.txn().then(txn::delete(format!("stale/{document}"))).await?.or_err()?;
    let text: Option<String> = kv.get_value(&format!("documents/{document}")).await?;
    println!("indexing {text:?}");
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let reindexing = Queue::new(&kv, "reindexing");
    request_reindex(&kv, &reindexing, 7).await?;
    request_reindex(&kv, &reindexing, 7).await?;
    assert_eq!(reindexing.len().await?, 1);
    reindexing.run_until(tokio::time::sleep(std::time::Duration::from_secs(60)), |job| reindex(&kv, job)).await?;
    assert!(reindexing.is_empty().await?);
    Ok(())
}
