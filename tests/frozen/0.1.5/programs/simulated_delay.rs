use kvdb::recipes::Queue;
use std::time::{Duration, UNIX_EPOCH};

const SIMULATED_START: Duration = Duration::from_secs(1_893_456_000);
const HOUR: Duration = Duration::from_secs(3600);

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> kvdb::Result<()> {
    let sim = kvdb::sim::Sim::new();
    let mail = Queue::new(&sim.client("a")?, "mail");
    mail.at(UNIX_EPOCH + SIMULATED_START + HOUR).put_value("remind ann").await?;
    assert_eq!(mail.stats().await?.scheduled, 1);
    tokio::time::sleep(HOUR).await;
    assert_eq!(mail.stats().await?.waiting, 1);
    Ok(())
}
