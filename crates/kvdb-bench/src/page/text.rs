//! The Markdown of the page.

use std::fmt::{self, Write as _};

use super::{LEFT_OUT, Run};
use crate::growth::{Curve, MOST_RISE, Plot};
use crate::pairs::{Measured, Quartiles, Target, Unit, Verdict};

/// The first part of the names of a store's rows, its heading, and what a reader must know about them.
const STORES: [(&str, &str, &str); 6] = [
    ("etcd", "etcd", "The server does not sync to disk, so that the cost of the client is most visible."),
    ("consul", "Consul", "The server syncs to disk."),
    ("zookeeper", "ZooKeeper", "The raw client sends the same requests as kvdb."),
    (
        "postgres",
        "PostgreSQL",
        "The server syncs to disk. Revisions are in the order of commits, so the writes of a store take turns under one lock. The\n\
         bare SQL only takes such a lock, appends a row and waits for the disk. It is the limit for writers with a connection each.",
    ),
    ("file", "File", "Concurrent writers share one sync, so their gain depends on the disk."),
    ("memory", "Memory", "kvdb also keeps revisions and history, which a plain map does not."),
];

pub(super) fn page(run: &Run) -> Result<String, fmt::Error> {
    let Run { command, machine, rounds, .. } = run;
    let mut page = "# Performance\n\n".to_owned();
    if cfg!(debug_assertions) || *rounds < 20 {
        page.push_str("**This was a trial with a debug build or few rounds. Do not rely on its times.**\n\n");
    }
    writeln!(
        page,
        "One run of this command wrote the page and its plots:\n\n```sh\n{command}\n```\n\n\
         The machine had {machine}.\nIt also ran the servers, each with one node.\n\n\
         Each of {rounds} rounds runs the raw client, kvdb and the raw client again, for some tens of milliseconds each. The **ratio** is\n\
         kvdb / raw: the median of the rounds, with the quartiles in brackets. Compare ratios only, because the speed of a machine varies.\n\
         For a rate, more than 1 is better. For a time or a size, less is better. **A/A** is the control: the quartiles of raw / raw in the\n\
         same rounds. A target is met within noise if the result falls short by less than the control differs from 1. **CPU** is the\n\
         client's time for one operation, kvdb / raw.\n\n\
         To measure one row for longer, give its name instead of `--report docs`. `--list` names all rows, also `{LEFT_OUT}`."
    )?;
    misses(&mut page, run)?;
    writeln!(
        page,
        "\n## Growth\n\n\
         At ten times the size, the bytes and the requests for one unit should rise by a factor of at most {MOST_RISE}. A proxy counts the\n\
         bytes in both directions, and the requests to Consul. The other servers count their requests themselves; PostgreSQL counts\n\
         transactions. The renewals of leases are included."
    )?;
    run.plots.iter().try_for_each(|(plot, curves)| growth(&mut page, plot, curves))?;
    for (store, heading, note) in STORES {
        let mut pairs = run.pairs.iter().filter(|pair| pair.row.starts_with(store)).peekable();
        if pairs.peek().is_some() {
            writeln!(page, "\n## {heading}\n\n{note}\n")?;
            page.push_str(
                "| row | what | against | kvdb | ratio | A/A | CPU | target |\n|---|---|---|---|---|---|---|---|\n",
            );
            pairs.try_for_each(|pair| line(&mut page, pair))?;
        }
    }
    page.push_str(include_str!("apart.md"));
    page.push_str(
        "\nOther pages have the [load of an idle handle][shared_servers] and the [build times][crates#what-a-feature-costs].\n\n\
         [crates#what-a-feature-costs]: crates.md#what-a-feature-costs\n[shared_servers]: shared_servers.md\n",
    );
    Ok(page)
}

/// Why a row misses its target on two cores, as far as that was examined.
const CAUSES: &[(&str, &str)] = &[
    (
        "etcd-batch",
        "client and server share the cores. The server takes more than half of the CPU time, and \
         with two transactions under way a quarter of the time is idle.",
    ),
    (
        "etcd-queue",
        "a job is two transactions with five writes. The machine is busy, and etcd takes about two thirds of its time.",
    ),
];

fn misses(page: &mut String, run: &Run) -> fmt::Result {
    page.push_str("\n## Missed targets\n\n");
    let empty = page.len();
    for pair in &run.pairs {
        let Measured { row, what, against, target, .. } = pair;
        if pair.verdict() == Verdict::Missed {
            let (ratio, ours) = (number(pair.ratio.median), value(pair));
            writeln!(
                page,
                "- `{row}`: {what}, against {}: {ratio} ({ours}). The target is `{target}`.",
                escaped(against)
            )?;
        }
        if let (Verdict::Missed, Some(most)) = (pair.cpu_verdict(), pair.cpu_target) {
            writeln!(
                page,
                "- `{row}`: {what}: {} times the CPU. The target is `<= {most}`.",
                number(pair.cpu_ratio.median)
            )?;
        }
    }
    for (plot, curves) in &run.plots {
        for curve in curves.iter().filter(|curve| curve.rise() > MOST_RISE) {
            let (name, rise) = (format!("{}/{}", plot.name, curve.name), number(curve.rise()));
            writeln!(
                page,
                "- `{name}`: the cost of a {} rises by a factor of {rise}. The target is `<= {MOST_RISE}`.",
                plot.unit
            )?;
        }
    }
    for (name, why) in &run.absent {
        writeln!(page, "- `{name}` has no full result: {why}.")?;
    }
    if page.len() == empty {
        page.push_str("None.\n");
    }
    for (row, cause) in CAUSES {
        if run.pairs.iter().any(|pair| pair.row == *row && pair.verdict() == Verdict::Missed) {
            writeln!(page, "\nThe cause for `{row}`: {cause}")?;
        }
    }
    Ok(())
}

/// The table repeats the plot, because rustdoc has no files beside its pages.
fn growth(page: &mut String, plot: &Plot, curves: &[Curve]) -> fmt::Result {
    let Plot { name, what, unit, size, sizes: [small, medium, large], .. } = plot;
    writeln!(
        page,
        "\n{what}\n\n<img src=\"plots/{name}.svg\" alt=\"A plot of the next table: the cost of a {unit}\">\n\n\
         | {size} | {small} | {medium} | {large} | largest rise |\n|---|---|---|---|---|"
    )?;
    for curve in curves {
        write!(page, "| {} |", curve.name)?;
        for point in &curve.points {
            write!(page, " {:.1} kB, {:.1} requests |", point.bytes / 1e3, point.requests)?;
        }
        match plot.sizes.len().saturating_sub(curve.points.len()) {
            0 => writeln!(page, " {} |", number(curve.rise()))?,
            missing => writeln!(page, "{}", " n/a |".repeat(missing + 1))?,
        }
    }
    Ok(())
}

fn line(page: &mut String, pair: &Measured) -> fmt::Result {
    let Measured { row, what, against, target, .. } = pair;
    let range = |of: Quartiles| format!("{} to {}", number(of.lower), number(of.upper));
    let (ratio, spread, control) = (number(pair.ratio.median), range(pair.ratio), range(pair.control));
    // A side that prepares or waits in its window uses CPU that belongs to no operation.
    let cpu = if pair.unit == Unit::PerSecond { number(pair.cpu_ratio.median) } else { String::new() };
    write!(
        page,
        "| `{row}` | {what} | {} | {} | **{ratio}** ({spread}) | {control} | {cpu} | ",
        escaped(against),
        value(pair)
    )?;
    match target {
        Target::None => write!(page, "none")?,
        _ => write!(page, "`{target}`: {}", pair.verdict())?,
    }
    if let Some(most) = pair.cpu_target {
        write!(page, "; CPU `<= {most}`: {}", pair.cpu_verdict())?;
    }
    writeln!(page, " |")
}

/// Markdown would take the `<` of a Rust type for a tag.
fn escaped(text: &str) -> String {
    text.replace('<', "&lt;")
}

fn value(pair: &Measured) -> String {
    let value = pair.ours.median;
    match pair.unit {
        Unit::PerSecond if value >= 1e6 => format!("{} million/s", number(value / 1e6)),
        Unit::PerSecond => format!("{value:.0}/s"),
        Unit::Nanoseconds if value >= 1e6 => format!("{} ms", number(value / 1e6)),
        Unit::Nanoseconds if value >= 1e3 => format!("{} µs", number(value / 1e3)),
        Unit::Nanoseconds => format!("{value:.0} ns"),
        Unit::Bytes => format!("{value:.0} bytes"),
    }
}

fn number(value: f64) -> String {
    match value {
        _ if !value.is_finite() => "n/a".to_owned(),
        10.0.. => format!("{value:.0}"),
        0.1.. => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::growth::{Point, QUEUE};
    use crate::pairs::{self, Goal, Pair, Work, side};

    /// Goes through JSON, as the result of a child does.
    fn measured(row: &'static str, ours: u64, raw: u64) -> Measured {
        let size = |bytes| side(move |_| Ok(Work::Memory(1, bytes)));
        let pair =
            Pair { what: "a size", against: "a Vec<u8>", window: Duration::ZERO, ours: size(ours), raw: size(raw) };
        let measured = pairs::run(row, pair, Goal::of(Target::Bytes(10.0)), 1, None).unwrap();
        serde_json::from_str(&serde_json::to_string(&measured).unwrap()).unwrap()
    }

    #[test]
    fn the_misses_are_the_rows_and_curves_that_fall_short_or_have_no_result() {
        let curve = |name, bytes: [f64; 3]| {
            let points = QUEUE.sizes.into_iter().zip(bytes).map(|(size, bytes)| Point { size, bytes, requests: 3.0 });
            Curve { name, points: points.collect() }
        };
        let page = page(&Run {
            pairs: vec![measured("etcd-small", 10, 0), measured("file-large", 11, 11)],
            plots: vec![(&QUEUE, vec![curve("etcd", [4.0, 6.0, 9.0]), curve("Consul", [4.0, 4.0, 7.0])])],
            absent: vec![("memory-get".to_owned(), "it failed")],
            ..Run::default()
        })
        .unwrap();
        let misses: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("- `")?.split('`').next()).collect();
        assert_eq!(misses, ["file-large", "queue/Consul", "memory-get"], "{page}");
        assert!(page.contains("| `etcd-small` | a size | a Vec&lt;u8> | 10 bytes | **n/a**"), "{page}");
    }

    #[test]
    fn every_row_belongs_to_a_store() {
        for row in crate::rows::ROWS {
            assert!(STORES.iter().any(|(store, ..)| row.name.starts_with(store)), "{}", row.name);
        }
    }
}
