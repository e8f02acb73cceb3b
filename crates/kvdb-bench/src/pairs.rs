//! Measures pairs in rounds of raw, ours, raw, so that both sides run in one process at nearly the same time.

use std::fmt;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Deserializer, Serialize};

use crate::rows::Failure;

/// One side of a comparison.
pub(crate) trait Side {
    /// Runs for about `window`.
    fn run(&mut self, window: Duration) -> Result<Work, Failure>;

    /// Returns the CPU time used so far if the work runs in another process, or `None` if it runs in this one.
    fn other_cpu(&self) -> Option<Duration> {
        None
    }
}

impl<F: FnMut(Duration) -> Result<Work, Failure>> Side for F {
    fn run(&mut self, window: Duration) -> Result<Work, Failure> {
        self(window)
    }
}

pub(crate) fn side(run: impl FnMut(Duration) -> Result<Work, Failure> + 'static) -> Box<dyn Side> {
    Box::new(run)
}

/// The result of a side in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// A number of operations; the value is operations per second.
    Operations(u64),
    /// A number of operations, and their rate in the part of the round that was measured.
    #[allow(dead_code, reason = "only rows that need a server use it")]
    Rate(u64, f64),
    /// A number of operations, and a latency as the value.
    Latency(u64, Duration),
    /// Calls that were timed one by one. The value is their rate.
    #[allow(dead_code, reason = "only rows that need a server use it")]
    Calls { operations: u64, rate: f64, p99: Duration },
}

impl Work {
    pub(crate) fn operations(self) -> u64 {
        match self {
            Self::Operations(operations)
            | Self::Rate(operations, _)
            | Self::Latency(operations, _)
            | Self::Calls { operations, .. } => operations,
        }
    }
}

/// The unit of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Unit {
    /// Operations per second.
    PerSecond,
    /// Nanoseconds.
    Nanoseconds,
}

/// The goal for a pair.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal {
    pub(crate) target: Target,
    /// The highest median ratio of CPU time per operation.
    pub(crate) cpu: Option<f64>,
}

impl Goal {
    pub(crate) const fn of(target: Target) -> Self {
        Self { target, cpu: None }
    }

    pub(crate) const fn with_cpu(target: Target, cpu: f64) -> Self {
        Self { target, cpu: Some(cpu) }
    }

    /// Whether the median ratio of CPU time is low enough.
    pub(crate) fn is_cpu_met(self, ratio: f64) -> bool {
        self.cpu.is_none_or(|most| ratio <= most)
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, cpu } = self;
        write!(f, "{target}")?;
        cpu.map_or(Ok(()), |cpu| write!(f, ", cpu <= {cpu}"))
    }
}

/// The target for the median ratio.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Target {
    /// The pair is only reported.
    None,
    /// The least ratio.
    AtLeast(f64),
    /// The highest ratio.
    AtMost(f64),
    /// How many times faster our side must be.
    Faster(f64),
}

impl Target {
    /// Returns whether the better quartile meets the target, and the median would too if our side were better by a
    /// factor of `noise`.
    fn is_met_within(self, noise: f64, ratio: Quartiles) -> bool {
        match self {
            Self::AtLeast(_) => self.is_met(ratio.upper) && self.is_met(ratio.median * noise),
            _ => self.is_met(ratio.lower) && self.is_met(ratio.median / noise),
        }
    }

    pub(crate) fn is_met(self, ratio: f64) -> bool {
        match self {
            Self::None => true,
            Self::AtLeast(least) => ratio >= least,
            Self::AtMost(most) => ratio <= most,
            Self::Faster(times) => ratio * times <= 1.0,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => write!(f, "none"),
            Self::AtLeast(least) => write!(f, ">= {least}"),
            Self::AtMost(most) => write!(f, "<= {most}"),
            Self::Faster(times) => write!(f, ">= {times}x faster"),
        }
    }
}

/// Two sides to compare.
pub(crate) struct Pair {
    pub(crate) what: &'static str,
    pub(crate) against: &'static str,
    /// How long a side runs in a round by default.
    pub(crate) window: Duration,
    pub(crate) ours: Box<dyn Side>,
    pub(crate) raw: Box<dyn Side>,
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    value: f64,
    /// Microseconds per operation.
    cpu: f64,
    unit: Unit,
    operations: u64,
    /// In microseconds, if the side has timed each call.
    p99: Option<f64>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Quartiles {
    #[serde(deserialize_with = "number")]
    pub(crate) lower: f64,
    #[serde(deserialize_with = "number")]
    pub(crate) median: f64,
    #[serde(deserialize_with = "number")]
    pub(crate) upper: f64,
}

/// Deserializes a number, reading `null` as NaN. JSON uses `null` for a ratio whose denominator was zero.
fn number<'de, D: Deserializer<'de>>(from: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or(f64::NAN))
}

impl Quartiles {
    /// The noise of a control, as a factor: 1.05 if its farther quartile is 0.95 or 1.05.
    fn noise(self) -> f64 {
        1.0 + (self.lower - 1.0).abs().max((self.upper - 1.0).abs())
    }

    fn of(values: &[f64]) -> Self {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let at = |share: f64| {
            let place = share * (sorted.len().saturating_sub(1)) as f64;
            let low = sorted.get(place.floor() as usize).copied().unwrap_or(f64::NAN);
            let high = sorted.get(place.ceil() as usize).copied().unwrap_or(f64::NAN);
            low + (high - low) * place.fract()
        };
        Self { lower: at(0.25), median: at(0.5), upper: at(0.75) }
    }
}

/// The result for a pair.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Measured {
    pub(crate) row: String,
    pub(crate) what: String,
    pub(crate) against: String,
    pub(crate) target: Target,
    pub(crate) cpu_target: Option<f64>,
    pub(crate) met: bool,
    pub(crate) cpu_met: bool,
    pub(crate) unit: Unit,
    pub(crate) ratio: Quartiles,
    pub(crate) control: Quartiles,
    pub(crate) ours: Quartiles,
    pub(crate) raw: Quartiles,
    /// Microseconds of CPU per operation.
    pub(crate) ours_cpu: Quartiles,
    pub(crate) raw_cpu: Quartiles,
    pub(crate) cpu_ratio: Quartiles,
    pub(crate) cpu_control: Quartiles,
    /// The 99th percentile of each round's latencies, in microseconds, if the side has timed each call.
    pub(crate) ours_p99: Option<Quartiles>,
    pub(crate) raw_p99: Option<Quartiles>,
    #[serde(skip_deserializing)]
    pub(crate) ratios: Vec<f64>,
    #[serde(skip_deserializing)]
    pub(crate) controls: Vec<f64>,
    #[serde(skip_deserializing)]
    pub(crate) cpu_ratios: Vec<f64>,
}

/// How a result compares with its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Met,
    /// The better quartile meets the target, and the median misses it by less than the control's noise.
    WithinNoise,
    Missed,
}

impl Verdict {
    const fn of(met: bool, met_within_noise: bool) -> Self {
        match (met, met_within_noise) {
            (true, _) => Self::Met,
            (false, true) => Self::WithinNoise,
            (false, false) => Self::Missed,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Met => "met",
            Self::WithinNoise => "met within noise",
            Self::Missed => "MISSED",
        })
    }
}

impl Measured {
    pub(crate) fn verdict(&self) -> Verdict {
        let Self { target, control, ratio, .. } = self;
        Verdict::of(self.met, target.is_met_within(control.noise(), *ratio))
    }

    pub(crate) fn cpu_verdict(&self) -> Verdict {
        let is_near = |most| Target::AtMost(most).is_met_within(self.cpu_control.noise(), self.cpu_ratio);
        Verdict::of(self.cpu_met, self.cpu_target.is_some_and(is_near))
    }
}

pub(crate) fn run(
    row: &'static str,
    mut pair: Pair,
    goal: Goal,
    rounds: usize,
    window: Option<Duration>,
) -> Result<Measured, Failure> {
    let window = window.unwrap_or(pair.window);
    let once = |side: &mut dyn Side| sample(side, window);
    // The first runs only fill caches and grow files.
    let unit = once(&mut *pair.raw)?.unit;
    once(&mut *pair.ours)?;
    let (mut ours, mut raw) = (vec![], vec![]);
    let (mut ratios, mut controls, mut cpu_ratios, mut cpu_controls) = (vec![], vec![], vec![], vec![]);
    for round in 0..rounds.max(1) {
        // The order alternates, so that a change of speed within a round affects both sides equally.
        let (a, b, c);
        if round % 2 == 0 {
            a = once(&mut *pair.raw)?;
            b = once(&mut *pair.ours)?;
            c = once(&mut *pair.raw)?;
        } else {
            c = once(&mut *pair.raw)?;
            b = once(&mut *pair.ours)?;
            a = once(&mut *pair.raw)?;
        }
        ratios.push(b.value / a.value);
        controls.push(c.value / a.value);
        cpu_ratios.push(b.cpu / a.cpu);
        cpu_controls.push(c.cpu / a.cpu);
        ours.push(b);
        raw.push(a);
        raw.push(c);
    }
    let values = |samples: &[Sample]| Quartiles::of(&samples.iter().map(|s| s.value).collect::<Vec<_>>());
    let cpu = |samples: &[Sample]| Quartiles::of(&samples.iter().map(|s| s.cpu).collect::<Vec<_>>());
    let p99 = |samples: &[Sample]| Some(Quartiles::of(&samples.iter().map(|s| s.p99).collect::<Option<Vec<_>>>()?));
    let (ratio, cpu_ratio) = (Quartiles::of(&ratios), Quartiles::of(&cpu_ratios));
    Ok(Measured {
        row: row.to_owned(),
        what: pair.what.to_owned(),
        against: pair.against.to_owned(),
        target: goal.target,
        cpu_target: goal.cpu,
        met: goal.target.is_met(ratio.median),
        cpu_met: goal.is_cpu_met(cpu_ratio.median),
        unit,
        ratio,
        control: Quartiles::of(&controls),
        ours: values(&ours),
        raw: values(&raw),
        ours_cpu: cpu(&ours),
        raw_cpu: cpu(&raw),
        cpu_ratio,
        cpu_control: Quartiles::of(&cpu_controls),
        ours_p99: p99(&ours),
        raw_p99: p99(&raw),
        ratios,
        controls,
        cpu_ratios,
    })
}

/// Which side of a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Which {
    /// kvdb.
    Ours,
    /// The raw client or database.
    Raw,
}

/// The result of one side without the other.
pub(crate) struct Alone {
    pub(crate) operations: u64,
    /// Microseconds of CPU per operation.
    pub(crate) cpu: Quartiles,
}

/// Runs only one side, for a profiler.
pub(crate) fn alone(mut pair: Pair, which: Which, rounds: usize, window: Option<Duration>) -> Result<Alone, Failure> {
    let window = window.unwrap_or(pair.window);
    let side = match which {
        Which::Ours => &mut *pair.ours,
        Which::Raw => &mut *pair.raw,
    };
    let samples = (0..rounds.max(1)).map(|_| sample(side, window)).collect::<Result<Vec<_>, _>>()?;
    let cpu = Quartiles::of(&samples.iter().map(|sample| sample.cpu).collect::<Vec<_>>());
    Ok(Alone { operations: samples.iter().map(|sample| sample.operations).sum(), cpu })
}

fn sample(side: &mut dyn Side, window: Duration) -> Result<Sample, Failure> {
    let cpu = cpu_seconds(side);
    let started = Instant::now();
    let work = side.run(window)?;
    let seconds = started.elapsed().as_secs_f64();
    let cpu = cpu_seconds(side) - cpu;
    let operations = work.operations();
    let (value, unit) = match work {
        Work::Operations(_) => (operations as f64 / seconds, Unit::PerSecond),
        Work::Rate(_, rate) | Work::Calls { rate, .. } => (rate, Unit::PerSecond),
        Work::Latency(_, latency) => (latency.as_secs_f64() * 1e9, Unit::Nanoseconds),
    };
    let p99 = if let Work::Calls { p99, .. } = work { Some(p99.as_secs_f64() * 1e6) } else { None };
    if operations == 0 {
        return Err("a side finished no operation; use a longer --window".into());
    }
    Ok(Sample { value, cpu: cpu * 1e6 / operations as f64, unit, operations, p99 })
}

/// User and system time of the side's process, including threads that have ended.
fn cpu_seconds(side: &dyn Side) -> f64 {
    if let Some(time) = side.other_cpu() {
        return time.as_secs_f64();
    }
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quartiles_are_interpolated() {
        let quartiles = Quartiles::of(&[4.0, 1.0, 3.0, 2.0, 5.0]);
        assert_eq!((quartiles.lower, quartiles.median, quartiles.upper), (2.0, 3.0, 4.0));
        let quartiles = Quartiles::of(&[1.0, 2.0]);
        assert_eq!((quartiles.lower, quartiles.median, quartiles.upper), (1.25, 1.5, 1.75));
    }

    #[test]
    fn the_ratio_of_half_the_latency_is_one_half() {
        let pair = Pair {
            what: "half",
            against: "whole",
            window: Duration::ZERO,
            ours: side(|_| Ok(Work::Latency(1, Duration::from_nanos(5)))),
            raw: side(|_| Ok(Work::Latency(1, Duration::from_nanos(10)))),
        };
        let measured = run("P0", pair, Goal::of(Target::AtLeast(0.9)), 3, None).unwrap();
        assert_eq!((measured.ratio.median, measured.control.median, measured.ratios.len()), (0.5, 1.0, 3));
        assert!(!measured.met && measured.cpu_met && measured.unit == Unit::Nanoseconds);
    }

    #[test]
    fn a_target_is_missed_beyond_the_noise_of_the_control_or_beyond_the_quartiles() {
        let verdict = |ours, target, spread: f64| {
            // The first sample is dropped, and the control of the round is 1.1.
            let mut raw = [100, 100, 110].into_iter();
            let pair = Pair {
                what: "steady",
                against: "noisy",
                window: Duration::ZERO,
                ours: side(move |_| Ok(Work::Latency(1, Duration::from_secs(ours)))),
                raw: side(move |_| Ok(Work::Latency(1, Duration::from_secs(raw.next().unwrap())))),
            };
            let mut measured = run("row", pair, Goal::of(target), 1, None).unwrap();
            measured.ratio.lower -= spread;
            measured.ratio.upper += spread;
            measured.verdict()
        };
        let all = [Verdict::Met, Verdict::WithinNoise, Verdict::Missed];
        assert_eq!([100, 92, 90].map(|ours| verdict(ours, Target::AtLeast(1.0), 0.2)), all);
        assert_eq!([100, 109, 111].map(|ours| verdict(ours, Target::AtMost(1.0), 0.2)), all);
        assert_eq!(verdict(92, Target::AtLeast(1.0), 0.05), Verdict::Missed);
        assert_eq!(verdict(109, Target::AtMost(1.0), 0.05), Verdict::Missed);
    }

    #[test]
    fn only_the_chosen_side_is_run() {
        let pair = || Pair {
            what: "alone",
            against: "nobody",
            window: Duration::ZERO,
            ours: side(|_| Ok(Work::Operations(2))),
            raw: side(|_| Err("it ran".into())),
        };
        assert_eq!(alone(pair(), Which::Ours, 3, None).unwrap().operations, 6);
        assert!(alone(pair(), Which::Raw, 3, None).is_err());
    }

    #[test]
    fn targets_are_checked_and_printed() {
        assert!(Target::Faster(50.0).is_met(0.02) && !Target::Faster(50.0).is_met(0.021));
        let with_cpu = Goal::with_cpu(Target::AtLeast(0.97), 1.03);
        assert!(
            with_cpu.is_cpu_met(1.03) && !with_cpu.is_cpu_met(1.04) && Goal::of(Target::AtLeast(1.0)).is_cpu_met(9.0)
        );
        assert_eq!(with_cpu.to_string(), ">= 0.97, cpu <= 1.03");
        assert_eq!(Goal::of(Target::Faster(50.0)).to_string(), ">= 50x faster");
    }
}
