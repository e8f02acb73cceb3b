use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = match std::env::args().nth(1) {
        Some(endpoint) => kvdb::new("etcdv3", "examples", &[&endpoint], Options::new()).await?,
        None => kvdb::new("redb", "examples", &["kvdb.redb"], Options::new()).await?,
    };
    let pair: KvPair = kv.put("config/color", "red").await?;
    let snapshot = kv.snapshot(&["config"]).await?;
    let mut changes = kv.watch_tree("config").await?;

    kv.put("config/color", "blue").if_unchanged(&pair).await?; // compare and set
    if let Some(Event::Put(new)) = changes.next().await.transpose()? {
        println!("watch: {:?}", new.text()); // blue
    }
    for old in snapshot.list("config").await? {
        println!("snapshot: {:?}", old.text()); // still red
    }

    // The lock is released when the closure ends, also by an error.
    let run = kv.lock("nightly-job").run(async |fence| {
        let count = kv.run_transaction(async |tx| {
            let runs = tx.get_value::<u64>("runs").await?.unwrap_or(0) + 1;
            tx.put_value("runs", &runs)?;
            Ok::<_, kvdb::Error>(runs) // or your own error type
        });
        count.fenced_by(fence).await // refused if the lock was lost
    });
    println!("run {}", run.await?);
    kv.close().await
}
