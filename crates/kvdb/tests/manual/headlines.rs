//! Checks that the README's table of speeds repeats the measured ratios.

const README: &str = include_str!("../../../../README.md");
const RESULTS: &str = include_str!("../../../kvdb-bench/README.md");
const PERFORMANCE: &str = include_str!("../../../../docs/performance.md");

/// Returns the cells of each row of the first table whose header starts with `header`, beginning with the header.
fn table<'a>(page: &'a str, header: &str) -> Vec<Vec<&'a str>> {
    let lines = page.lines().skip_while(|line| !line.starts_with(header)).take_while(|line| line.starts_with('|'));
    let rows = lines.filter(|line| !line.starts_with("|---"));
    rows.map(|line| line.trim_matches('|').split('|').map(str::trim).collect()).collect()
}

/// Returns the median ratio of the benchmark's row that has these two cells, rounded as in the README.
fn measured(what: &str, against: &str) -> String {
    let cells = format!("| {what} | {against} |");
    let row = RESULTS.lines().find(|line| line.contains(&cells));
    assert!(row.is_some(), "the benchmark's results lack {cells}");
    let ratio: f64 = row.unwrap().split("**").nth(1).unwrap().parse().unwrap();
    if ratio < 10.0 { format!("{ratio:.2}") } else { format!("{ratio:.0}") }
}

/// Returns the range of the ratios to another queue.
fn drained(against: &str) -> String {
    let rows = table(PERFORMANCE, "| processes x concurrency |");
    let (header, rows) = rows.split_first().unwrap();
    let column = header.iter().position(|cell| cell.contains(against)).unwrap();
    let mut ratios = Vec::from_iter(rows.iter().map(|row| row.get(column).unwrap().parse::<f64>().unwrap()));
    ratios.sort_by(f64::total_cmp);
    format!("{:.2} to {:.2}", ratios.first().unwrap(), ratios.last().unwrap())
}

#[test]
fn the_readme_has_the_measured_ratios() {
    let expected = [
        [
            "file: durable puts, 64 writers",
            &measured("redb durable put, 64 writers", "64 raw writers, one transaction per put"),
        ],
        [
            "etcd: puts with `batch=true`, 128 tasks",
            &measured("etcd put with `batch=true`, 128 tasks", "put by etcd-client"),
        ],
        [
            "ZooKeeper: gets, 64 tasks",
            &measured("ZooKeeper get, 64 tasks", "pipelined sync and getData by zookeeper-client"),
        ],
        ["etcd: gets, 64 tasks", &measured("etcd get, 64 tasks", "get by etcd-client")],
        ["PostgreSQL: puts, 64 tasks", &measured("PostgreSQL put, 64 tasks", "prepared upserts on 10 connections")],
        ["etcd: puts, 128 tasks", &measured("etcd put, 128 tasks", "put by etcd-client")],
        ["PostgreSQL: draining a queue", &drained("graphile-worker")],
        ["Redis: draining a queue", &drained("BullMQ")],
        [
            "PostgreSQL: puts, 64 handles",
            &measured("PostgreSQL put, 64 handles", "inserts in any order, a connection for each task"),
        ],
        ["Redis: puts, 64 tasks", &measured("Redis put, 64 tasks", "plain SET")],
        ["Redis: locks, 64 tasks", &measured("Redis lock and release, 64 tasks", "rslock")],
    ];
    let headlines = table(README, "| workload |");
    assert_eq!(headlines.len(), 1 + expected.len(), "each headline needs a row here");
    for [workload, ratio] in expected {
        let headline = headlines.iter().find(|row| row.first().unwrap().starts_with(workload));
        assert_eq!(headline.and_then(|row| row.last()), Some(&ratio), "{workload}");
    }
}
