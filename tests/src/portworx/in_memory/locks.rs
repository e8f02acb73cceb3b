//! Tests the portworx API's locks: stale unlocks, locks that are held too long, and `LogFatalErrorCB`.

use std::time::Duration;

use kvdb_core::Options;
use kvdb_core::portworx::*;
use tokio::sync::mpsc;

use crate::harness::in_memory::{backend, next, open, simulated, store};

const NO_LIMIT: Duration = Duration::ZERO;

#[tokio::test]
async fn a_stale_unlock_does_not_free_the_next_holder() {
    let kv = store();
    let first = kv.lock_with_id("job", "same").await.unwrap();
    kv.unlock(&first).await.unwrap();
    let second = kv.lock_with_id("job", "same").await.unwrap();
    kv.unlock(&first).await.unwrap();
    assert!(second.is_held());
    assert_eq!(kv.is_key_locked("job").await.unwrap(), (true, "same".to_owned()));
    assert!(second.fencing_token() > first.fencing_token());
}

#[tokio::test(start_paused = true)]
async fn a_lock_held_too_long_is_reported_once_and_stays() {
    let (delivered, mut received) = mpsc::unbounded_channel();
    let (_sim, kv) = simulated(&Options::new().on_fatal(move |error| delivered.send(error.kind().clone()).unwrap()));
    let lock = kv.lock_with_timeout("job", "me", Duration::ZERO, Duration::from_millis(10)).await.unwrap();
    assert_eq!(next(&mut received).await, ErrLockHoldTimeoutTriggered);
    assert!(lock.is_held());
    assert!(kv.is_key_locked("job").await.unwrap().0);
    kv.unlock(&lock).await.unwrap();
    kv.set_lock_hold_duration(Some(Duration::from_millis(10)));
    let lock = kv.lock_with_timeout("job", "me", Duration::ZERO, NO_LIMIT).await.unwrap();
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(received.try_recv().is_err());
    kv.unlock(&lock).await.unwrap();
}

#[tokio::test]
async fn log_fatal_error_cb_ends_the_process() {
    const CHILD: &str = "KVDB_TEST_FATAL_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let kv = open(backend(), &Options::new().on_fatal(LogFatalErrorCB).lock_hold(Duration::from_millis(1)));
        let _lock = kv.lock("job").await.unwrap();
        return tokio::time::sleep(crate::harness::in_memory::PATIENCE).await;
    }
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let ended = child.arg("log_fatal_error_cb_ends_the_process").env(CHILD, "1").output().unwrap();
    assert_eq!(ended.status.code(), Some(2), "{ended:?}");
    assert!(String::from_utf8_lossy(&ended.stderr).contains("lock held too long"), "{ended:?}");
}
