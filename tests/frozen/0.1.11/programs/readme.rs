use kvdb::prelude::*;

struct Config {
    store: String,
    endpoints: Vec<String>,
}

async fn tour(config: Config) -> kvdb::Result<()> {
    let kv = kvdb::StoreConfig::new(config.store, "myapp", config.endpoints, Options::new()).open().await?;
    kv.add_wrapper("log", &Options::new())?; // logs each call, on any store

    let mut version = kv.put("version", "1.4").await?;
    version.value = "1.5".into();
    kv.compare_and_set(&version, KvFlags::MODIFIED_INDEX, None).await?; // fails if another process wrote first

    let tx = kv.tx(); // writes both keys, or neither
    tx.put("db/host", "db2")?;
    tx.put("db/port", "5433")?;
    tx.commit().await?;

    let snapshot = kv.snapshot(&["db"]).await?; // a read-only `Kvdb` at one revision
    let settings = snapshot.list("db").await?;

    assert_eq!(kv.info().wrappers, ["log"]);
    assert_eq!(Vec::from_iter(settings.iter().map(|pair| pair.text().unwrap())), ["db2", "5433"]);
    assert_eq!(kv.get("version").await?.unwrap().value, "1.5");
    let stale = kv.compare_and_set(&version, KvFlags::MODIFIED_INDEX, None).await;
    assert_eq!(stale.unwrap_err(), ErrorKind::Modified);
    kv.put("db/host", "db3").await?;
    assert_eq!(snapshot.get("db/host").await?.unwrap().value, "db2");
    kv.close().await
}

#[tokio::main]
async fn main() -> kvdb::Result<()> {
    tour(Config { store: "mem".to_owned(), endpoints: vec!["readme".to_owned()] }).await
}
