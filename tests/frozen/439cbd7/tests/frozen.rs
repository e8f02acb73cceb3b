//! Programs of 439cbd7 run on the present libraries.

use std::process::{Command, Stdio};
use std::time::Duration;

use kvdb::prelude::*;

/// Runs a program to its successful end, and returns what it printed. Kills one that hangs.
fn run(command: &[&str]) -> String {
    let (program, arguments) = command.split_first().unwrap();
    let child = Command::new(program)
        .args(arguments)
        .env_remove("STORE")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (pid, (sender, ended)) = (child.id(), std::sync::mpsc::channel());
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let output = ended.recv_timeout(Duration::from_secs(120)).or_else(|_| {
        Command::new("sh").args(["-c", &format!("kill -KILL {pid}")]).status().unwrap();
        ended.recv()
    });
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Without `STORE`, the service tests itself on `mem:`.
#[test]
fn the_service_of_the_guide_passes_its_own_test() {
    run(&[env!("CARGO_BIN_EXE_frozen-service")]);
}

#[test]
fn the_portworx_program_prints_the_same() {
    assert_eq!(run(&[env!("CARGO_BIN_EXE_frozen-portworx"), "mem:"]), include_str!("../programs/portworx.txt"));
}

#[allow(unused_imports, reason = "the file is frozen without its `main`")]
mod toy {
    include!("../programs/toy_fixture.rs");

    pub(crate) const STORE: &dyn Store = &Toys;
}

#[tokio::test]
async fn the_third_party_store_serves_locks_conditions_lists_and_watches() -> Result<()> {
    let (fixture, options) = (toy::STORE.fixture().await?, Options::new());
    let one = Handle::open("toy", fixture.connect(&options).await?, "app", &options)?;
    let other = Handle::open("toy", fixture.connect(&options).await?, "app", &options)?;
    let mut changes = other.watch_tree("results").await?;

    let lock = one.lock("job").await?;
    assert!(other.lock("job").wait(Duration::ZERO).await.is_err());
    one.put("results/a", "1").fence(&lock).await?;
    lock.release().await?;
    other.lock("job").await?.release().await?;

    assert_eq!(other.create("results/a", "2").await.unwrap_err(), ErrorKind::AlreadyExists);
    assert_eq!(other.count("results").await?, 1);
    assert!(matches!(changes.next().await.transpose()?, Some(Event::Put(pair)) if pair.text() == Some("1")));
    one.close().await?;
    other.close().await
}
