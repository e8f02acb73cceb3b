use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let endpoint = std::env::args().nth(1).unwrap_or_else(|| "http://localhost:2379".into());
    let kv = kvdb::new("etcdv3", "myapp", &[&endpoint], Options::new()).await?;

    let lock = kv.lock("deploy").await?;
    // The store refuses this write if the lock was lost.
    let pair: KvPair = kv.put("version", "1.4").fenced_by(&lock).await?;
    println!("wrote {}", pair.key);

    lock.release().await?;
    kv.close().await
}
