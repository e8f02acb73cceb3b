use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    match kv.try_lock("cleanup").run(async |fence| kv.delete_tree("tmp").fenced_by(&fence).await).await {
        Err(error) if error.is_lock_busy() => println!("another process cleans up"),
        deleted => println!("deleted {} keys", deleted?),
    }
    Ok(())
}
