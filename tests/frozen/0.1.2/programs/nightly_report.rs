use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceOutcome};

const DAY: u64 = 24 * 3600;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let uri = std::env::args().nth(1).unwrap_or_else(|| "redb:kvdb.redb?domain=examples".to_owned());
    let nights: u32 = std::env::args().nth(2).map_or(Ok(1), |text| text.parse())?;
    let kv = kvdb::connect(&uri).await?;
    let report = Once::new(&kv, "nightly-report");

    let mut next = Duration::ZERO;
    for _ in 0..nights {
        tokio::time::sleep(next.saturating_sub(SystemTime::now().duration_since(UNIX_EPOCH)?)).await;
        let day = SystemTime::now().duration_since(UNIX_EPOCH)?.max(next).as_secs() / DAY;
        // Await the call before you compute the next tick: this replica takes over if the runner fails.
        match report.run(day, async |_| send_report(&kv).await).await {
            Ok(OnceOutcome::Ran(orders)) => println!("day {day}: sent, with {orders} orders"),
            Ok(OnceOutcome::Done(_)) => println!("day {day}: done elsewhere"),
            Err(error) => eprintln!("day {day}: failed here, so another replica tries: {error:#}"),
        }
        next = Duration::from_secs((day + 1) * DAY);
    }
    Ok(kv.close().await?)
}

async fn send_report(kv: &Handle) -> anyhow::Result<u64> {
    Ok(kv.count("orders").await?)
}
