//! Schedules a job by a crontab line (contract 13.49).

use std::time::SystemTime;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use kvdb_core::{Error, Result};

use super::Once;

/// A cron expression in a time zone.
struct Crontab {
    /// The expression under two rules, whose ticks are merged. The first makes up for any time in a skipped hour. The second
    /// keeps an expression with a wildcard or a step running through a repeated hour.
    rules: [Cron; 2],
    zone: TimeZone,
}

impl Crontab {
    fn parse(expression: &str, zone: &str) -> Result<Self> {
        let invalid = |cause: &dyn std::fmt::Display| {
            let example = "expected minute, hour, day of the month, month and day of the week, such as `30 6 * * 1-5`";
            Error::invalid(format!("invalid cron expression `{}` ({cause}); {example}", expression.escape_debug()))
        };
        // As in crontab, a date must match both day fields if one begins with `*`, and otherwise either.
        let needs_both_days = expression.split_whitespace().skip(2).step_by(2).any(|days| days.starts_with('*'));
        let parse = |rule| {
            let parser =
                CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).fixed_time_rule(rule);
            parser.dom_and_dow(needs_both_days).build().parse(expression).map_err(|error| invalid(&error))
        };
        let unknown = |_| {
            Error::invalid(format!(
                "unknown time zone `{}`; use a name such as `Europe/Berlin` or `UTC`",
                zone.escape_debug()
            ))
        };
        let rules = [parse(FixedTimeRule::All)?, parse(FixedTimeRule::NoWildcard)?];
        let crontab = Self { rules, zone: TimeZone::get(zone).map_err(unknown)? };
        crontab.after(SystemTime::UNIX_EPOCH).ok_or_else(|| invalid(&"no date matches it"))?;
        Ok(crontab)
    }

    fn after(&self, time: SystemTime) -> Option<SystemTime> {
        let second = Timestamp::from_second(Timestamp::try_from(time).ok()?.as_second()).ok()?;
        let local = second.to_zoned_datetime(self.zone.clone());
        let ticks = self.rules.iter().filter_map(|cron| cron.find_next_occurrence(&local, false).ok());
        ticks.map(|tick| tick.timestamp()).min()?.try_into().ok()
    }
}

impl Once {
    /// Makes [`run_until`](Self::run_until) run the job at the times of a cron expression in a time zone. Requires the `cron` feature.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// use kvdb::recipes::Once;
    ///
    /// // On weekdays at 06:30 in Berlin.
    /// let report = Once::new(&kv, "report").cron("30 6 * * 1-5", "Europe/Berlin")?;
    /// # assert!(report.last().await?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// The expression has crontab's five fields, in which 0 and 7 are Sunday, or is a shorthand such as `@daily`. The zone is an IANA
    /// name. Its rules come from the system, or from a copy in the program if the system has none.
    ///
    /// When daylight saving time starts, a time in the skipped hour runs right after that hour. When it ends, a fixed time in the
    /// repeated hour runs once, and an expression with `*` or a step in its minute or hour keeps running. In all other respects, this
    /// works like [`schedule`](Self::schedule).
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the expression is invalid or matches no date, or if the zone is unknown.
    pub fn cron(self, expression: &str, zone: &str) -> Result<Self> {
        let crontab = Crontab::parse(expression, zone).map_err(|error| error.with_key(self.name.as_str()))?;
        Ok(self.schedule(move |time| crontab.after(time)))
    }
}
