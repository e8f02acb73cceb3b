use futures_util::future::try_join_all;
use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let keys: Vec<String> = (0..2_000).map(|id| format!("tables/{id}")).collect();
    kv.put_many(keys.iter().map(|key| (key, "new"))).await?;
    assert!(kv.get_many(&keys).await?.iter().all(Option::is_some));
    try_join_all(keys[..3].iter().map(|key| kv.delete(key).if_value("new").into_future())).await?;
    Ok(())
}
