//! Prints the results.
#![allow(clippy::print_stdout, reason = "this binary prints its results")]

use std::fmt::Write as _;
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

use crate::pairs::{Alone, Measured, Quartiles, Unit};
use crate::rows::{Failure, ROWS, Setup};

/// The rows with their goals.
pub(crate) fn rows() -> String {
    let mut text = "Rows:\n".to_owned();
    for row in ROWS {
        let goals = row.goals.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
        let _ = writeln!(text, "  {:19} {}\n                      target: {goals}", row.name, row.what);
    }
    text
}

pub(crate) fn list() {
    print!("{}", rows());
}

/// Prints the conditions of the measurement.
pub(crate) fn head(setup: &Setup<'_>, rounds: usize) -> Result<(), Failure> {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    println!(
        "{cores} cores; this disk does {:.0} fdatasync/s now (thousands: quiet, hundreds: slow); {rounds} rounds per row",
        syncs_per_second(setup)?
    );
    println!(
        "servers: one node on this machine; etcd with fsync {}, Consul always with it",
        if setup.fsync { "on" } else { "off" }
    );
    println!(
        "ratio: ours / raw of one round, median [lower quartile .. upper quartile]; A/A: raw / raw of the same rounds"
    );
    Ok(())
}

/// Prints one row.
pub(crate) fn row(measured: &Measured) {
    let Measured { row, what, against, target, unit, .. } = measured;
    println!("\n{row}  {what}, against {against}");
    println!("     ratio {}   target {target}: {}", ratio(measured.ratio), measured.verdict());
    println!("     A/A   {}", ratio(measured.control));
    if let Some(limit) = measured.cpu_target {
        println!("     cpu   {}   target <= {limit}: {}", ratio(measured.cpu_ratio), measured.cpu_verdict());
        println!("     A/A   {}", ratio(measured.cpu_control));
    }
    println!("     ours  {}   cpu {}{}", value(*unit, measured.ours), cpu(measured.ours_cpu), p99(measured.ours_p99));
    println!("     raw   {}   cpu {}{}", value(*unit, measured.raw), cpu(measured.raw_cpu), p99(measured.raw_p99));
}

/// Prints the result of one side.
pub(crate) fn alone(row: &str, what: &str, alone: &Alone) {
    println!("{row}  {what}: {} operations, cpu {}", alone.operations, cpu(alone.cpu));
}

/// Prints results as JSON.
pub(crate) fn json(results: &impl serde::Serialize) -> Result<(), Failure> {
    println!("{}", serde_json::to_string_pretty(results)?);
    Ok(())
}

/// Small ratios need more digits, to distinguish 50 times from 60 times faster.
fn ratio(of: Quartiles) -> String {
    let digits = if of.median < 0.1 { 5 } else { 3 };
    format!("{:8.digits$} [{:.digits$} .. {:.digits$}]", of.median, of.lower, of.upper)
}

fn cpu(of: Quartiles) -> String {
    format!("{:.2} us/op [{:.2} .. {:.2}]", of.median, of.lower, of.upper)
}

fn p99(of: Option<Quartiles>) -> String {
    of.map(|of| format!("   p99 {:.0} us [{:.0} .. {:.0}]", of.median, of.lower, of.upper)).unwrap_or_default()
}

fn value(unit: Unit, of: Quartiles) -> String {
    let unit = match unit {
        Unit::PerSecond => "/s",
        Unit::Nanoseconds => "ns",
    };
    format!("{:9.0} {unit} [{:.0} .. {:.0}]", of.median, of.lower, of.upper)
}

/// How many small writes the disk can sync per second, measured for 250 ms.
pub(crate) fn syncs_per_second(setup: &Setup<'_>) -> Result<f64, Failure> {
    let mut file = File::create(setup.dir.join("probe"))?;
    let started = Instant::now();
    let mut syncs = 0_u32;
    while started.elapsed() < Duration::from_millis(250) {
        file.write_all(&[0; 4096])?;
        file.sync_data()?;
        syncs += 1;
    }
    Ok(f64::from(syncs) / started.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_is_listed_with_its_goals() {
        let text = rows();
        for row in ROWS {
            assert!(text.contains(&format!("  {:19} {}\n", row.name, row.what)), "{text}");
        }
        assert!(text.contains(">= 0.9, cpu <= 1.03; >= 0.9, cpu <= 1.03") && text.contains(">= 50x faster"), "{text}");
    }
}
