fn store_config() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    #[derive(serde::Deserialize)]
    struct Settings {
        store: kvdb::StoreConfig,
    }

    let by_parts = r#"{"store": {"name": "mem", "domain": "app", "endpoints": [], "options": {"timeout": 3}}}"#;
    for file in [by_parts, r#"{"store": "mem:?domain=app"}"#] {
        let settings: Settings = serde_json::from_str(file)?;
        let kv = settings.store.open().await?;
    }
    Ok(()) }
    main()?;
    Ok(())
}

fn factory_open() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    let options = kvdb::Options::new().set("history_revisions", 100).set("timeout", "3s");
    let backend = kvdb_memory::FACTORY.open(&[], &options).await?;
    let kv = kvdb::Handle::open("mem", backend, "myapp", &options)?;
    Ok(()) }
    main()?;
    Ok(())
}

fn get_many() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    kv.put_many([("a", "1"), ("b", "2")]).await?;
    let found = kv.get_many(["b", "c"]).await?;
    assert!(found[0].is_some() && found[1].is_none());
    Ok(()) }
    main()?;
    Ok(())
}

fn run_transaction() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let paid = kv.run_transaction(async |tx| {
        tx.put("orders/7", "paid")?;
        let balance: u64 = tx.get_value("balance").await?.unwrap_or(0);
        anyhow::ensure!(balance >= 5, "the balance is too low");
        tx.put_value("balance", &(balance - 5))?;
        Ok(())
    });
    assert!(paid.await.is_err() && kv.get("orders/7").await?.is_none());
    Ok(()) }
    main()?;
    Ok(())
}

fn hand_over() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; fn stop_this_process() {}
    let kv = kvdb::connect("redb:app.redb?shared=true").await?;
    // After the app has received the signal TSTP:
    kv.hand_over().await?;
    stop_this_process();
    Ok(()) }
    main()?;
    Ok(())
}

fn lock_run() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let report = kv.lock("report").run(async |fence| {
        let jobs = kv.count("jobs").await?;
        anyhow::ensure!(jobs < 1_000, "too many jobs");
        kv.put_value("report", &jobs).fenced_by(&fence).await?;
        Ok(jobs)
    });
    assert_eq!(report.await?, 0);
    Ok(()) }
    main()?;
    Ok(())
}

fn election_run() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> anyhow::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    use kvdb::recipes::{Election, ElectionOptions};
    let election = Election::new(&kv, "scheduler");
    let led = election.run("10.0.0.7:80", ElectionOptions::new(), async |fence| {
        let hour: u8 = "12".parse()?;
        kv.put_value("schedule", &hour).fenced_by(&fence).await?;
        anyhow::Ok(())
    });
    led.await
    }
    main()?;
    Ok(())
}

fn skip_leased() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::{prelude::*, recipes::Mirror};
    let (from, to) = (kvdb::connect("mem:").await?, kvdb::connect("mem:").await?);
    let result = Mirror::new(&from, &to).skip_leased().once().run().await?;
    println!("{} keys left out", result.leased);
    Ok(()) }
    main()?;
    Ok(())
}

fn fail_with() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    let emails = kvdb::recipes::Queue::new(&kv, "emails").tries(1);
    emails.put("welcome user 7").await?;
    assert!(emails.next().await?.fail_with("no such mailbox").await?);
    assert_eq!(emails.dead_jobs().await?[0].reason.as_deref(), Some("no such mailbox"));
    Ok(()) }
    main()?;
    Ok(())
}

fn is_claim() -> anyhow::Result<()> {
    assert!(!kvdb::recipes::Queue::is_claim("insurance/claims/7"));
    Ok(())
}

fn resume() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    kv.put("staging/color", "red").await?;
    let transfer = kvdb::recipes::Transfer::tree(&kv, "staging", "live").resume();
    transfer.on_progress(|done| println!("{} of {} keys", done.copied, done.keys)).rename().await?;
    Ok(()) }
    main()?;
    Ok(())
}

fn visible() -> anyhow::Result<()> {
    use kvdb_core::key_text::{escape, unescape, visible};

    assert_eq!(visible(&escape("a\u{202e}b")), r"a\xe2\x80\xaeb");
    assert_eq!(unescape(r"a\xe2\x80\xaeb"), "a\u{202e}b");
    Ok(())
}

fn handle_of() -> anyhow::Result<()> {
    #[tokio::main] async fn main() -> kvdb::Result<()> {
    use kvdb::prelude::*; use std::sync::Arc;
    let kv: Arc<dyn Kvdb> = Arc::new(kvdb::connect("mem:").await?);
    let handle = Handle::of(&*kv).expect("it was made of a handle");
    kvdb::recipes::Queue::new(handle, "mail").put("hello").await?;
    Ok(()) }
    main()?;
    Ok(())
}

fn main() -> anyhow::Result<()> {
    store_config()?;
    factory_open()?;
    get_many()?;
    run_transaction()?;
    hand_over()?;
    lock_run()?;
    election_run()?;
    skip_leased()?;
    fail_with()?;
    is_claim()?;
    resume()?;
    visible()?;
    handle_of()?;
    Ok(())
}
