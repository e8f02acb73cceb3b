//! Tests a client whose session survives when an operator restores ZooKeeper from a copy of its data.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use kvdb::prelude::*;
use kvdb::recipes::{Condition, Queue, wait_for};
use kvdb_servers::{Proxy, ZooKeeper, ZooKeeperSetup};
use libtest_mimic::Failed;
use tokio::time::timeout;

use crate::runtime;

/// The longest that the server grants. The sessions must outlast its restart.
const TTL: Duration = Duration::from_secs(40);

/// More writes than the store loses.
const WRITES: usize = 100;

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::remove_dir_all(to)?;
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

/// A lock, a job and a lease end after the copy was made. Their keys come back on a session that is still in use.
pub(crate) fn nothing_stays_blocked() -> Result<(), Failed> {
    let server = ZooKeeper::start(ZooKeeperSetup::default())?;
    let member = server.member(0)?;
    let proxy = Proxy::start(member.port())?;
    let backup = tempfile::tempdir()?;
    runtime().block_on(async {
        let open =
            async |port: u16| kvdb::connect(&format!("zk://127.0.0.1:{port}/app?lock_ttl=40s&timeout=60s")).await;
        let kv = open(proxy.port()).await?;
        let beside = kv.lock("beside").await?;
        let lock = kv.lock("job").await?;
        let lease = kv.lease(TTL).await?;
        kv.put("member", "here").lease(&lease).await?;
        let queue = Queue::new(&kv, "q").ttl(TTL);
        let id = queue.put("first").await?;
        let job = queue.next().await?;

        member.pause()?;
        copy(&member.zookeeper_data(), backup.path())?;
        member.resume()?;
        lock.release().await?;
        job.finish().await?;
        kv.revoke(&lease).await?;

        // The server refuses a client that has seen more writes than it has. So another client writes first.
        proxy.cut()?;
        member.kill()?;
        copy(backup.path(), &member.zookeeper_data())?;
        member.restart()?;
        let other = open(member.port()).await?;
        for number in 0..WRITES {
            other.put_value("filler", &number).await?;
        }
        if other.lock_holder("job").await?.is_none() || other.get("member").await?.is_none() {
            return Err("the restore has brought no key back, so that this proves nothing".into());
        }
        proxy.heal()?;

        other.lock("job").wait(2 * TTL).await?.release().await?;
        let again = timeout(2 * TTL, Queue::new(&other, "q").next()).await.map_err(|_| "the job does not come")??;
        if again.id != id {
            return Err(format!("{again:?} is not the job {id}").into());
        }
        let gone = wait_for(&other, "member", Condition::Absent);
        timeout(TTL, gone).await.map_err(|_| "the key of the revoked lease stays")??;
        // The session has survived, and its keys that are in use are still there.
        kv.put("fenced", "1").fenced_by(&beside).await?;
        Ok(())
    })
}
