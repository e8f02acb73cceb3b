//! Locks, compared with etcd's own Lock call and with the same transactions by hand.

use std::sync::Arc;
use std::time::{Duration, Instant};

use etcd_client::{Client, Compare, CompareOp, GetOptions, KvClient, LockClient, LockOptions, PutOptions, Txn, TxnOp};
use kvdb_core::KvdbExt;

use super::fixture::{Fixture, absolute};
use crate::pairs::{Pair, side};
use crate::rows::keys::value;
use crate::rows::latency::our_hand_over;
use crate::rows::{Failure, Setup};

/// Enough for several hand-overs; one by etcd's Lock call takes 100 ms or more.
const WINDOW: Duration = Duration::from_millis(600);
/// Enough for some hundred calls.
const SHORT_WINDOW: Duration = Duration::from_millis(300);
/// Longer than any row, because the raw leases are not kept alive.
const RAW_LEASE: i64 = 3_600;
const NAME: &str = "job";

pub(in crate::rows) fn hand_over(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    // Holder and waiter have separate clients, like separate processes.
    let ours = (fixture.kv.clone(), fixture.handle()?);
    let raw = (owner(&fixture, fixture.raw.clone())?, owner(&fixture, fixture.client()?)?);
    let pair = |queued: u64, what| {
        let queued = Duration::from_millis(queued);
        let (our_fixture, raw_fixture) = (Arc::clone(&fixture), Arc::clone(&fixture));
        let ((holder, waiter), (raw_holder, raw_waiter)) = (ours.clone(), raw.clone());
        Pair {
            what,
            against: "etcd's own Lock call",
            window: WINDOW,
            ours: side(move |window| {
                our_fixture.median(window, || our_hand_over(holder.clone(), waiter.clone(), queued))
            }),
            raw: side(move |window| {
                raw_fixture.median(window, || raw_hand_over(raw_holder.clone(), raw_waiter.clone(), queued))
            }),
        }
    };
    Ok(vec![
        pair(5, "lock hand-over to a waiter that queued 5 ms before"),
        pair(20, "lock hand-over to a waiter that queued 20 ms before"),
        pair(150, "lock hand-over to a waiter that queued 150 ms before"),
    ])
}

pub(in crate::rows) fn acquire(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let fixture = Fixture::open(setup)?;
    let raw_owner = owner(&fixture, fixture.raw.clone())?;
    let lease = raw_owner.1;
    let ours = |fixture: &Arc<Fixture>| {
        let ours = Arc::clone(fixture);
        side(move |window| {
            ours.median(window, || {
                let kv = ours.kv.clone();
                async move {
                    let started = Instant::now();
                    let guard = kv.lock(NAME).await?;
                    let took = started.elapsed();
                    guard.release().await?;
                    Ok(took)
                }
            })
        })
    };
    let (own, same) = (Arc::clone(&fixture), Arc::clone(&fixture));
    Ok(vec![
        Pair {
            what: "uncontended lock, lease warm",
            against: "etcd's own Lock call",
            window: SHORT_WINDOW,
            ours: ours(&fixture),
            raw: side(move |window| {
                own.median(window, || {
                    let mut owner = raw_owner.clone();
                    async move {
                        let started = Instant::now();
                        let held = lock(&mut owner).await?;
                        let took = started.elapsed();
                        owner.0.unlock(held).await?;
                        Ok(took)
                    }
                })
            }),
        },
        Pair {
            what: "uncontended lock, lease warm",
            against: "the same transactions by etcd-client",
            window: SHORT_WINDOW,
            ours: ours(&fixture),
            raw: side(move |window| same.median(window, || raw_acquire(same.raw.kv_client(), lease))),
        },
    ])
}

/// Acquires a lock with a hand-written transaction, which creates a key in a queue unless the request was cancelled,
/// and lists the queue. Deleting the key afterwards isn't measured.
async fn raw_acquire(mut kv: KvClient, lease: i64) -> Result<Duration, Failure> {
    let (queue, key) = (absolute("raw-queue/"), absolute("raw-queue/waiter"));
    let started = Instant::now();
    let absent =
        [key.clone(), absolute("raw-queue/void/waiter")].map(|key| Compare::create_revision(key, CompareOp::Equal, 0));
    let put = TxnOp::put(key.as_str(), value().as_ref(), Some(PutOptions::new().with_lease(lease)));
    let list = TxnOp::get(queue, Some(GetOptions::new().with_prefix()));
    let reply = kv.txn(Txn::new().when(absent).and_then([put, list])).await?;
    let took = started.elapsed();
    if !reply.succeeded() {
        return Err("the key existed already".into());
    }
    let written = reply.header().ok_or("a reply without a header")?.revision();
    let ours = Compare::mod_revision(key.as_str(), CompareOp::Equal, written);
    kv.txn(Txn::new().when([ours]).and_then([TxnOp::delete(key, None)])).await?;
    Ok(took)
}

/// A client for etcd's Lock call, and the lease of its locks.
type Owner = (LockClient, i64);

fn owner(fixture: &Fixture, client: Client) -> Result<Owner, Failure> {
    let lease = fixture.host.runtime.block_on(client.lease_client().grant(RAW_LEASE, None))?.id();
    Ok((client.lock_client(), lease))
}

async fn lock((client, lease): &mut Owner) -> Result<Vec<u8>, etcd_client::Error> {
    let options = LockOptions::new().with_lease(*lease);
    Ok(client.lock(absolute(NAME), Some(options)).await?.key().to_vec())
}

async fn raw_hand_over(holder: Owner, waiter: Owner, queued: Duration) -> Result<Duration, Failure> {
    let (mut holder, mut waiter) = (holder, waiter);
    let held = lock(&mut holder).await?;
    let waiting = tokio::spawn(async move {
        let next = lock(&mut waiter).await?;
        Ok::<_, etcd_client::Error>((Instant::now(), next, waiter.0))
    });
    tokio::time::sleep(queued).await;
    let released = Instant::now();
    holder.0.unlock(held).await?;
    let (taken, next, mut waiter) = waiting.await??;
    waiter.unlock(next).await?;
    Ok(taken.saturating_duration_since(released))
}
