use kvdb::guide::moving_and_restoring;
use kvdb::prelude::*;
use kvdb::recipes::{Mirror, MirrorReason, MirrorStage};

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let from = kvdb::connect("mem:").await?;
    let to = kvdb::connect("redb:copy.redb").await?;
    from.put("a", "1").await?;
    Mirror::new(&from, &to).once().run().await?;
    to.close().await?;

    let to = kvdb::connect("redb:copy.redb?trim_slashes=true").await?;
    from.put("a", "2").await?;
    assert_eq!(Mirror::new(&from, &to).once().run().await.unwrap_err(), ErrorKind::NotEmpty);
    assert_eq!(to.get_value("a").await?, Some(1));
    Mirror::new(&from, &to).once().compare().run().await?;
    assert_eq!(to.get_value("a").await?, Some(2));
    to.close().await?;

    // This comparison only creates a key, so it needs no permission.
    let to = kvdb::connect("redb:copy.redb").await?;
    from.put("b", "3").await?;
    let mirror = Mirror::new(&from, &to).once().on_progress(|done| {
        if let MirrorStage::Copying(MirrorReason::TrimmingChanged) = done.stage {
            println!("the trimming has changed");
        }
    });
    mirror.run().await?;
    assert_eq!(to.list("").names().await?, ["a", "b"]);
    to.close().await
}
