use chrono::{DateTime, Utc};
use chrono_tz::Europe::Berlin;
use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceTurn};
use std::time::SystemTime;

fn next_tick(cron: &cron::Schedule, after: SystemTime) -> Option<SystemTime> {
    let local = DateTime::<Utc>::from(after).with_timezone(&Berlin);
    cron.after(&local).map(SystemTime::from).find(|tick| *tick > after)
}

/// Sends a report on weekdays at 06:30 in Berlin.
async fn reports(kv: &Handle, stop: impl Future) -> anyhow::Result<()> {
    let cron: cron::Schedule = "0 30 6 * * Mon-Fri".parse()?;
    Ok(Once::new(kv, "report").schedule(move |after| next_tick(&cron, after)).run_until(stop, report).await?)
}

async fn report(turn: OnceTurn) -> anyhow::Result<()> {
    println!("the tick was at the Unix second {}", turn.number());
    Ok(())
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> anyhow::Result<()> {
    let kv = kvdb::sim::Sim::new().client("a")?;
    // No weekend is that long.
    reports(&kv, tokio::time::sleep(std::time::Duration::from_secs(4 * 24 * 3600))).await?;
    let number = Once::new(&kv, "report").last().await?.unwrap().number;
    let tick = DateTime::from_timestamp(number.try_into()?, 0).unwrap().with_timezone(&Berlin);
    assert_eq!(Some(tick.time()), chrono::NaiveTime::from_hms_opt(6, 30, 0));
    Ok(())
}
