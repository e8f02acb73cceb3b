use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let endpoint = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:2379".into());
    let kv = kvdb::new("etcdv3", "myapp", &[&endpoint], Options::new()).await?;

    // `run` releases the lock when the closure ends, also with an error.
    let deploy = kv.lock("deploy").run(async |fence| {
        // The store refuses this write if the lock was lost.
        kv.put("version", "1.4").fenced_by(&fence).await
    });
    let pair: KvPair = deploy.await?;
    println!("wrote {}", pair.key);

    kv.close().await
}
