use kvdb::guide::stored_formats;
use kvdb::prelude::*;
use kvdb::recipes::Mirror;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;

    // A watch reports its position although all writes are to the watched keys, and floats are read exactly.
    let mut watch = kv.watch_tree("ratios").progress().await?;
    let first = kv.put("ratios/first", "0").await?.modified_index;
    for number in 1..=250 {
        let ratio = f64::from(number) / 7e9;
        kv.put_value("ratios/last", &ratio).await?;
        assert_eq!(kv.get_value::<f64>("ratios/last").await?, Some(ratio));
    }
    while !matches!(watch.next().await.unwrap()?, Event::Progress(revision) if revision >= first) {}

    // A resumed mirror ends although the source's last write was a lock.
    let copy = kvdb::connect("mem:").await?;
    Mirror::new(&kv, &copy).once().run().await?;
    kv.lock("job").await?.release().await?;
    Mirror::new(&kv, &copy).once().run().await?;
    assert_eq!(copy.list("").names().await?, ["ratios/first", "ratios/last"]);
    Ok(())
}
