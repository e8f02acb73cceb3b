use kvdb::prelude::*;
use kvdb::recipes::{JobInfo, JobState, Queue};
use std::time::{Duration, SystemTime};

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    let mail = Queue::new(&kv, "mail");
    let id = mail.after(Duration::from_secs(3600)).put("hello").await?;
    let scheduled: Vec<JobInfo> = mail.jobs(JobState::Scheduled, 10).await?;
    assert_eq!(scheduled[0].id, id);
    assert_eq!(scheduled[0].value, "hello");
    assert_eq!(mail.stats().await?.oldest_due, None);

    assert!(mail.make_due(&id).await?);
    let waiting = mail.job(&id).await?.unwrap();
    assert_eq!(waiting.state, JobState::Waiting);
    let oldest_due: Option<SystemTime> = mail.stats().await?.oldest_due;
    assert_eq!(oldest_due, waiting.due);

    let job = mail.next().await?;
    assert_eq!(mail.job(&id).await?.unwrap().state, JobState::Running);
    assert!(!mail.make_due(&id).await?);
    job.fail_with("no route").await?;
    let JobInfo { state, attempts, failed_at, reason, .. } = mail.job(&id).await?.unwrap();
    assert_eq!(state, JobState::Retrying);
    assert_eq!(attempts, Some(1));
    assert!(failed_at.is_some());
    assert_eq!(reason.as_deref(), Some("no route"));
    assert!(mail.jobs(JobState::Dead, 10).await?.is_empty());
    Ok(())
}
