//! Simulates the requests of the Go library portworx/kvdb.

use std::time::Duration;

use etcd_client::{Compare, CompareOp, PutOptions, Txn, TxnOp};
use kvdb::LockLayout;
use kvdb::prelude::*;
use kvdb::recipes::{Election, LeaderWatch};
use kvdb_testsuite::help::{expect_kind, soon};
use kvdb_testsuite::{Failure, Proof, ensure, ensure_eq};

use super::etcd::{There, open};

/// The key of the lock `volume` in the domain `app` on etcd: the library writes the domain twice.
const ON_ETCD: &str = "app/app/volume";
/// One attempt of a Go process to take the lock on etcd; it tries again every second.
async fn create(there: &There, id: &str) -> Proof<bool> {
    let mut client = there.client.clone();
    let lease = client.lease_grant(16, None).await?.id();
    let value = format!(r#"{{"LockerID":"{id}"}}"#);
    let absent = Compare::create_revision(ON_ETCD, CompareOp::Equal, 0);
    let put = TxnOp::put(ON_ETCD, value, Some(PutOptions::new().with_lease(lease)));
    Ok(client.txn(Txn::new().when([absent]).and_then([put])).await?.succeeded())
}

fn held_by(id: &str) -> ErrorKind {
    ErrorKind::LockTimeout { holder: Some(id.to_owned()) }
}

async fn leader(leaders: &mut LeaderWatch) -> Proof<Option<String>> {
    let delivered = soon("the leader", leaders.next()).await?.ok_or_else(|| Failure::new("the watch has ended"))??;
    Ok(delivered.map(|leader| leader.id))
}

pub(super) async fn on_etcd() -> Proof {
    let there = There::start(LockLayout::Portworx).await?;
    // The Go process holds the lock, and writes its key again, as it does every 2 s.
    ensure!(create(&there, "go").await?, "the key is there");
    expect_kind(there.kv.try_lock("volume").await, &held_by("go"))?;
    expect_kind(there.kv.lock("volume").wait(Duration::from_millis(300)).await, &held_by("go"))?;
    ensure_eq!(there.kv.lock_holder("volume").await?.map(|holder| holder.id), Some("go".to_owned()));
    let waiting = there.kv.clone();
    let waiter = tokio::spawn(async move { waiting.lock("volume").id("ours").await });
    there.until_keys("app/_kvdb/lock/volume/", 1).await?;
    // The leader by this lock is the process with the Go library's key, not the first one in the queue.
    let mut leaders = Election::new(&there.kv, "volume").observe().await?;
    ensure_eq!(leader(&mut leaders).await?, Some("go".to_owned()));
    there.client.clone().put(ON_ETCD, r#"{"LockerID":"go"}"#, None).await?;
    ensure!(!waiter.is_finished(), "two holders");
    there.client.clone().delete(ON_ETCD, None).await?;
    ensure_eq!(leader(&mut leaders).await?, Some("ours".to_owned()));
    let lock = soon("the lock after the Go process", waiter).await???;
    // kvdb holds the lock.
    ensure!(!create(&there, "go").await?, "two holders");
    let keys = there.keys(ON_ETCD).await?;
    ensure_eq!(keys[0].value_str()?, r#"{"LockerID":"ours"}"#);
    ensure_eq!(there.kv.lock_holder("volume").await?.map(|holder| holder.token), Some(lock.fencing_token()));
    there.kv.put("data", "1").fenced_by(&lock).await?;
    lock.release().await?;
    ensure!(create(&there, "go").await?, "the key is left behind");
    while leader(&mut leaders).await? != Some("go".to_owned()) {}
    ensure_eq!(there.keys("app/_kvdb/").await?.len(), 0, "keys that are left");
    Ok(())
}

pub(super) async fn key_gone() -> Proof {
    let there = There::start(LockLayout::Portworx).await?;
    let other = open(&there.server, LockLayout::Portworx).await?;
    for key in [ON_ETCD, "app/_kvdb/lock/volume/"] {
        let lock = there.kv.lock("volume").await?;
        let options = etcd_client::DeleteOptions::new().with_prefix();
        there.client.clone().delete(key, Some(options)).await?;
        let error = soon("the loss is reported", lock.lost()).await?;
        ensure_eq!(*error.kind(), ErrorKind::LockLost);
        // It leaves nothing that blocks the next holder.
        soon("the next holder", other.lock("volume").into_future()).await??.release().await?;
        expect_kind(other.put("data", "late").fenced_by(lock.fence()).await, &ErrorKind::LockLost)?;
    }
    Ok(())
}

pub(super) async fn upgraded() -> Proof {
    let there = There::start(LockLayout::Portworx).await?;
    let without = open(&there.server, LockLayout::Kvdb).await?;
    for (one, other) in [(&there.kv, &without), (&without, &there.kv)] {
        let lock = one.lock("volume").id("one").await?;
        expect_kind(other.try_lock("volume").await, &held_by("one"))?;
        ensure_eq!(other.lock_holder("volume").await?.map(|holder| holder.id), Some("one".to_owned()));
        lock.release().await?;
        other.try_lock("volume").await?.release().await?;
    }
    // Tokens rise in the order of the queue, although the first waiter gets the Go library's key last.
    ensure!(create(&there, "go").await?, "the key is there");
    let wait = |kv: &Handle| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.lock("volume").await })
    };
    let first = wait(&there.kv);
    there.until_keys("app/_kvdb/lock/volume/", 1).await?;
    let second = wait(&without);
    there.until_keys("app/_kvdb/lock/volume/", 2).await?;
    there.client.clone().delete(ON_ETCD, None).await?;
    let first = soon("the first lock", first).await???;
    let (token, fence) = (first.fencing_token(), first.fence());
    there.kv.put("data", "1").fenced_by(&first).await?;
    first.release().await?;
    let second = soon("the second lock", second).await???;
    ensure!(second.fencing_token() > token, "token {} after {token}", second.fencing_token());
    expect_kind(without.put("data", "late").fenced_by(fence).await, &ErrorKind::LockLost)?;
    Ok(())
}
