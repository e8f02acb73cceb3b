use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;

    // A lock's default id names its process, and changes with each acquisition.
    let first = kv.lock("job").await?;
    let id = first.id().to_owned();
    assert!(id.contains(&format!(":{}-", std::process::id())), "{id}");
    assert_eq!(kv.lock_holder("job").await?.unwrap().id, id);
    first.release().await?;
    let second = kv.lock("job").await?;
    assert_ne!(second.id(), id);
    second.release().await?;

    // Without `auto=true`, the wrapper rejects calls to a healthy store until it is removed.
    kv.add_wrapper("no-quorum", &Options::new())?;
    assert_eq!(*kv.get("key").await.unwrap_err().kind(), ErrorKind::NoQuorum);
    kv.remove_wrapper("no-quorum")?;
    assert!(kv.get("key").await?.is_none());
    kv.close().await
}
