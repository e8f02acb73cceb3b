use std::sync::mpsc::channel;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Election, Once, OnceTurn, Queue, RunningJob, Term};
use kvdb::sim::Sim;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(30);
const DRAIN: Duration = Duration::from_secs(5);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

async fn election(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = channel();
    let election = Election::new(&kv, "boss").id("a").address("a:80").ttl(TTL).drain(DRAIN);
    let election = election.on_failure(move |token, error| report.send((token, error.to_string())).unwrap());
    let lead = |term: Term| async move {
        assert!(term.valid_until().is_some() && !term.is_leaving());
        std::future::pending::<anyhow::Result<()>>().await
    };
    let mut leader = None;
    let stop = async {
        sleep(TTL).await;
        leader = election.leader().await.unwrap();
    };
    election.run_until(stop, lead).await?;
    let leader = leader.unwrap();
    assert!(leader.id == "a" && leader.text() == Some("a:80"));
    // The work has outlasted the drain time.
    assert_eq!(failures.try_recv()?.0, leader.token);
    Ok(())
}

async fn once(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = channel();
    let yearly = Once::new(&kv, "report").every(YEAR).drain(DRAIN);
    let yearly = yearly.on_failure(move |number, error| report.send(format!("{number}: {error}")).unwrap());
    let mut attempts = 0;
    let send = |turn: OnceTurn| {
        attempts += 1;
        async move {
            anyhow::ensure!(attempts > 1, "no mail server");
            assert!(turn.valid_until().is_some());
            turn.leaving().await;
            assert!(turn.is_leaving());
            Ok(())
        }
    };
    yearly.run_until(sleep(4 * TTL), send).await?;
    let number = yearly.last().await?.unwrap().number;
    assert_eq!(failures.try_recv()?, format!("{number}: no mail server"));
    Ok(())
}

async fn send(kv: &Handle, job: RunningJob) -> anyhow::Result<()> {
    if job.value == "invalid" {
        return Ok(job.dead_letter("not a name").await?);
    }
    anyhow::ensure!(job.attempt > 1, "no mail server");
    assert!(job.valid_until().is_some() && job.fence().token() > Revision::ZERO);
    kv.put("sending", job.id.clone()).fenced_by(&job).await?;
    job.leaving().await;
    assert!(job.is_leaving());
    Ok(job.finish_with([txn::put("sent", job.text().unwrap().to_owned())]).await?)
}

async fn queue(kv: Handle) -> anyhow::Result<()> {
    let (report, failures) = channel();
    let mail = Queue::new(&kv, "mail").id("a").concurrency(2).ttl(TTL).drain(DRAIN);
    let mail = mail.on_failure(move |id, error| report.send(format!("{id}: {error}")).unwrap());
    mail.put("ann").await?;
    mail.put("invalid").await?;
    mail.run_until(sleep(10 * TTL), |job| send(&kv, job)).await?;
    let id = kv.get("sending").await?.unwrap();
    assert_eq!(failures.try_recv()?, format!("{}: no mail server", id.text().unwrap()));
    assert_eq!(kv.get("sent").await?.unwrap().value, "ann");
    assert_eq!(mail.dead_jobs().await?[0].reason.as_deref(), Some("not a name"));
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let sim = Sim::new();
    tokio::spawn(election(sim.client("a")?)).await??;
    tokio::spawn(once(sim.client("b")?)).await??;
    tokio::spawn(queue(sim.client("c")?)).await??;
    Ok(())
}
