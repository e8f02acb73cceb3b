use std::sync::mpsc::channel;
use std::time::{Duration, UNIX_EPOCH};

use kvdb::prelude::*;
use kvdb::recipes::{Delayed, Once, OnceTurn, Queue, RunningJob};
use kvdb::sim::Sim;
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

async fn delayed_puts(kv: Handle) -> anyhow::Result<()> {
    let mail = Queue::new(&kv, "mail");
    let distant: Delayed<'_> = mail.at(UNIX_EPOCH + 500 * YEAR);
    let id = distant.put("ann").await?;
    let put = distant.put_op("bob");
    let id_of_op = put.key().rsplit('/').next().unwrap().to_owned();
    let before = Instant::now();
    kv.txn().then(put).then(mail.after(HOUR).put_value_op("eve")?).await?;
    assert_eq!(mail.stats().await?.scheduled, 3);
    assert_eq!(mail.len().await?, 3);

    assert!(mail.cancel(&id).await?);
    assert!(!mail.cancel(&id).await?);
    assert!(mail.cancel(&id_of_op).await?);

    let job = mail.next().await?;
    assert!(before.elapsed() >= HOUR - MINUTE);
    assert_eq!(job.json::<String>()?, "eve");
    assert!(!mail.cancel(&job.id).await?);
    job.finish().await?;

    mail.at(UNIX_EPOCH + YEAR).put("overdue").await?;
    assert_eq!(mail.stats().await?.waiting, 1);
    Ok(())
}

async fn timeout_backoff_and_snooze(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = channel();
    let hooks = Queue::new(&kv, "hooks").job_timeout(MINUTE).backoff(HOUR, HOUR);
    let hooks = hooks.on_failure(move |id, _| report.send(id).unwrap());
    let id = hooks.put("paid").await?;
    let mut attempts = Vec::new();
    let mut call = |job: RunningJob| {
        attempts.push(job.attempt);
        let calls = attempts.len();
        async move {
            match calls {
                1 => std::future::pending().await,
                2 => job.snooze(4 * HOUR).await,
                _ => Ok(()),
            }
        }
    };

    hooks.run_until(sleep(10 * MINUTE), &mut call).await?;
    assert_eq!(failures.try_recv()?, id);
    let stats = hooks.stats().await?;
    assert!(stats.claimed == 1 && stats.retrying == 1 && stats.scheduled == 0);

    // The backoff lasts one to two hours.
    hooks.run_until(sleep(3 * HOUR), &mut call).await?;
    let stats = hooks.stats().await?;
    assert!(stats.claimed == 0 && stats.retrying == 0 && stats.scheduled == 1);

    hooks.run_until(sleep(4 * HOUR), &mut call).await?;
    assert_eq!(attempts, [1, 2, 2]);
    assert!(failures.try_recv().is_err());
    assert!(hooks.is_empty().await?);
    Ok(())
}

async fn periodic_timeout(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = channel();
    let yearly = Once::new(&kv, "report").every(YEAR).job_timeout(MINUTE);
    let yearly = yearly.on_failure(move |number, _| report.send(number).unwrap());
    let mut attempts = 0;
    let send = |_: OnceTurn| {
        attempts += 1;
        async move {
            if attempts == 1 {
                std::future::pending::<()>().await;
            }
            anyhow::Ok(())
        }
    };
    yearly.run_until(sleep(10 * MINUTE), send).await?;
    assert!(failures.try_recv()? <= yearly.last().await?.unwrap().number);
    Ok(())
}

async fn ended_schedule(kv: Handle) -> anyhow::Result<()> {
    let never = Once::new(&kv, "never").schedule(|_| None);
    never.run_until(sleep(HOUR), async |_| anyhow::Ok(())).await?;
    assert!(never.last().await?.is_none());

    let stuck = Once::new(&kv, "stuck").schedule(Some);
    let error = stuck.run_until(sleep(HOUR), async |_| anyhow::Ok(())).await.unwrap_err();
    assert!(matches!(error.kind(), ErrorKind::InvalidArgument { .. }));
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let sim = Sim::new();
    tokio::spawn(delayed_puts(sim.client("a")?)).await??;
    tokio::spawn(timeout_backoff_and_snooze(sim.client("b")?)).await??;
    tokio::spawn(periodic_timeout(sim.client("c")?)).await??;
    tokio::spawn(ended_schedule(sim.client("d")?)).await??;
    Ok(())
}
