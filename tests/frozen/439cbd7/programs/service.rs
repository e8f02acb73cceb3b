use kvdb::prelude::*;
use kvdb::recipes::{Condition, Election, ElectionOptions, Membership, PersistentLeaseOptions, Queue, wait_for};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch::Receiver;

/// The JSON in the key `config/app`.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Config {
    title: String,
}

/// What only the leader does: writes a report every minute, and after each change of the configuration.
async fn report(kv: &Handle, fence: Fence, mut config: Receiver<Config>) -> kvdb::Result<()> {
    loop {
        let title = config.borrow_and_update().title.clone();
        let results = kv.count("results").await?;
        kv.put("report", format!("{title}: {results} results")).fenced_by(&fence).await?; // refused if another one leads
        let _ = tokio::time::timeout(Duration::from_secs(60), config.changed()).await;
    }
}

/// Registers this process and takes part in the election.
async fn lead(kv: &Handle, name: &str, address: &str) -> kvdb::Result<()> {
    let config = kv.live_value::<Config>("config/app").await?;
    let members = Membership::new(kv, "members");
    let _member = members.join(Some(name.to_owned()), address, PersistentLeaseOptions::default()).await?;
    let election = Election::new(kv, "reporter");
    loop {
        let candidate = ElectionOptions::new().id(name);
        let ended = election.lead(address, candidate, |fence| report(kv, fence, config.clone())).await;
        eprintln!("leading again in a second: {ended:?}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// The work of one job.
async fn compute(input: &str) -> String {
    input.to_uppercase()
}

/// Does jobs until `stop` ends.
async fn work(kv: &Handle, stop: impl Future<Output = ()>) -> kvdb::Result<()> {
    let mut stop = std::pin::pin!(stop);
    let jobs = Queue::new(kv, "jobs");
    loop {
        let job = tokio::select! {
            job = jobs.next() => job?,
            () = &mut stop => return Ok(()),
        };
        let result = tokio::select! {
            result = compute(job.text().unwrap_or_default()) => result,
            () = &mut stop => return job.give_back().await, // another process has it at once
        };
        let stored = txn::put(format!("results/{}", job.id), result);
        if let Err(error) = job.finish_with([stored]).await {
            eprintln!("the job comes again: {error}");
        }
    }
}

async fn run(kv: &Handle, name: &str, address: &str, stop: impl Future<Output = ()>) -> kvdb::Result<()> {
    tokio::select! {
        ended = work(kv, stop) => ended,
        ended = lead(kv, name, address) => ended,
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let Ok(store) = std::env::var("STORE") else { return Ok(test_in_memory().await?) };
    let (name, address) = (std::env::var("POD_NAME")?, std::env::var("POD_IP")?);
    let mut terminate = signal(SignalKind::terminate())?;
    let kv = kvdb::connect(&store).await?;
    // Start the web server here. The page `kubernetes` has its routes for probes.
    let ended = run(&kv, &name, &address, async { _ = terminate.recv().await }).await;
    kv.close().await?; // now another process leads
    Ok(ended?)
}

/// In your project, make this a `#[tokio::test]`.
async fn test_in_memory() -> kvdb::Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let id = Queue::new(&kv, "jobs").put("hello").await?;
    let stop = async {
        wait_for(&kv, &format!("results/{id}"), Condition::Value("HELLO".into())).await.unwrap();
        kv.put("config/app", r#"{"title": "Weekly"}"#).await.unwrap();
        wait_for(&kv, "report", Condition::Value("Weekly: 1 results".into())).await.unwrap();
    };
    run(&kv, "a", "127.0.0.1", stop).await?;
    assert!(Queue::new(&kv, "jobs").is_empty().await?);
    kv.close().await
}
