use kvdb::prelude::*;
use kvdb::recipes::Mirror;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let source = kvdb::connect("mem:").await?;
    let copy = kvdb::connect("mem:").await?;
    source.put_many([("kept", "1"), ("obsolete", "1")]).await?;
    Mirror::new(&source, &copy).once().run().await?;

    // A mirror that only follows a lock and a deletion doesn't take another writer's key for its own.
    copy.put("foreign", "1").await?;
    source.lock("job").await?.release().await?;
    source.delete("obsolete").await?;
    Mirror::new(&source, &copy).once().run().await?;
    let refused = Mirror::new(&source, &copy).compare().once().run().await.unwrap_err();
    assert_eq!(*refused.kind(), ErrorKind::NotEmpty);
    assert_eq!(copy.list("").names().await?, ["foreign", "kept"]);
    Ok(())
}
