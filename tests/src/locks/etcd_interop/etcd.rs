//! Tests that kvdb's locks and elections interoperate with `etcdctl` and etcd's own services (contract 8.12).

use std::io::Read;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use etcd_client::{Client, GetOptions, LockOptions};
use kvdb::prelude::*;
use kvdb::recipes::{Election, ElectionEvent};
use kvdb::{LockLayout, Options};
use kvdb_compat::hmetcd;
use kvdb_servers::{Etcd, EtcdSetup};
use kvdb_testsuite::help::{eventually, expect_error, expect_kind, soon};
use kvdb_testsuite::{Proof, ensure, ensure_eq};
use tokio::task::JoinSet;

/// An etcd server, kvdb's handle on the domain `app`, and etcd's own client.
pub(super) struct There {
    pub(super) server: Arc<Etcd>,
    pub(super) kv: Handle,
    pub(super) client: Client,
}

impl There {
    pub(super) async fn start(layout: LockLayout) -> Proof<Self> {
        let server = Arc::new(tokio::task::spawn_blocking(|| Etcd::start(EtcdSetup::default())).await??);
        let client = Client::connect(server.endpoints(), None).await?;
        let kv = open(&server, layout).await?;
        Ok(Self { server, kv, client })
    }

    /// The absolute keys below a prefix, in the order of their creation.
    pub(super) async fn keys(&self, prefix: &str) -> Proof<Vec<etcd_client::KeyValue>> {
        let mut found = self.client.clone().get(prefix, Some(GetOptions::new().with_prefix())).await?.take_kvs();
        found.sort_by_key(etcd_client::KeyValue::create_revision);
        Ok(found)
    }

    /// Waits until `count` keys are below a prefix.
    pub(super) async fn until_keys(&self, prefix: &str, count: usize) -> Proof {
        eventually(&format!("{count} keys below {prefix}"), async || Ok(self.keys(prefix).await?.len() == count)).await
    }

    /// A lock of etcd's own lock service, under a lease of its own: its key, and the lease.
    async fn service_lock(&self, name: &str) -> Proof<(Vec<u8>, i64)> {
        let mut client = self.client.clone();
        let lease = client.lease_grant(600, None).await?.id();
        let lock = client.lock(name, Some(LockOptions::new().with_lease(lease))).await?;
        Ok((lock.key().to_vec(), lease))
    }
}

pub(super) async fn open(server: &Etcd, layout: LockLayout) -> Proof<Handle> {
    let endpoints = server.endpoints();
    let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    // Opens the store with a callback for outages, as the command does, because that wraps the backend.
    let options = Options::new().lock_layout(layout).on_outage(|_| {});
    Ok(kvdb::new(kvdb_etcd::FACTORY.name, "app", &endpoints, kvdb_test_helpers::with_long_timeout(options)).await?)
}

pub(super) async fn key() -> Proof {
    let there = There::start(LockLayout::Kvdb).await?;
    let lock = there.kv.lock("job").layout(LockLayout::Etcd).id("me").await?;
    let keys = there.keys("app/job/").await?;
    ensure_eq!(keys.len(), 1);
    ensure_eq!(keys[0].key_str()?, format!("app/job/{:x}", keys[0].lease()));
    ensure!(keys[0].lease() != 0, "the key has no lease");
    ensure_eq!(Revision::new(keys[0].create_revision().cast_unsigned()), lock.fencing_token());
    there.kv.put("data", "1").fenced_by(&lock).await?;
    lock.release().await?;
    ensure_eq!(there.keys("app/job/").await?.len(), 0, "keys after the release");
    expect_kind(there.kv.put("data", "2").fenced_by(lock.fence()).await, &ErrorKind::LockLost)?;
    Ok(())
}

pub(super) async fn turns() -> Proof {
    const ROUNDS: usize = 15;
    let there = Arc::new(There::start(LockLayout::Etcd).await?);
    let mut all = JoinSet::new();
    for contender in 0..6 {
        let there = Arc::clone(&there);
        all.spawn(async move {
            for _ in 0..ROUNDS {
                if contender % 2 == 0 {
                    let lock = there.kv.lock("job").await?;
                    count(&there.kv).await?;
                    lock.release().await?;
                } else {
                    let (key, lease) = there.service_lock("app/job").await?;
                    count(&there.kv).await?;
                    there.client.clone().unlock(key).await?;
                    there.client.clone().lease_revoke(lease).await?;
                }
            }
            Ok::<_, kvdb_testsuite::Failure>(())
        });
    }
    while let Some(ended) = all.join_next().await {
        ended??;
    }
    // Only the lock protects the counter, so a lost increment would prove two holders.
    ensure_eq!(there.kv.get_value::<usize>("count").await?, Some(6 * ROUNDS));
    ensure_eq!(there.keys("app/job/").await?.len(), 0, "keys that are left");
    Ok(())
}

async fn count(kv: &Handle) -> Proof {
    let count: usize = kv.get_value("count").await?.unwrap_or(0);
    kv.put_value("count", &(count + 1)).await?;
    Ok(())
}

/// Kills a process that is not needed any more.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) async fn etcdctl() -> Proof {
    let there = There::start(LockLayout::Etcd).await?;
    // etcdctl holds the lock and is killed.
    let mut theirs = Killed(there.server.start_etcdctl(["lock", "app/job", "--ttl", "3"])?);
    there.until_keys("app/job/", 1).await?;
    let holder = there.kv.lock_holder("job").await?;
    let lease = format!("lease {:016x}", there.keys("app/job/").await?[0].lease());
    ensure_eq!(holder.as_ref().map(|holder| (&*holder.id, holder.since)), Some((&*lease, None)));
    let refused = there.kv.try_lock("job").await;
    let error = expect_kind(refused, &ErrorKind::LockTimeout { holder: Some(lease.clone()) })?;
    ensure!(error.to_string().contains(&format!("another program, {lease}, holds it")), "{error}");
    theirs.0.kill()?;
    let lock = soon("the lock after the death of etcdctl", there.kv.lock("job").into_future()).await??;
    ensure!(Some(lock.fencing_token()) > holder.map(|holder| holder.token), "the token did not rise");
    // kvdb holds the lock, and etcdctl waits.
    let mut waiter = there.server.start_etcdctl(["lock", "app/job", "echo", "taken"])?;
    there.until_keys("app/job/", 2).await?;
    ensure!(waiter.try_wait()?.is_none(), "two holders");
    lock.release().await?;
    let said = tokio::task::spawn_blocking(move || {
        let mut said = String::new();
        if let Some(mut stdout) = waiter.stdout.take() {
            stdout.read_to_string(&mut said)?;
        }
        waiter.wait().map(|status| (status.success(), said))
    });
    ensure_eq!(soon("etcdctl gets the lock", said).await???, (true, "taken\n".to_owned()));
    // If a waiter disappears without leaving the queue, its lease removes it.
    let dying = open(&there.server, LockLayout::Etcd).await?;
    let abandoned = dying.lock("job").ttl(Duration::from_secs(3)).await?;
    dying.close().await?;
    ensure!(!abandoned.is_held(), "held by a closed handle");
    soon("the lock for etcd's service", there.service_lock("app/job")).await??;
    Ok(())
}

pub(super) async fn data_key() -> Proof {
    let there = There::start(LockLayout::Etcd).await?;
    there.kv.put("job/config", "1").await?;
    let refused = there.kv.try_lock("job").await;
    let error = expect_error(refused, "LockTimeout", |kind| matches!(kind, ErrorKind::LockTimeout { .. }))?;
    ensure!(error.to_string().contains("`app/job/config`"), "{error}");
    there.kv.delete("job/config").await?;
    there.kv.try_lock("job").await?.release().await?;
    Ok(())
}

pub(super) async fn election() -> Proof {
    let there = There::start(LockLayout::Etcd).await?;
    let mut client = there.client.clone();
    let election = Election::new(&there.kv, "scheduler");
    let mut campaign = election.campaign("10.0.0.7:80").await?;
    while !matches!(soon("we lead", campaign.next()).await?, Some(Ok(ElectionEvent::Leader { .. }))) {}
    let mut leader = client.leader("app/scheduler").await?;
    ensure_eq!(leader.take_kv().map(|kv| kv.value().to_vec()), Some(b"10.0.0.7:80".to_vec()));
    let lease = client.lease_grant(600, None).await?.id();
    let theirs = tokio::spawn(async move { client.campaign("app/scheduler", "them", lease).await });
    there.until_keys("app/scheduler/", 2).await?;
    ensure!(!theirs.is_finished(), "two leaders");
    campaign.resign().await?;
    soon("they lead", theirs).await???;
    let leader = election.leader().await?;
    ensure_eq!(leader.map(|leader| leader.value), Some(Bytes::from_static(b"them")));
    Ok(())
}

pub(super) async fn one_handle() -> Proof {
    let there = There::start(LockLayout::Etcd).await?;
    let lock = there.kv.lock("job").await?;
    let second = there.kv.clone();
    let second = tokio::spawn(async move { second.lock("job").await });
    there.until_keys("app/job/", 2).await?;
    ensure!(!second.is_finished(), "two holders in one handle");
    lock.release().await?;
    let second = soon("the second lock", second).await???;
    ensure!(second.fencing_token() > lock.fencing_token(), "token {}", second.fencing_token());
    Ok(())
}

pub(super) async fn hmetcd_layout() -> Proof {
    let there = There::start(LockLayout::Kvdb).await?;
    let store = there.server.endpoints().join(",").replace("http://", "etcd://");
    for (query, options, ours) in [("?lock_layout=kvdb", "", true), ("", "lock_layout=kvdb", true), ("", "", false)] {
        let kvi = hmetcd::open(&format!("{store}/app{query}"), options).await?;
        kvi.dist_lock().await?;
        ensure_eq!(there.kv.lock_holder(hmetcd::DIST_LOCK_KEY).await?.is_some(), ours, "{query:?} {options:?}");
        kvi.dist_unlock().await?;
    }
    Ok(())
}
