use kvdb::prelude::*;

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    let uri = std::env::args().nth(1);
    let kv = kvdb::connect(uri.as_deref().unwrap_or("redb:kvdb.redb?domain=examples")).await?;
    kv.add_wrapper("log", &Options::new().set("log_path", "calls.log"))?;
    kv.put("greeting", "hello").await?;

    kv.add_wrapper("no-quorum", &Options::new())?;
    if let Err(error) = kv.get("greeting").await {
        println!("with no-quorum: {:?}", error.kind());
    }
    kv.remove_wrapper("no-quorum")?;
    if let Some(pair) = kv.get("greeting").await? {
        println!("without it: {:?}", pair.text());
    }
    println!("the calls are in calls.log");
    kv.close().await
}
