use kvdb::recipes::{Shards, shard_of};

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let mut watch = Shards::new(&kv, "tenants", 64).watch_owners();
    let owners = watch.next().await?; // the present owners; call it in a loop to follow them
    match &owners[shard_of("tenant-7", 64) as usize] {
        Some(owner) => println!("send it to {}", owner.address),
        None => println!("the shard is moving: try again in a moment"),
    }
    Ok(())
}
