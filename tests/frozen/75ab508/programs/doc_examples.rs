fn history() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    kv.put("color", "red").await?;
    kv.delete("color").await?;
    let history = kvdb::recipes::history(&kv, "color").await?;
    assert!(matches!(history.events[..], [Event::Put(_), Event::Delete(_)]));
    Ok(()) }
    main()?;
    Ok(())
}

fn lock_inspector() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let _lock = kv.lock("nightly").id("web1").await?;
    for lock in kvdb::recipes::LockInspector::new(&kv).list().await? {
        println!("{}: {:?} holds it, {} wait", lock.name, lock.holders.first(), lock.waiters.len());
    }
    Ok(()) }
    main()?;
    Ok(())
}

fn transfer() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    kv.put("staging/color", "red").await?;
    let moved = kvdb::recipes::Transfer::tree(&kv, "staging", "live").rename().await?;
    assert_eq!((moved.keys, moved.is_atomic), (1, true));
    Ok(()) }
    main()?;
    Ok(())
}

fn dump_writer() -> Result<(), Box<dyn std::error::Error>> {
    use kvdb::recipes::{DumpWriter, deserialize_from};

    let mut dump = DumpWriter::new(Vec::new(), 7.into())?;
    dump.write(kvdb::KvPair::new("a", "1"))?;
    let mut keys = Vec::new();
    deserialize_from(dump.finish()?.as_slice(), |pair| keys.push(pair.key))?;
    assert_eq!(keys, ["a"]);
    Ok::<(), Box<dyn std::error::Error>>(())
}

fn delete_all() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let old = txn::Span::TextPrefix("config/v1/".to_owned());
    kv.txn().then(txn::delete_all(old)).then(txn::put("config/current", "v2")).await?.or_err()?;
    Ok(()) }
    main()?;
    Ok(())
}

fn list_text_prefix() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    for key in ["vol-1", "vol-2", "volume"] { kv.put(key, "").await?; }
    assert_eq!(kv.list_text_prefix("vol-").names().await?, ["vol-1", "vol-2"]);
    Ok(()) }
    main()?;
    Ok(())
}

fn watch_text_prefix() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let watch = kv.watch_text_prefix("vol-").await?;
    drop(watch); Ok(()) }
    main()?;
    Ok(())
}

fn fence_as_text() -> Result<(), Box<dyn std::error::Error>> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let lock = kv.lock("job").await?;
    let text = lock.fence().to_string();
    kv.put("job/result", "42").fenced_by(text.parse::<Fence>()?).await?;
    Ok(()) }
    main()?;
    Ok(())
}

fn store_uri() -> Result<(), Box<dyn std::error::Error>> {
    let uri = kvdb::StoreUri::parse("MEM:cache?domain=app\n")?;
    assert_eq!(uri.option("domain"), Some("app"));
    assert_eq!(uri.to_string(), "mem:cache");
    assert_eq!(uri.set("timeout", "3s").reveal(), "mem:cache?domain=app&timeout=3s");
    Ok::<(), kvdb::Error>(())?;
    Ok(())
}

fn conventions() -> Result<(), Box<dyn std::error::Error>> {
    use kvdb_core::registry::{BackendFactory, Conventions, UriPath};
    static FACTORY: BackendFactory = BackendFactory {
        name: "mine", aliases: &[], api: "mine", package: "mine", capabilities: kvdb_core::Capabilities::empty(),
        limits: || unreachable!(), connect: |_, _| unreachable!(), version: |_, _| unreachable!() };
    kvdb_core::inventory::submit! {
        Conventions::of(&FACTORY)
            .with_path(UriPath::Option("database"))
            .with_examples(&[("mine://h1/shop", "the database `shop`")])
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    history()?;
    lock_inspector()?;
    transfer()?;
    dump_writer()?;
    delete_all()?;
    list_text_prefix()?;
    watch_text_prefix()?;
    fence_as_text()?;
    store_uri()?;
    conventions()?;
    Ok(())
}
