//! Checks cron schedules when daylight saving time skips or repeats an hour (contract 13.49), both those of `Once::cron` and those
//! that an app builds on the `cron` crate. The tests run in simulated time.

use std::future::ready;
use std::time::{Duration, SystemTime};

use chrono::{DateTime, Utc};
use chrono_tz::Europe::Berlin;
use kvdb::prelude::*;
use kvdb::recipes::{Once, OnceTurn};
use kvdb::sim::{Profile, Sim};
use tokio::time::{Instant, sleep};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

type NextTick = fn(&cron::Schedule, SystemTime) -> Option<SystemTime>;

fn first_of_each(cron: &cron::Schedule, after: SystemTime) -> Option<SystemTime> {
    let local = DateTime::<Utc>::from(after).with_timezone(&Berlin);
    let is_first = |tick: &DateTime<_>| tick.naive_local().and_local_timezone(Berlin).earliest() == Some(*tick);
    cron.after(&local).find(is_first).map(SystemTime::from)
}

/// During the repeated hour, this returns ticks in the past.
fn by_wall_clock(cron: &cron::Schedule, after: SystemTime) -> Option<SystemTime> {
    let wall_clock = DateTime::<Utc>::from(after).with_timezone(&Berlin).naive_local().and_utc();
    cron.after(&wall_clock)
        .find_map(|tick| tick.naive_utc().and_local_timezone(Berlin).earliest())
        .map(SystemTime::from)
}

fn store_at(time: &str) -> Result<Handle> {
    let kv = Handle::open("mem", Sim::like(Profile::Memory).backend("a"), "", &Options::new())?;
    let start = SystemTime::from(DateTime::parse_from_rfc3339(time).unwrap());
    let began = Instant::now();
    kvdb::internal::set_clock(&kv, move || start + began.elapsed());
    Ok(kv)
}

/// Runs a replica for this time, and returns the ticks that it ran.
async fn runs(kv: &Handle, expression: &str, next_tick: NextTick, time: Duration) -> Result<Vec<String>> {
    let cron: cron::Schedule = expression.parse().unwrap();
    ticks_of(Once::new(kv, "report").schedule(move |after| next_tick(&cron, after)), time).await
}

async fn ticks_of(job: Once, time: Duration) -> Result<Vec<String>> {
    let mut ticks = Vec::new();
    let work = |turn: OnceTurn| {
        let tick = DateTime::from_timestamp(turn.number().cast_signed(), 0).unwrap().with_timezone(&Berlin);
        ticks.push(format!("{} {} {}", chrono::Datelike::weekday(&tick), tick.time(), tick.offset()));
        ready(Ok::<_, Error>(()))
    };
    job.run_until(sleep(time), work).await?;
    Ok(ticks)
}

#[tokio::test(start_paused = true)]
async fn a_new_job_starts_after_the_repeated_hour() -> Result<()> {
    for next_tick in [first_of_each, by_wall_clock] {
        let kv = store_at("2030-10-27T02:47:00+01:00")?;
        assert_eq!(runs(&kv, "0 */5 * * * *", next_tick, 20 * MINUTE).await?, ["Sun 03:00:00 CET", "Sun 03:05:00 CET"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_frequent_job_rests_in_the_repeated_hour_also_after_a_restart() -> Result<()> {
    for next_tick in [first_of_each, by_wall_clock] {
        let kv = store_at("2030-10-27T02:52:00+02:00")?;
        assert_eq!(runs(&kv, "0 */5 * * * *", next_tick, 20 * MINUTE).await?, ["Sun 02:55:00 CEST"]);
        assert_eq!(runs(&kv, "0 */5 * * * *", next_tick, 54 * MINUTE).await?, ["Sun 03:00:00 CET", "Sun 03:05:00 CET"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_daily_tick_in_the_repeated_hour_runs_once_also_after_a_restart() -> Result<()> {
    for next_tick in [first_of_each, by_wall_clock] {
        let kv = store_at("2030-10-27T02:00:00+02:00")?;
        assert_eq!(runs(&kv, "0 30 2 * * *", next_tick, 70 * MINUTE).await?, ["Sun 02:30:00 CEST"]);
        assert_eq!(runs(&kv, "0 30 2 * * *", next_tick, DAY + 30 * MINUTE).await?, ["Mon 02:30:00 CET"]);
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_tick_in_the_skipped_hour_does_not_run() -> Result<()> {
    for next_tick in [first_of_each, by_wall_clock] {
        let kv = store_at("2030-03-30T00:00:00+01:00")?;
        assert_eq!(runs(&kv, "0 30 2 * * *", next_tick, 3 * DAY).await?, ["Sat 02:30:00 CET", "Mon 02:30:00 CEST"]);
        let kv = store_at("2030-03-31T01:52:00+01:00")?;
        assert_eq!(
            runs(&kv, "0 */5 * * * *", next_tick, 10 * MINUTE).await?,
            ["Sun 01:55:00 CET", "Sun 03:00:00 CEST"]
        );
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_daily_report_that_is_moved_runs_tomorrow() -> Result<()> {
    let kv = store_at("2030-06-03T06:00:00+02:00")?;
    assert_eq!(runs(&kv, "0 30 6 * * *", first_of_each, 8 * 60 * MINUTE).await?, ["Mon 06:30:00 CEST"]);
    assert_eq!(runs(&kv, "0 0 7 * * *", first_of_each, DAY).await?, ["Tue 07:00:00 CEST"]);
    Ok(())
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn a_crontab_line_runs_as_under_cron() -> Result<()> {
    let spring = "2030-03-31T01:10:00+01:00";
    let autumn = "2030-10-27T01:50:00+02:00";
    let cases: [(&str, &str, u32, &[&str]); 10] = [
        ("30 2 * * *", spring, 25, &["Sun 03:00:00 CEST", "Mon 02:30:00 CEST"]),
        ("15,45 2 * * *", spring, 3, &["Sun 03:00:00 CEST"]),
        ("0 */2 * * *", spring, 2, &["Sun 03:00:00 CEST", "Sun 04:00:00 CEST"]),
        ("30 2 * * *", autumn, 26, &["Sun 02:30:00 CEST", "Mon 02:30:00 CET"]),
        ("30 2,3 * * *", autumn, 3, &["Sun 02:30:00 CEST", "Sun 03:30:00 CET"]),
        ("30 * * * *", autumn, 3, &["Sun 02:30:00 CEST", "Sun 02:30:00 CET", "Sun 03:30:00 CET"]),
        (" 0  12 * * 1\n", spring, 48, &["Mon 12:00:00 CEST"]),
        ("0 12 * * 7", spring, 48, &["Sun 12:00:00 CEST"]),
        ("0 12 */2 * mon", spring, 220, &["Mon 12:00:00 CEST"]),
        // Either day field is enough.
        ("0 12 1 * sun", spring, 72, &["Sun 12:00:00 CEST", "Mon 12:00:00 CEST"]),
    ];
    for (line, start, hours, expected) in cases {
        let kv = store_at(start)?;
        let mut ticks = Vec::new();
        // The replica restarts every hour.
        for _ in 0..hours {
            ticks.extend(ticks_of(Once::new(&kv, "report").cron(line, "Europe/Berlin")?, 60 * MINUTE).await?);
        }
        assert_eq!(ticks, expected, "{line}");
    }
    Ok(())
}

#[cfg(feature = "cron")]
#[tokio::test]
async fn a_bad_crontab_line_or_zone_fails_at_once() -> Result<()> {
    let job = Once::new(&store_at("2030-01-01T00:00:00Z")?, "report");
    for line in ["", "0 30 6 * * Mon", "61 * * * *", "* * * *", "0 0 30 2 *", "@reboot", "0 0 * * 8", "é * * * *"] {
        let error = job.clone().cron(line, "UTC").unwrap_err();
        assert!(error == ErrorKind::InvalidArgument && error.message().contains("30 6 * * 1-5"), "{error}");
    }
    assert!(job.clone().cron("@daily", "Europe/Berln").unwrap_err().message().contains("Europe/Berln"));
    job.cron("0 0 29 2 *", "UTC").map(drop)
}
