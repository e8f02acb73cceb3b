//! `--report`: measures the rows, and writes the README of this crate and the manual's plots and rates.

mod child;
mod plot;
mod rates;
mod text;

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::growth::{Curve, Plot, QUEUE, SHARDS, WAITERS};
use crate::pairs::Measured;
use crate::rows::{Failure, Row, Setup};
use child::Child;

/// The time limit of a run of up to 20 rounds.
const RUN: Duration = Duration::from_secs(595);
/// The time limit for one row or plot.
const PART: Duration = Duration::from_secs(90);

/// What a run measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Everything,
    /// Only some rows. The other rows and the plots keep their published figures.
    Rows,
}

/// The results of a run.
#[derive(Debug, Default)]
struct Run {
    /// The published page, from which a run of only some rows takes all other figures.
    published: Option<String>,
    machine: String,
    rounds: usize,
    pairs: Vec<Measured>,
    plots: Vec<(&'static Plot, Vec<Curve>)>,
    /// The rows and curves without a full result, and why.
    absent: Vec<(String, &'static str)>,
}

/// Each row and each curve runs in its own process, so that one that fails or hangs does not lose the others.
pub(crate) fn write(docs: &Path, rows: &[&Row], scope: Scope, setup: &Setup<'_>, rounds: usize) -> Result<(), Failure> {
    let plots = docs.join("plots");
    fs::create_dir_all(&plots).map_err(|error| format!("cannot create {}: {error}", plots.display()))?;
    let scale = (rounds as f64 / 20.0).max(1.0);
    let end = Instant::now() + RUN.mul_f64(scale);
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md");
    let mut run = Run { machine: machine(setup)?, rounds, ..Run::default() };
    let limit = || end.min(Instant::now() + PART.mul_f64(scale));
    match scope {
        Scope::Everything => {
            for plot in [&QUEUE, &WAITERS, &SHARDS] {
                run.count_curves(plot, setup.dir, limit())?;
            }
        }
        Scope::Rows => run.published = Some(fs::read_to_string(&readme)?),
    }
    for row in rows.iter().filter(|row| row.is_in_report()) {
        let arguments = [row.name, "--json", "--short", "--pairs", &rounds.to_string()];
        let child = Child::start(setup.dir, row.name, &arguments)?;
        let (pairs, problem) = child.finish(limit())?;
        run.pairs.extend(pairs);
        run.absent.extend(problem.map(|problem| (row.name.to_owned(), problem)));
    }
    for (plot, curves) in &run.plots {
        fs::write(plots.join(plot.name).with_extension("svg"), plot::svg(plot, curves)?)?;
    }
    fs::write(readme, text::page(&run)?)?;
    rates::write(&docs.join("performance.md"), &run.pairs, scope)
}

impl Run {
    /// Returns whether this run has tried to measure the row.
    fn has_tried(&self, row: &str) -> bool {
        self.pairs.iter().any(|pair| pair.row == row) || self.absent.iter().any(|(name, _)| name == row)
    }

    /// Returns the part of the published page from `start` to just before `end`.
    fn published_between(&self, start: &str, end: &str) -> Option<&str> {
        let page = self.published.as_deref()?;
        page.get(page.find(start)?..page.find(end)?)
    }

    /// The curves of a plot run at the same time, because counts do not need a quiet machine.
    fn count_curves(&mut self, plot: &'static Plot, dir: &Path, end: Instant) -> Result<(), Failure> {
        let (mut children, mut curves) = (Vec::new(), Vec::new());
        for &name in plot.curves {
            let whole = format!("{}/{name}", plot.name);
            children.push((name, Child::start(dir, &whole, &["--curve", &whole])?, whole));
        }
        for (name, child, whole) in children {
            let (points, problem) = child.finish(end)?;
            curves.extend((!points.is_empty()).then_some(Curve { name, points }));
            self.absent.extend(problem.map(|problem| (whole, problem)));
        }
        self.plots.push((plot, curves));
        Ok(())
    }
}

fn machine(setup: &Setup<'_>) -> Result<String, Failure> {
    let field = |file, name| {
        let text = fs::read_to_string(file).ok()?;
        Some(text.lines().find(|line| line.starts_with(name))?.split_once(':')?.1.trim().to_owned())
    };
    let cores = std::thread::available_parallelism()?;
    let model = field("/proc/cpuinfo", "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let memory = field("/proc/meminfo", "MemTotal").and_then(|size| size.strip_suffix(" kB")?.parse::<f64>().ok());
    let memory = memory.map(|kib| format!(", {:.0} GiB of memory", kib / 1024.0 / 1024.0)).unwrap_or_default();
    let syncs = crate::report::syncs_per_second(setup)?;
    Ok(format!("{cores} cores ({model}){memory} and a disk that did {syncs:.0} syncs a second"))
}
