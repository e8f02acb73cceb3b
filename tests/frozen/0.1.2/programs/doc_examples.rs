fn once() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    use kvdb::recipes::{Once, OnceOutcome};

    let report = Once::new(&kv, "report");
    let send = async |_| anyhow::Ok("sent");
    assert!(matches!(report.run(7, send).await?, OnceOutcome::Ran("sent")));
    assert!(matches!(report.run(7, send).await?, OnceOutcome::Done(_)));
    Ok(()) }
    main()?;
    Ok(())
}

fn shards() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let stop = tokio::time::sleep(std::time::Duration::from_millis(50));
    use kvdb::recipes::{Shard, Shards};

    async fn consume(kv: Handle, shard: Shard) -> anyhow::Result<()> {
        shard.leaving().await; // an app works until then
        kv.put_value(&format!("offsets/{}", shard.number()), &42).fenced_by(&shard).await?;
        Ok(()) // returning hands the shard over
    }

    Shards::new(&kv, "ingest", 64).run_until(stop, |shard| consume(kv.clone(), shard)).await?;
    Ok(()) }
    main()?;
    Ok(())
}

fn shard_of() -> anyhow::Result<()> {
    assert_eq!(kvdb::recipes::shard_of("tenant-7", 64), 21);
    Ok(())
}

fn put_op() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let queue = kvdb::recipes::Queue::new(&kv, "mails");
    let lock = kv.lock("scheduler").await?;
    kv.txn().fenced_by(&lock).then(txn::put("last-mail", "7")).then(queue.put_op("mail 7")).await?;
    assert_eq!(queue.len().await?, 1);
    Ok(()) }
    main()?;
    Ok(())
}

fn is_lock_busy() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let lock = kv.lock("job").await?;
    assert!(kv.try_lock("job").await.is_err_and(|error| error.is_lock_busy()));
    assert!(!kv.delete("job").await.unwrap_err().is_lock_busy()); lock.release().await }
    main()?;
    Ok(())
}

fn main() -> anyhow::Result<()> {
    once()?;
    shards()?;
    shard_of()?;
    put_op()?;
    is_lock_busy()?;
    Ok(())
}
