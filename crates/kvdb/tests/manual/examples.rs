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

#[cfg(feature = "etcd")]
#[test]
#[ignore = "needs etcd: ./test etcd"]
fn on_etcd() {
    let server = kvdb_servers::Etcd::start(kvdb_servers::EtcdSetup::default()).unwrap();
    let endpoint = server.endpoints().remove(0);
    run_all_twice(&[&endpoint], &[&server.uri()]);
    let version = kvdb::portworx::version("etcd-kv", &endpoint, kvdb::Options::new());
    assert_eq!(tokio::runtime::Runtime::new().unwrap().block_on(version).unwrap().api, "etcdv3");
}

#[test]
fn the_readme_shows_the_quick_start() {
    let (_header, program) = include_str!("../../examples/quick_start.rs").split_once("\n\n").unwrap();
    assert!(include_str!("../../../../README.md").contains(&format!("```rust\n{program}```\n")));
}

/// The calls in the README's table of jobs.
#[cfg(feature = "sim")]
#[expect(dead_code, unused_variables, reason = "it only has to compile")]
async fn jobs() -> kvdb::Result<()> {
    use kvdb::{prelude::*, recipes::*};
    let kv = kvdb::connect("mem:").await?;
    let work = async |held| kv.put("done", "yes").fenced_by(&held).await.map(drop);
    kv.lock("deploy").run(work).await?;
    let work = async |held| kv.put("done", "yes").fenced_by(&held).await.map(drop);
    Election::new(&kv, "boss").run("my address", ElectionOptions::new(), work).await?;
    let work = async |held| kv.put("done", "yes").fenced_by(&held).await.map(drop);
    Once::new(&kv, "report").run(20_261_231, work).await?;
    let work = async |held| kv.put("done", "yes").fenced_by(&held).await.map(drop);
    Shards::new(&kv, "ingest", 64).run(work).await?;
    let jobs = Queue::new(&kv, "jobs");
    jobs.put("hello").await?;
    let job = jobs.next().await?;
    job.finish().await?;
    let workers = kv.live_value::<u32>("workers").await?;
    let now = *workers.borrow();
    let sim = kvdb::sim::Sim::new();
    let kv = sim.client("a")?;
    sim.cut("a");
    Ok(())
}

#[test]
fn the_calls_in_the_readme_compile_as_typed() {
    let (_, jobs) = include_str!("../../../../README.md").split_once("Each job below").unwrap();
    let (jobs, _) = jobs.split_once("|\n\n").unwrap();
    let calls: Vec<_> = jobs.split('`').skip(1).step_by(2).collect();
    assert!(calls.len() > 7, "{calls:?}");
    for call in calls {
        assert!(include_str!("examples.rs").contains(call), "`jobs` lacks {call}");
    }
}
