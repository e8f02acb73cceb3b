use kvdb::prelude::*;
use kvdb::recipes::Mirror;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let to = kvdb::connect("mem:").await?;
    let from = kvdb::connect("redb:source.redb").await?;
    from.put("old", "1").await?;
    from.close().await?;
    std::fs::copy("source.redb", "backup.redb")?;

    let from = kvdb::connect("redb:source.redb").await?;
    from.put("new", "1").await?;
    Mirror::new(&from, &to).once().run().await?;
    from.close().await?;
    std::fs::copy("backup.redb", "source.redb")?;

    let from = kvdb::connect("redb:source.redb").await?;
    assert_eq!(Mirror::new(&from, &to).once().run().await.unwrap_err(), ErrorKind::NotEmpty);
    // The source passes the mirror's position, so only the target still knows of the loss.
    for value in ["2", "3", "4"] {
        from.put("old", value).await?;
    }
    assert_eq!(Mirror::new(&from, &to).once().run().await.unwrap_err(), ErrorKind::NotEmpty);
    assert_eq!(to.list("").names().await?, ["new", "old"]);

    Mirror::new(&from, &to).once().delete().run().await?;
    assert_eq!(to.list("").names().await?, ["old"]);
    Ok(from.close().await?)
}
