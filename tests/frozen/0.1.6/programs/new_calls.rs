use kvdb::prelude::*;
use kvdb::recipes::{Mirror, MirrorReason};

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let from = kvdb::connect("mem:").await?;
    let to = kvdb::connect("mem:?trim_slashes=true").await?;
    from.put("/a", "1").await?;
    Mirror::new(&from, &to).once().run().await?;
    assert_eq!(to.list("").names().await?, ["a"]);
    from.put("a", "2").await?;
    assert_eq!(Mirror::new(&from, &to).once().run().await.unwrap_err(), ErrorKind::InvalidArgument);
    println!("{}", MirrorReason::NameClash.describe());
    Ok(())
}
