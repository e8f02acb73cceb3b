//! Tests that `kvdb demo` passes on a correct store and detects each guarantee that a faulty store violates.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kvdb::{Handle, Options};
use kvdb_cli::Failure;
use kvdb_cli::demo::{Line, Report, Verdict, run};
use kvdb_memory::{MemoryBackend, MemoryConfig};

use crate::command::Kvdb;
use crate::faulty_store::{Broken, Fault};

/// Runs the demo on a store with this fault.
async fn demo_with(fault: Fault) -> Report {
    static STORES: AtomicU64 = AtomicU64::new(0);
    let name = format!("demo-{}", STORES.fetch_add(1, Ordering::Relaxed));
    let config = kvdb_test_helpers::with!(MemoryConfig::default(), keep = true);
    let open = || {
        let inner = match fault {
            Fault::Forgets => MemoryBackend::new(&config),
            _ => MemoryBackend::named(&name, &config),
        };
        let store = Broken { inner, fault, durable: true };
        std::future::ready(Handle::open("broken", Arc::new(store), "", &Options::new()))
    };
    let mut shown = Vec::new();
    let mut out = |line: &Line| {
        shown.push(line.clone());
        Ok::<_, Failure>(())
    };
    let report = run(open, &mut out).await.unwrap();
    assert_eq!(shown, report.lines);
    report
}

fn broken_lines(report: &Report) -> Vec<&'static str> {
    report.lines.iter().filter(|line| line.verdict == Verdict::Broken).map(|line| line.promise).collect()
}

#[tokio::test]
async fn a_store_that_keeps_every_promise_passes() {
    let report = demo_with(Fault::None).await;
    assert_eq!(broken_lines(&report), [""; 0], "{report:#?}");
    assert_eq!((report.count(Verdict::Held), report.exit_code()), (7, 0));
}

/// Exactly this promise must be reported as broken, and the exit code must be 1.
async fn only_broken(fault: Fault, promise: &str) {
    let report = demo_with(fault).await;
    assert_eq!(broken_lines(&report), [promise], "{report:#?}");
    assert_eq!(report.exit_code(), 1);
}

#[tokio::test]
async fn a_watch_that_loses_an_event_is_found() {
    only_broken(Fault::DropsAnEvent, "watch").await;
}

#[tokio::test]
async fn a_lock_that_two_holders_get_is_found() {
    only_broken(Fault::GrantsTwice, "lock").await;
}

#[tokio::test]
async fn a_lock_that_cannot_be_renewed_is_found() {
    only_broken(Fault::NeverRenews, "lock").await;
}

#[tokio::test]
async fn an_ignored_ttl_is_found() {
    only_broken(Fault::IgnoresTtl, "time to live").await;
}

#[tokio::test]
async fn an_ignored_condition_is_found() {
    only_broken(Fault::LosesACas, "compare and set").await;
}

#[tokio::test]
async fn a_durable_store_that_loses_its_keys_is_found() {
    only_broken(Fault::Forgets, "close and reopen").await;
}

#[test]
fn the_demo_exits_with_0_on_a_fresh_file_twice() {
    let kvdb = Kvdb::new();
    for _ in 0..2 {
        let ran = kvdb.run(&["demo"]);
        assert_eq!(ran.code, 0, "{ran:?}");
        assert!(ran.out.contains("kvdb demo on redb:") && ran.out.contains("7 of 7 promises held"), "{ran:?}");
        assert!(!kvdb.path("kvdb.redb").exists(), "the demo wrote into the default store");
    }
}

#[test]
fn a_promise_that_the_store_does_not_make_is_not_counted() {
    let ran = Kvdb::new().run(&["--store", "mem:", "demo"]);
    assert_eq!(ran.code, 0, "{ran:?}");
    assert!(ran.out.contains("absent  close and reopen") && ran.out.contains("6 of 6 promises held"), "{ran:?}");
}

#[test]
fn the_demo_keeps_the_keys_of_a_store() {
    let kvdb = Kvdb::new();
    kvdb.ok(&["put", "mine", "1"]);
    kvdb.ok(&["--store", "redb:kvdb.redb", "demo"]);
    assert_eq!(kvdb.ok(&["ls"]), "mine\t1\n");
}

#[test]
fn the_demo_prints_one_json_document_per_line() {
    let ran = Kvdb::new().run(&["--store", "mem:", "--json", "demo"]);
    let lines: Vec<serde_json::Value> = ran.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 7);
    assert!(lines.iter().all(|line| line["outcome"] == "held" || line["outcome"] == "absent"), "{ran:?}");
}

#[test]
fn the_demo_prints_no_secrets() {
    let ran = Kvdb::new().run(&["--store", "mem:demo?password=canary", "demo"]);
    assert!(ran.out.starts_with("kvdb demo on mem:demo\n"), "{ran:?}");
    assert!(!ran.out.contains("canary") && !ran.err.contains("canary"), "{ran:?}");
}
