fn after() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let mail = kvdb::recipes::Queue::new(&kv, "mail");
    let id = mail.after(Duration::from_secs(3 * 24 * 3600)).put_value("remind user 7").await?;
    assert_eq!(mail.stats().await?.scheduled, 1);

    // The user has replied in time.
    assert!(mail.cancel(&id).await?);
    Ok(()) }
    main()?;
    Ok(())
}

fn queue() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let stop = kvdb::recipes::wait_for(&kv, "sent/ann", kvdb::recipes::Condition::Exists);
    use kvdb::recipes::{Queue, RunningJob};

    async fn send(job: RunningJob) -> kvdb::Result<()> {
        match job.json::<String>() {
            Ok(user) => job.finish_with([txn::put(format!("sent/{user}"), "yes")]).await,
            Err(error) => job.dead_letter(&error.to_string()).await,
        }
    }

    let emails = Queue::new(&kv, "emails").concurrency(8).job_timeout(Duration::from_secs(60));
    emails.put_value("ann").await?; // in any process
    emails.run_until(stop, send).await?;
    assert!(emails.is_empty().await?);
    Ok(()) }
    main()?;
    Ok(())
}

fn once() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let stop = kvdb::recipes::wait_for(&kv, "once/report", kvdb::recipes::Condition::Exists);
    use kvdb::recipes::{Once, OnceTurn};

    async fn send(turn: OnceTurn) -> anyhow::Result<()> {
        println!("the report of the day that began at {}", turn.number());
        Ok(()) // records the day as done
    }

    let report = Once::new(&kv, "report").every(Duration::from_secs(24 * 3600));
    report.run_until(stop, send).await?;
    assert!(report.last().await?.is_some());
    Ok(()) }
    main()?;
    Ok(())
}

fn main() -> anyhow::Result<()> {
    after()?;
    queue()?;
    once()?;
    Ok(())
}
