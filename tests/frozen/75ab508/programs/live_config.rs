use kvdb::prelude::*;

#[derive(Default, serde::Deserialize)]
struct Config {
    workers: usize,
}

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let uri = std::env::args().nth(1);
    let kv = kvdb::connect(uri.as_deref().unwrap_or("redb:kvdb.redb?domain=examples")).await?;
    kv.put("settings", r#"{"workers": 2}"#).await?;
    let mut config = kv.live_value::<Config>("settings").await?;
    println!("{} workers", config.borrow_and_update().workers);

    // Usually another process writes, such as `kvdb edit settings`.
    kv.put("settings", r#"{"workers": 8}"#).await?;
    if config.changed().await.is_ok() {
        println!("{} workers", config.borrow().workers);
    }
    kv.close().await
}
