//! Tests the parts of the file store that depend on the system's file locks, file identities and paths.

use std::fs;
use std::path::{Path, PathBuf};

use kvdb::prelude::*;
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use libtest_mimic::Trial;

use crate::test;

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        on_a_file("a dropped file can be reopened immediately", reopens),
        on_a_file("a second opener gets AlreadyOpen, and advice that works", refuses_a_second_opener),
        on_a_file("a handle stops if its file is renamed and another takes its path", notices_a_rename),
        on_a_file("a backup and a copy have the keys", copies),
        on_a_file("the store's own file is rejected as the log", rejects_its_file_as_the_log),
        on_a_file("every spelling of an absolute path opens the file", opens_every_spelling),
    ];
    if cfg!(windows) {
        tests.push(on_a_file("a locked file cannot be read", locks_are_mandatory));
    }
    tests
}

fn on_a_file<F>(name: &str, body: fn(PathBuf) -> F) -> Trial
where
    F: Future<Output = Proof> + Send + 'static,
{
    test(name, async move {
        let directory = tempfile::tempdir().unwrap();
        body(directory.path().join("a.redb")).await
    })
}

async fn open(path: &Path, options: Options) -> Result<Handle> {
    kvdb::new("redb", "", &[path.to_str().unwrap()], options).await
}

async fn reopens(path: PathBuf) -> Proof {
    for round in 0..50 {
        let kv = open(&path, Options::new()).await?;
        ensure_eq!(kv.count("").await?, round);
        kv.put(&round.to_string(), "1").await?;
    }
    Ok(())
}

async fn refuses_a_second_opener(path: PathBuf) -> Proof {
    let first = open(&path, Options::new()).await?;
    let error = expect_kind(open(&path, Options::new()).await, &ErrorKind::AlreadyOpen)?;
    let copy = open(&path, Options::new().set("copy", true)).await;
    ensure_eq!(error.message().contains("copy=true"), copy.is_ok(), "{error}");
    if cfg!(windows) {
        expect_kind(copy, &ErrorKind::AlreadyOpen)?;
    }
    Ok(first.close().await?)
}

async fn notices_a_rename(path: PathBuf) -> Proof {
    let first = open(&path, Options::new()).await?;
    let lock = first.lock("deploy").await?;
    fs::rename(&path, path.with_extension("old")).unwrap();
    let second = open(&path, Options::new()).await?;
    let _same_lock = second.lock("deploy").await?;
    let written = first.put("version", "1").fenced_by(lock.fence()).await;
    expect_kind(written, &ErrorKind::StoreGone)?;
    Ok(second.close().await?)
}

async fn copies(path: PathBuf) -> Proof {
    let backup = path.with_extension("backup");
    let kv = open(&path, Options::new()).await?;
    kv.put("a", "1").await?;
    kv.backup(&backup).await?;
    let copy = open(&backup, Options::new().set("copy", true)).await?;
    ensure!(copy.get("a").await?.is_some());
    Ok(kv.close().await?)
}

async fn rejects_its_file_as_the_log(path: PathBuf) -> Proof {
    let kv = open(&path, Options::new()).await?;
    let link = path.with_extension("link");
    fs::hard_link(&path, &link).unwrap();
    let add_log = |log: &Path| kv.add_wrapper("log", &Options::new().set("log_path", log.display()));
    for log in [&path, &path.canonicalize().unwrap(), &link] {
        let error = expect_kind(add_log(log), &ErrorKind::InvalidConfig)?;
        ensure!(error.message().contains("the store's own file"), "{error}");
    }
    let log = path.with_extension("log");
    add_log(&log)?;
    kv.put("logged", "1").await?;
    kv.close().await?;
    ensure!(fs::read_to_string(log).unwrap().contains("logged"));
    Ok(())
}

async fn opens_every_spelling(path: PathBuf) -> Proof {
    let kv = open(&path, Options::new()).await?;
    kv.put("app/a", "1").await?;
    kv.close().await?;
    let native = path.display().to_string();
    let canonical = path.canonicalize().unwrap().display().to_string();
    let slashed = native.replace('\\', "/");
    let in_url = slashed.trim_start_matches('/');
    for uri in [
        format!("redb:{native}"),
        format!("redb://{native}"),
        format!("redb:{canonical}"),
        format!("redb://{canonical}"),
        format!("redb:{slashed}"),
        format!("redb:///{in_url}"),
        format!("file:///{in_url}"),
        format!("file:///{}", in_url.replace(':', "%3A")),
    ] {
        let uri = format!("{uri}?domain=app&create=false");
        for uri in [kvdb::StoreUri::parse(&uri)?.reveal(), uri] {
            let kv = kvdb::connect(&uri).await?;
            ensure!(kv.get("a").await?.is_some(), "{uri}");
            kv.close().await?;
        }
    }
    Ok(())
}

/// Checks the rule of Windows that the other tests rely on, and that `wine.rs` imitates.
async fn locks_are_mandatory(path: PathBuf) -> Proof {
    const ERROR_LOCK_VIOLATION: i32 = 33;
    fs::write(&path, "content").unwrap();
    let holder = fs::File::open(&path).unwrap();
    holder.lock().unwrap();
    ensure_eq!(fs::read(&path).map_err(|error| error.raw_os_error()), Err(Some(ERROR_LOCK_VIOLATION)));
    Ok(())
}
