//! The Markdown of the page.

use std::fmt::{self, Write as _};

use super::{Run, rates};
use crate::growth::{Curve, MOST_RISE, Plot};
use crate::pairs::{Measured, Quartiles, Target, Unit, Verdict};
use crate::rows::ROWS;

const MISSES: &str = "\n## Missed targets\n";
const GROWTH: &str = "\n## Growth\n";
const METHOD: &str = "\n## Method\n";

/// For each store: the prefix of its rows' names, its heading, and a note for readers.
const STORES: [(&str, &str, &str); 6] = [
    ("etcd", "etcd", "The server does not sync to disk, which makes the cost of the client most visible."),
    (
        "consul",
        "Consul",
        "The server syncs to disk. The raw client sends one transaction for a put, and one `?consistent` query for a get.",
    ),
    (
        "zookeeper",
        "ZooKeeper",
        "The server syncs to disk. For each call, the raw client sends the same requests as a lone call of kvdb. Each side has\n\
         one connection.",
    ),
    (
        "postgres",
        "PostgreSQL",
        "The server syncs to disk. The selects and upserts use a table with a primary key. Their tasks are spread evenly over the\n\
         10 connections, and pipeline their statements.\n\n\
         Revisions are in the order of commits, so the writes of a store take turns under one lock. In `postgres-writers`, the\n\
         bare SQL only takes such a lock, appends a row and waits for the disk. It is the limit for writers with a connection each.\n\
         Plain inserts take no such lock, and have neither revisions nor history.",
    ),
    (
        "redis",
        "Redis",
        "**kvdb is not a cache.** Its calls run a script that keeps revisions, history and leases. Concurrent calls share a run of\n\
         the script, but a write still costs the server more than a plain SET. Use a Redis client for data that needs none of these.\n\n\
         The server has its default settings, so it does not sync writes to disk. Each side has one connection. `rslock` has no queue\n\
         of waiters and no fencing tokens; its waiter tries again after a random pause of up to 200 ms.\n\n\
         A handle with watches reads every write of the store, whichever keys it watches. `redis-watchers` shows what ten such\n\
         handles cost the server.",
    ),
    (
        "file",
        "File",
        "Concurrent writers share one sync, so their gain depends on the disk. A get has two speeds, because the store caches\n\
         values of up to 512 bytes when they are read. The row with `cached_rows=0` turns this cache off. It shows a get that\n\
         misses the cache, such as the first get of a value.",
    ),
];

pub(super) fn page(run: &Run) -> Result<String, fmt::Error> {
    let mut page = "# Benchmark results\n\n".to_owned();
    if cfg!(debug_assertions) || run.rounds < 20 {
        page.push_str("**This was a trial with a debug build or few rounds. Do not rely on its times.**\n\n");
    }
    page.push_str(
        "Each row below compares kvdb with something that you could use instead. The **ratio** is kvdb / the other side. For a rate, more\n\
         than 1 is better; for a time, less is better. [Method](#method) explains the other columns and names the workloads.\n",
    );
    let published_rows = run.published_between("# Benchmark results", MISSES).unwrap_or_default();
    for (store, heading, note) in STORES {
        let mut lines = String::new();
        for row in ROWS.iter().filter(|row| row.name.starts_with(store)) {
            if run.has_tried(row.name) {
                run.pairs.iter().filter(|pair| pair.row == row.name).try_for_each(|pair| line(&mut lines, pair))?;
            } else {
                let start = format!("| `{}` |", row.name);
                lines.extend(published_rows.split_inclusive('\n').filter(|line| line.starts_with(&start)));
            }
        }
        if !lines.is_empty() {
            writeln!(page, "\n## {heading}\n\n{note}\n")?;
            page.push_str(
                "| row | what | against | kvdb | ratio | A/A | CPU | target |\n|---|---|---|---|---|---|---|---|\n",
            );
            page.push_str(&lines);
        }
    }
    misses(&mut page, run)?;
    match run.published_between(GROWTH, METHOD) {
        Some(section) => page.push_str(section),
        None => growth_section(&mut page, run)?,
    }
    method(&mut page, run)?;
    page.push_str(include_str!("apart.md"));
    page.push_str(
        "\nThe manual has the [load of an idle handle][load].\n\n\
         [load]: ../../docs/stores.md#sharing-a-server\n[rates]: ../../docs/performance.md#rates\n",
    );
    Ok(page)
}

fn growth_section(page: &mut String, run: &Run) -> fmt::Result {
    writeln!(
        page,
        "{GROWTH}\n\
         At ten times the size, the bytes and the requests for one unit should rise by a factor of at most {MOST_RISE}. A proxy counts the\n\
         bytes in both directions, and the requests to Consul. The other servers count their requests themselves; PostgreSQL counts\n\
         transactions, and Redis counts calls of the script and reads of the log. The renewals of leases are included."
    )?;
    run.plots.iter().try_for_each(|(plot, curves)| growth(page, plot, curves))?;
    page.push_str(include_str!("idle.md"));
    Ok(())
}

fn method(page: &mut String, run: &Run) -> fmt::Result {
    let Run { machine, rounds, .. } = run;
    let version = env!("CARGO_PKG_VERSION");
    writeln!(
        page,
        "{METHOD}\n\
         The newest rows are from kvdb {version}. The command below writes this page, the plots and [the manual's rates][rates].\n\
         If you add the names of rows, it measures only those and keeps all other figures. Afterwards, copy the headlines into the\n\
         repository's README; a test compares them.\n\n\
         ```sh\ncargo run --release -p kvdb-bench -- --report docs --pairs {rounds}\n```\n\n\
         The machine had {machine}.\nIt also ran the servers, each with one node.\n\n\
         Each of {rounds} rounds runs the other side, kvdb and the other side again, for some tens of milliseconds each. The **ratio** is\n\
         the median of the rounds, with the quartiles in brackets. Compare ratios only, because the speed of a machine varies.\n\
         **A/A** is the control: the quartiles of the ratio between the two runs of the other side. A target is met within noise if\n\
         the better quartile of the ratio reaches it, and the median falls short by less than the control differs from 1.\n\
         **CPU** is the client's time for one operation, also as kvdb / the other side.\n\n\
         To measure one row for longer and see its p99 latencies, give its name instead of `--report docs`. `--list` names all rows."
    )?;
    page.push_str(include_str!("workloads.md"));
    Ok(())
}

/// Explains why pairs miss their target on two cores, where the cause is known. Pairs are identified by their `what`,
/// and curves by `PLOT/CURVE`.
const CAUSES: &[(&[&str], &str)] = &[
    (
        &["etcd put with `batch=true`, 128 tasks"],
        "**Batched puts on etcd.** Client and server share the cores. The server takes most of the CPU time, and with only\n\
         two transactions under way the cores are partly idle.",
    ),
    (
        &["Consul put, 64 tasks"],
        "**Puts by 64 tasks on Consul.** A handle uses 12 connections for its calls, because an agent allows only 200 for all programs\n\
         of a host. Most of the gap closes when the raw client has the same limit. With `batch=true`, puts share requests\n\
         and need no further connections.",
    ),
    (
        &["Consul get, 1 task"],
        "**A lone get on Consul.** kvdb uses more CPU time than the raw\n\
         client, which shows because a local agent replies so quickly. No single step causes the gap. A small part of it is that each\n\
         request runs in its own task and yields once, which wakes a second thread. Both steps protect the budget of connections.",
    ),
    (
        &["PostgreSQL get, 1 task", "PostgreSQL get, 64 tasks"],
        "**Gets on PostgreSQL.** A get calls a function that also reads the newest durable revision, and checks that the store is\n\
         complete. That takes three queries instead of one. Concurrent gets share them, but each still searches the log for its key.",
    ),
    (
        &["Redis get, 64 tasks", "Redis put, 64 tasks", "Redis lock and release, 64 tasks"],
        "**Concurrent calls on Redis.** Gets are bound by the client, where each call still has its own timers and allocations. Puts are bound\n\
         by the script, which appends a log entry for each of them. A lock and its release are two transactions that the script interprets.",
    ),
    (
        &["redb get with `cached_rows=0`, 1 task"],
        "**A file's get that misses the cache.** kvdb makes two lookups where raw redb makes one. kvdb finds the key's revision\n\
         in its index in memory, and then reads that revision from redb.",
    ),
    (
        &["shards/Consul"],
        "**A moved shard on Consul.** A watch on Consul receives all keys of its prefix after each change. Each member therefore\n\
         reads the locks of all shards whenever some of them move. The rise differs between runs, because moves that are\n\
         close in time share a read.",
    ),
];

fn misses(page: &mut String, run: &Run) -> fmt::Result {
    // The misses are read from the tables, because those include rows that this run has not measured.
    let without_cpu = page.lines().filter_map(|line| line.split("; CPU").next());
    let missed_rows = without_cpu.filter(|line| line.contains("MISSED"));
    let mut missed: Vec<String> = missed_rows.filter_map(|line| line.split(" | ").nth(1)).map(str::to_owned).collect();
    writeln!(page, "{MISSES}\nThe tables above mark each ratio that misses its target with `MISSED`.\n")?;
    for line in run.published_between(MISSES, GROWTH).unwrap_or_default().lines() {
        let name = line.strip_prefix("- `").and_then(|rest| rest.split('`').next());
        if let Some(name) = name.filter(|name| !run.has_tried(name)) {
            writeln!(page, "{line}")?;
            missed.push(name.to_owned());
        }
    }
    for pair in &run.pairs {
        let Measured { row, what, .. } = pair;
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
            missed.push(name);
        }
    }
    for (name, why) in &run.absent {
        writeln!(page, "- `{name}` has no full result: {why}.")?;
    }
    for (names, cause) in CAUSES {
        if missed.iter().any(|name| names.contains(&name.as_str())) {
            writeln!(page, "\n{cause}")?;
        }
    }
    Ok(())
}

fn growth(page: &mut String, plot: &Plot, curves: &[Curve]) -> fmt::Result {
    let Plot { name, what, unit, size, sizes: [small, medium, large], .. } = plot;
    writeln!(
        page,
        "\n{what}\n\n<img src=\"../../docs/plots/{name}.svg\" alt=\"A plot of the next table: the cost of a {unit}\">\n\n\
         | {size} | {small} | {medium} | {large} | largest rise |\n|---|---|---|---|---|"
    )?;
    for curve in curves {
        write!(page, "| {} |", curve.name)?;
        for point in &curve.points {
            write!(page, " {:.1} kB, {:.1} requests |", point.bytes / 1e3, point.requests)?;
        }
        let missing = " n/a |".repeat(plot.sizes.len().saturating_sub(curve.points.len()));
        let rise = if curve.points.len() > 1 { curve.rise() } else { f64::NAN };
        writeln!(page, "{missing} {} |", number(rise))?;
    }
    Ok(())
}

fn line(page: &mut String, pair: &Measured) -> fmt::Result {
    let Measured { row, what, against, target, .. } = pair;
    let range = |of: Quartiles| format!("{} to {}", number(of.lower), number(of.upper));
    let (ratio, spread, control) = (number(pair.ratio.median), range(pair.ratio), range(pair.control));
    // Show CPU only for throughput pairs: a side that prepares or waits during its window uses CPU that belongs to no
    // operation.
    let cpu = if pair.unit == Unit::PerSecond { number(pair.cpu_ratio.median) } else { String::new() };
    let value = if rates::shows(what) { "[see Rates][rates]".to_owned() } else { value(pair) };
    write!(
        page,
        "| `{row}` | {what} | {} | {value} | **{ratio}** ({spread}) | {control} | {cpu} | ",
        escaped(against)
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
    use crate::growth::{Point, QUEUE, SHARDS};
    use crate::pairs::{self, Goal, Pair, Work, side};

    /// Builds a result and round-trips it through JSON, like a result from a child process.
    fn measured(row: &'static str, ours: u64, raw: u64, target: Target) -> Measured {
        let time = |nanos| side(move |_| Ok(Work::Latency(1, Duration::from_nanos(nanos))));
        let pair =
            Pair { what: "a time", against: "a Vec<u8>", window: Duration::ZERO, ours: time(ours), raw: time(raw) };
        let measured = pairs::run(row, pair, Goal::of(target), 1, None).unwrap();
        serde_json::from_str(&serde_json::to_string(&measured).unwrap()).unwrap()
    }

    #[test]
    fn the_misses_are_the_rows_and_curves_that_fall_short_or_have_no_result() {
        let curve = |name, bytes: [f64; 3]| {
            let points = QUEUE.sizes.into_iter().zip(bytes).map(|(size, bytes)| Point { size, bytes, requests: 3.0 });
            Curve { name, points: points.collect() }
        };
        let page = page(&Run {
            pairs: vec![measured("etcd-get", 10, 0, Target::None), measured("file-put", 11, 10, Target::AtMost(1.0))],
            plots: vec![(&QUEUE, vec![curve("etcd", [4.0, 6.0, 9.0]), curve("Consul", [4.0, 4.0, 7.0])])],
            absent: vec![("file-get".to_owned(), "it failed")],
            ..Run::default()
        })
        .unwrap();
        let misses: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("- `")?.split('`').next()).collect();
        assert_eq!(misses, ["queue/Consul", "file-get"], "{page}");
        assert!(page.lines().any(|line| line.starts_with("| `file-put` |") && line.contains("MISSED")), "{page}");
        assert!(page.contains("| `etcd-get` | a time | a Vec&lt;u8> | 10 ns | **n/a**"), "{page}");
        assert_eq!(page.lines().find(|line| line.starts_with("## ")), Some("## etcd"), "results come first");
    }

    #[test]
    fn a_rate_that_the_manual_shows_is_linked_and_not_repeated() {
        let pair = |what: &str| Measured { what: what.to_owned(), ..measured("etcd-put", 5, 10, Target::None) };
        let pairs = vec![pair("etcd put, 1 task"), pair("etcd put, 16 tasks")];
        let page = page(&Run { pairs, ..Run::default() }).unwrap();
        assert!(page.contains("| etcd put, 1 task | a Vec&lt;u8> | [see Rates][rates] |"), "{page}");
        assert!(page.contains("| etcd put, 16 tasks | a Vec&lt;u8> | 5 ns |"), "{page}");
    }

    #[test]
    fn a_curve_without_its_largest_size_has_a_rise_and_a_cause() {
        let points =
            vec![Point { size: 10, bytes: 1e3, requests: 3.0 }, Point { size: 100, bytes: 2e3, requests: 3.0 }];
        let plots = vec![(&SHARDS, vec![Curve { name: "Consul", points }])];
        let page = page(&Run { plots, ..Run::default() }).unwrap();
        assert!(page.contains("| 2.0 kB, 3.0 requests | n/a | 2.00 |"), "{page}");
        assert!(page.contains("**A moved shard on Consul.**"), "{page}");
    }

    #[test]
    fn a_run_of_some_rows_keeps_all_other_figures() {
        let points =
            vec![Point { size: 10, bytes: 1e3, requests: 3.0 }, Point { size: 100, bytes: 2e3, requests: 3.0 }];
        let kept =
            Measured { what: "Consul get, 1 task".to_owned(), ..measured("consul-get", 7, 10, Target::AtLeast(1.0)) };
        let published = page(&Run {
            pairs: vec![measured("etcd-get", 5, 10, Target::None), kept],
            plots: vec![(&SHARDS, vec![Curve { name: "Consul", points }])],
            ..Run::default()
        })
        .unwrap();
        let expected = published.replace("| 5 ns | **0.50** (0.50 to 0.50)", "| 6 ns | **0.60** (0.60 to 0.60)");
        assert!(expected != published && expected.contains("**A lone get on Consul.**"), "{expected}");
        let pairs = vec![measured("etcd-get", 6, 10, Target::None)];
        assert_eq!(page(&Run { pairs, published: Some(published), ..Run::default() }).unwrap(), expected);
    }

    #[test]
    fn every_row_belongs_to_a_store() {
        for row in ROWS.iter().filter(|row| row.is_in_report()) {
            assert!(STORES.iter().any(|(store, ..)| row.name.starts_with(store)), "{}", row.name);
        }
    }
}
