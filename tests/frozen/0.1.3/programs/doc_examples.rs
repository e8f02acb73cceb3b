fn election() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::{prelude::*, recipes::*}; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let stop = tokio::time::sleep(Duration::from_millis(50));
    async fn lead(kv: &Handle, term: Term) -> kvdb::Result<()> {
        kv.put("schedule", "12:00").fenced_by(&term).await?;
        term.leaving().await;
        Ok(())
    }
    Election::new(&kv, "boss").address("10.0.0.7:80").run_until(stop, |term| lead(&kv, term)).await
    }
    main()?;
    Ok(())
}

fn once() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::{prelude::*, recipes::*}; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let stop = tokio::time::sleep(Duration::from_millis(50));
    async fn report(turn: OnceTurn) -> anyhow::Result<()> {
        println!("the report of the day that began at {}", turn.number());
        Ok(())
    }
    Once::new(&kv, "report").every(Duration::from_secs(24 * 3600)).run_until(stop, report).await
    }
    main()?;
    Ok(())
}

fn queue() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::{prelude::*, recipes::*}; use std::time::Duration; let kv = kvdb::connect("mem:").await?;
    let stop = tokio::time::sleep(Duration::from_millis(50));
    async fn send(job: RunningJob) -> kvdb::Result<()> {
        match job.json::<String>() {
            Ok(user) => job.finish_with([txn::put(format!("sent/{user}"), "yes")]).await,
            Err(error) => job.dead_letter(&error.to_string()).await,
        }
    }
    Queue::new(&kv, "mail").concurrency(8).run_until(stop, send).await
    }
    main()?;
    Ok(())
}

fn live_value_with_default() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let workers = kv.live_value_with_default("config/workers", 2).await?;
    assert_eq!(*workers.borrow(), 2);
    Ok(()) }
    main()?;
    Ok(())
}

fn main() -> anyhow::Result<()> {
    election()?;
    once()?;
    queue()?;
    live_value_with_default()?;
    Ok(())
}
