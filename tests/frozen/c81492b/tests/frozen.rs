//! Programs of c81492b run on the package `kvdb`.
#![allow(deprecated, reason = "the deprecated names are the subject")]

use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::LockManager;

const MINUTE: Duration = Duration::from_secs(60);

macro_rules! program {
    ($name:ident) => {
        #[allow(clippy::all, clippy::restriction, reason = "the program is frozen")]
        mod $name {
            include!(concat!("../programs/", stringify!($name), ".rs"));

            #[test]
            fn runs_unedited() {
                main().unwrap();
            }
        }
    };
}

program!(readme);
program!(election);

#[allow(unused_imports, reason = "the names only have to exist")]
mod names {
    include!("../programs/names.rs");
}

#[tokio::test]
async fn old_methods_read_and_write_json_and_set_a_ttl() -> Result<()> {
    let kv = kvdb::connect("mem:").await?;
    kv.put_val("count", &1).if_absent().await?;
    kv.transact_within(MINUTE, |tx| async move {
        let count: u32 = tx.get_val("count").await?.unwrap();
        tx.put_val("count", &[count, 2])?;
        tx.put_ttl("session", "here", MINUTE)
    })
    .await?;
    assert_eq!(kv.get_val("count").await?, Some([1, 2]));
    assert_eq!(kv.get("session").await?.unwrap().ttl, Some(MINUTE));
    kv.close().await
}

#[tokio::test]
async fn transact_within_gives_up_after_its_time() -> Result<()> {
    let kv = &kvdb::connect("mem:").await?;
    kv.put("contended", "first").await?;
    let time = Duration::from_millis(10);
    let ended = kv.transact_within(time, |tx| async move {
        // Only the first attempt has a conflict, and it uses up the time.
        if tx.get("contended").await?.unwrap().value == "first" {
            kv.put("contended", "second").await?;
            tokio::time::sleep(time * 2).await;
        }
        tx.put_val("result", &1)
    });
    assert!(ended.await.is_err());
    assert!(kv.get("result").await?.is_none());
    kv.close().await
}

#[tokio::test]
async fn old_functions_build_a_transaction() -> Result<()> {
    let kv = kvdb::connect("mem:").await?;
    kv.put("a", "1").await?;
    let txn = kv.txn().when(present("a")).when(absent("b")).when(value("a").eq("1")).when(version("a").eq(1_u64));
    assert!(txn.then(delete("a")).then(put("b", "2")).await?.succeeded);
    assert!(kv.get("a").await?.is_none());
    assert_eq!(kv.get("b").await?.unwrap().text(), Some("2"));
    kv.close().await
}

#[tokio::test]
async fn the_loss_of_a_lock_is_told() -> Result<()> {
    let kv = kvdb::connect("mem:").await?;
    let lock = LockManager::new(&kv, "locks", "me", MINUTE)?.create("job");
    let loss = lock.acquire().await?;
    assert!(!loss.is_told());
    assert!(tokio::time::timeout(Duration::ZERO, loss.told()).await.is_err());
    lock.unlock().await?;
    tokio::time::timeout(MINUTE, loss.told()).await.unwrap();
    assert!(loss.is_told());
    kv.close().await
}
