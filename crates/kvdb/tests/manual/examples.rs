//! Runs the examples as programs.

use std::path::Path;

use crate::process::{Process, example};

/// Returns the sorted lines that an example prints.
fn run(directory: &Path, name: &str, arguments: &[&str]) -> Vec<String> {
    let output = example(name).args(arguments).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    let mut lines: Vec<_> = String::from_utf8(output.stdout).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn run_all_twice(endpoint: &[&str], uri: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    for count in ["run 1", "run 2"] {
        assert_eq!(run(at, "quick_start", endpoint), [count, r#"snapshot: Some("red")"#, r#"watch: Some("blue")"#]);
        assert_eq!(run(at, "live_config", uri), ["2 workers", "8 workers"]);
        assert_eq!(
            run(at, "wrappers", uri),
            ["the calls are in calls.log", "with no-quorum: NoQuorum", r#"without it: Some("hello")"#]
        );
    }
    let first = ["a serves", "b serves", "migrating: add an index", "migrating: create the table"];
    assert_eq!(run(at, "migration_gate", uri), first);
    assert_eq!(run(at, "migration_gate", uri), ["a serves", "b serves"]);
    // A store that has lost the record repeats no step.
    assert_eq!(run(at, "migration_gate", &["mem:"]), ["a serves", "b serves"]);
    for (name, line) in
        [("leader", "wrote the plan"), ("queue", "welcome, ann"), ("nightly_report", "sent, with 0 orders")]
    {
        let process = Process::start(example(name).args(uri).current_dir(at));
        process.wait_for(line);
        process.terminate();
    }
    assert!(std::fs::read_to_string(at.join("calls.log")).unwrap().contains("greeting"));
    assert_eq!(at.join("kvdb.redb").exists(), uri.is_empty());
}

#[test]
fn on_the_default_file() {
    run_all_twice(&[], &[]);
}

#[test]
fn the_migration_gate_stays_closed_after_its_database_is_restored() {
    let directory = tempfile::tempdir().unwrap();
    let at = directory.path();
    run(at, "migration_gate", &["redb:gate.redb"]);
    std::fs::write(at.join("schema-version.txt"), "1").unwrap();
    let output = example("migration_gate").arg("redb:gate.redb").current_dir(at).output().unwrap();
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("kvdb del once/schema"));
    assert_eq!(run(at, "migration_gate", &["mem:"]), ["a serves", "b serves", "migrating: add an index"]);
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "needs: etcd; run: gate"]
fn on_etcd() {
    let server = kvdb_servers::Etcd::start(kvdb_servers::EtcdSetup::default()).unwrap();
    let endpoint = server.endpoints().remove(0);
    run_all_twice(&[&endpoint], &[&server.uri()]);
    let version = kvdb::portworx::version("etcd-kv", &endpoint, kvdb::Options::new());
    assert_eq!(tokio::runtime::Runtime::new().unwrap().block_on(version).unwrap().api, "etcdv3");
}

#[cfg(feature = "etcd")]
#[test]
#[ignore = "needs: etcd; run: gate"]
fn the_program_of_the_readme_writes_only_under_its_lock() {
    use kvdb::prelude::*;

    let server = kvdb_servers::Etcd::start(kvdb_servers::EtcdSetup::default()).unwrap();
    let endpoint = server.endpoints().remove(0);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let options = Options::new().timeout(std::time::Duration::from_secs(60));
    let kv = runtime.block_on(kvdb::new("etcdv3", "myapp", &[&endpoint], options)).unwrap();
    let locks = || runtime.block_on(kvdb::recipes::LockInspector::new(&kv).list()).unwrap();
    let version = || runtime.block_on(kv.get("version").into_future()).unwrap();

    let held = runtime.block_on(kv.lock("deploy").into_future()).unwrap();
    std::thread::scope(|scope| {
        let program = scope.spawn(|| run(Path::new("."), "fenced_lock", &[&endpoint]));
        crate::process::until("the program waits", || locks().first()?.waiters.first().map(drop));
        assert_eq!(version(), None);
        runtime.block_on(held.release()).unwrap();
        assert_eq!(program.join().unwrap(), ["wrote version"]);
    });
    assert_eq!(version().unwrap().value, "1.4");
    assert!(locks().is_empty());
}

#[test]
fn the_readme_shows_an_example() {
    let (_header, program) = include_str!("../../examples/fenced_lock.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../../README.md").contains(&format!("```rust\n{program}```\n")));
}
