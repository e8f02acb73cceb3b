//! Tests that concurrent transactions are serializable, using bank transfers and a write skew scenario.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use kvdb_core::Error;
use kvdb_core::prelude::*;
use kvdb_core::txn::put;
use tokio::task::{JoinHandle, JoinSet};

use super::LONG;
use crate::{Ctx, Failure, Proof, ensure, ensure_eq};

const TASKS: usize = 24;
const ACCOUNTS: usize = 10;
const EACH: i64 = 100;
/// The number of transfers of each task.
const TRANSFERS: usize = 3;

fn account(n: usize) -> String {
    format!("bank/{}", n % ACCOUNTS)
}

/// Moves some money, if there is enough of it.
async fn transfer(kv: &Handle, from: usize, to: usize, amount: i64) -> kvdb_core::Result<bool> {
    let (from, to) = (&account(from), &account(to));
    kv.run_transaction(|tx| async move {
        let source: i64 = tx.get_value(from).await?.unwrap_or_default();
        tokio::task::yield_now().await;
        let target: i64 = tx.get_value(to).await?.unwrap_or_default();
        if source < amount {
            return Ok(false);
        }
        tx.put_value(from, &(source - amount))?;
        tx.put_value(to, &(target + amount))?;
        Ok(true)
    })
    .timeout(LONG)
    .await
}

/// Returns the sum of all accounts. No account may be negative.
fn sum(pairs: &[KvPair]) -> Proof<i64> {
    let mut sum = 0;
    for pair in pairs {
        let cents: i64 = pair.json()?;
        ensure!(cents >= 0, "{} is overdrawn: {cents}", pair.key);
        sum += cents;
    }
    ensure_eq!(pairs.len(), ACCOUNTS, "accounts");
    Ok(sum)
}

/// Calls `look` until `stop` is set, and at least three times.
fn watcher<F, Fut>(stop: &Arc<AtomicBool>, look: F) -> JoinHandle<Proof>
where
    F: Fn() -> Fut + Send + 'static,
    Fut: Future<Output = Proof> + Send,
{
    let stop = Arc::clone(stop);
    tokio::spawn(async move {
        let mut looks = 0;
        while !stop.load(Ordering::SeqCst) || looks < 3 {
            look().await?;
            looks += 1;
            tokio::task::yield_now().await;
        }
        Ok(())
    })
}

pub(super) async fn bank(ctx: Ctx) -> Proof {
    let racers = ctx.racers().await?;
    let kv = &racers[0];
    for n in 0..ACCOUNTS {
        kv.put_value(&account(n), &EACH).await?;
    }
    let total = EACH * ACCOUNTS as i64;
    let stop = Arc::new(AtomicBool::new(false));
    let looking = kv.clone();
    let snapshots = watcher(&stop, move || {
        let kv = looking.clone();
        async move {
            let snapshot = kv.snapshot(&["bank"]).await?;
            let listed = sum(&snapshot.list("bank").await?)?;
            ensure_eq!(listed, total, "the sum of the snapshot at {}", snapshot.revision());
            Ok(())
        }
    });
    let looking = ctx.open().await?;
    let listings = watcher(&stop, move || {
        let kv = looking.clone();
        async move {
            let listing = kv.list("bank").listing().await?;
            ensure_eq!(sum(&listing.pairs)?, total, "the sum of a listing at {}", listing.revision);
            Ok(())
        }
    });
    let moved = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let (kv, moved) = (racers[task % racers.len()].clone(), Arc::clone(&moved));
        tasks.spawn(async move {
            for round in 0..TRANSFERS {
                let (from, to) = (task + round * 3, task * 7 + round + 1);
                let to = if from % ACCOUNTS == to % ACCOUNTS { to + 1 } else { to };
                let amount = ((task * 13 + round * 29) % 60) as i64;
                if transfer(&kv, from, to, amount).await? {
                    moved.fetch_add(1, Ordering::SeqCst);
                }
            }
            Ok::<_, Error>(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended??;
    }
    stop.store(true, Ordering::SeqCst);
    snapshots.await??;
    listings.await??;
    ensure!(moved.load(Ordering::SeqCst) > TASKS, "only {} transfers went through", moved.load(Ordering::SeqCst));
    ensure_eq!(sum(&kv.list("bank").await?)?, total, "the sum in the end");
    Ok(())
}

/// Two people are on call, and each may leave only if the other stays. Both could leave at once unless transactions
/// that read the same keys but write different ones conflict.
pub(super) async fn write_skew(ctx: Ctx) -> Proof {
    const PAIRS: usize = TASKS / 2;
    const ROUNDS: usize = 4;
    let racers = ctx.racers().await?;
    let kv = &racers[0];
    for round in 0..ROUNDS {
        for pair in 0..PAIRS {
            kv.txn()
                .then(put(format!("call/{pair}/0"), "on"))
                .then(put(format!("call/{pair}/1"), "on"))
                .await?
                .or_err()?;
        }
        let barrier = Arc::new(tokio::sync::Barrier::new(TASKS));
        let mut tasks = JoinSet::new();
        for task in 0..TASKS {
            let (kv, barrier) = (racers[task % racers.len()].clone(), Arc::clone(&barrier));
            tasks.spawn(async move {
                let (mine, theirs) =
                    (format!("call/{}/{}", task / 2, task % 2), format!("call/{}/{}", task / 2, 1 - task % 2));
                let (mine, theirs) = (&mine, &theirs);
                barrier.wait().await;
                let left = kv
                    .run_transaction(|tx| async move {
                        let other_stays = tx.get(theirs).await?.is_some_and(|pair| pair.value == "on");
                        let here = tx.get(mine).await?.is_some_and(|pair| pair.value == "on");
                        tokio::task::yield_now().await;
                        if other_stays && here {
                            tx.put(mine, "off")?;
                        }
                        Ok::<_, Error>(other_stays && here)
                    })
                    .timeout(LONG)
                    .await?;
                Ok::<_, Error>((task / 2, left))
            });
        }
        let mut left = vec![0; PAIRS];
        while let Some(ended) = tasks.join_next().await {
            let (pair, gone) = ended??;
            left[pair] += usize::from(gone);
        }
        for (pair, left) in left.into_iter().enumerate() {
            let on = kv.list(&format!("call/{pair}")).await?.iter().filter(|pair| pair.value == "on").count();
            if (left, on) != (1, 1) {
                return Err(Failure::new(format_args!("round {round}: {left} of pair {pair} left, {on} are on call")));
            }
        }
    }
    Ok(())
}
