//! Tests the store on a disk that fills up, through its own writes or another program's.

use std::fs::File;
use std::io::{ErrorKind as IoError, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use futures_util::future::try_join_all;
use kvdb::CallOptions;
use kvdb::prelude::*;
use libtest_mimic::Failed;

const DIRECTORY: &str = "KVDB_CRASH_FULL";
/// Mounts a small disk that only the child sees, which needs no rights on most systems, and runs the child.
const ON_A_SMALL_DISK: &str = r#"mount -t tmpfs -o size=64m none "$1" && shift && exec "$@""#;
const HOUR: Duration = Duration::from_secs(3600);
const VALUE: usize = 256 << 10;

fn small_disk(directory: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", ON_A_SMALL_DISK, "sh"]).arg(directory);
    command
}

/// Whether this system lets the test have a disk of its own.
pub(crate) fn is_possible() -> bool {
    let Ok(directory) = tempfile::tempdir() else { return false };
    let tried = small_disk(directory.path()).arg("true").stderr(Stdio::null()).status();
    tried.is_ok_and(|status| status.success())
}

/// Runs the function with this name in a child with a small disk.
pub(crate) fn run(case: &str) -> Result<(), Failed> {
    let directory = tempfile::tempdir()?;
    let child = small_disk(directory.path())
        .arg(std::env::current_exe()?)
        .arg(case)
        .env(DIRECTORY, directory.path())
        .stdout(Stdio::null())
        .output()?;
    if child.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&child.stderr).into_owned().into()) }
}

/// What the child does; `None` in the parent.
pub(crate) fn child() -> Option<ExitCode> {
    let directory = std::env::var_os(DIRECTORY)?;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let directory = Path::new(&directory);
    let done = match std::env::args().nth(1).as_deref() {
        Some("many_keys") => runtime.block_on(many_keys(directory)),
        Some("large_values") => runtime.block_on(large_values(directory, "full")),
        Some("unsynced") => runtime.block_on(large_values(directory, "none")),
        Some("greedy_neighbour") => runtime.block_on(greedy_neighbour(directory)),
        other => panic!("no such case: {other:?}"),
    };
    match done {
        Ok(()) => Some(ExitCode::SUCCESS),
        Err(failure) => {
            eprintln!("{failure}");
            Some(ExitCode::FAILURE)
        }
    }
}

/// Fills the disk as another program would. Returns that program's file.
fn take_the_rest(directory: &Path) -> std::io::Result<PathBuf> {
    let other = directory.join("other.log");
    let mut log = File::options().create(true).append(true).open(&other)?;
    let filled = std::iter::repeat_with(|| log.write_all(&[1; 4096])).find_map(Result::err).expect("an end");
    assert_eq!(filled.kind(), IoError::StorageFull);
    Ok(other)
}

/// One deletion that writes many MB, and a compaction that changes every page.
async fn many_keys(directory: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let path = directory.join("many.redb");
    let uri = format!("redb:{}?timeout=120s", path.display());
    let kv = kvdb_tests::connect(&uri).await?;
    let mut written = 0;
    let full = loop {
        match (written..written + 100).fold(kv.txn(), |txn, n| txn.then(kvdb::txn::put(name(n), "1"))).await {
            Ok(_) => written += 100,
            Err(error) => break error,
        }
    };
    assert_eq!(*full.kind(), ErrorKind::StorageFull, "{full}");
    assert!(written > 20_000, "only {written} keys fit");
    // A store that is opened on a full disk has no reserve. It refuses a large deletion, and goes on.
    kv.close().await?;
    let kv = kvdb_tests::connect(&uri).await?;
    let other = take_the_rest(directory)?;
    File::options().write(true).open(&other)?.set_len(other.metadata()?.len() - (1 << 20))?;
    let lease = kv.lease(HOUR).await?.id;
    // Keep-alives that wait for the writer together with the deletion are not refused with it.
    // They are few, because each commit can take new blocks: redb's free pages may be holes in the file.
    for _ in 0..3 {
        let keep_alives = || try_join_all((0..4).map(|_| kv.lease_keep_alive(&lease, CallOptions::default())));
        let (before, deleted, after) = tokio::join!(keep_alives(), kv.delete_tree("old").into_future(), keep_alives());
        assert_eq!(*deleted.unwrap_err().kind(), ErrorKind::StorageFull);
        before.and(after)?;
    }
    assert_eq!(kv.count("").await?, written);
    // The first write with enough room makes the reserve.
    std::fs::remove_file(other)?;
    kv.put("new", "1").await?;
    take_the_rest(directory)?;
    assert_eq!(kv.delete_tree("old").await?, written / 5 * 4);
    take_the_rest(directory)?;
    kv.compact(kv.list("old").listing().await?.revision).await?;
    kv.put("new", "1").await?;
    kv.close().await?;
    let kv = kvdb_tests::connect(&uri).await?;
    assert_eq!((kv.count("kept").await?, kv.count("old").await?), (written / 5, 0));
    Ok(())
}

/// A long key: every fifth one is below `kept`, the others are below `old`.
fn name(n: u64) -> String {
    format!("{}/{n:0400}", if n.is_multiple_of(5) { "kept" } else { "old" })
}

/// Another program takes all space that is free between two commits, as a logger does.
async fn greedy_neighbour(directory: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let kv = kvdb_tests::connect(&format!("redb:{}?timeout=120s", directory.join("app.redb").display())).await?;
    for first in (0..5_000).step_by(100) {
        (first..first + 100).fold(kv.txn(), |txn, n| txn.then(kvdb::txn::put(name(n), "1"))).await?.or_err()?;
    }
    let lease = kv.lease(HOUR).await?.id;
    for _ in 0..100 {
        take_the_rest(directory)?;
        kv.lease_keep_alive(&lease, CallOptions::default()).await?;
        // This writes nothing. When it returns, the writer has finished with the keep-alive.
        kv.delete("absent").await.unwrap_err();
    }
    assert_eq!(kv.delete_tree("old").await?, 4_000);
    Ok(())
}

async fn large_values(directory: &Path, durability: &str) -> Result<(), Box<dyn std::error::Error>> {
    let uri = format!("redb:{}?durability={durability}", directory.join("app.redb").display());
    let kv = kvdb_tests::connect(&uri).await?;
    let value = vec![7_u8; VALUE];
    let mut keys = Vec::new();
    // Until the store refuses, by its own choice.
    let full = loop {
        let key = format!("big/{:04}", keys.len());
        match kv.put(&key, &value).await {
            Ok(_) => keys.push(key),
            Err(error) => break error,
        }
    };
    assert_eq!(*full.kind(), ErrorKind::StorageFull, "{full}");
    assert!(keys.len() > 16, "only {} values fit", keys.len());

    let other = take_the_rest(directory)?;
    assert_eq!(*kv.put("small", "1").await.unwrap_err().kind(), ErrorKind::StorageFull);

    // Deletion and compaction still work, and make room inside the file.
    let kept = keys.split_off(keys.len() / 2);
    let mut last = Revision::ZERO;
    for key in &keys {
        last = kv.delete(key).await?.modified_index;
    }
    kv.compact(last).await?;
    kv.put("small", "2").await?;
    kv.put("big/again", &value).await?;

    // And without the other program's file everything does.
    std::fs::remove_file(&other)?;
    keys.truncate(4);
    for key in &keys {
        kv.put(key, &value).await?;
    }
    kv.close().await?;
    let kv = kvdb_tests::connect(&uri).await?;
    for key in keys.iter().chain(&kept) {
        assert_eq!(kv.get(key).await?.ok_or("a key is gone")?.value, value);
    }
    assert_eq!(kv.get("small").await?.ok_or("a key is gone")?.value, "2");
    Ok(())
}
