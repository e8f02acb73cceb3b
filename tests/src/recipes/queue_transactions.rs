//! Tests enqueuing jobs conditionally and as part of a transaction (contract 13.23).

use kvdb_core::prelude::*;
use kvdb_recipes::{Job, Queue};
use kvdb_testsuite::help::{expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

async fn next(queue: &Queue) -> Proof<Job> {
    Ok(soon("a job", queue.next()).await??)
}

pub(super) async fn fenced(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mails");
    let replaced = kv.lock("leader").await?;
    let stale = replaced.fence();
    replaced.release().await?;
    let leader = kv.lock("leader").await?;
    expect_kind(kv.txn().fenced_by(stale).then(queue.put_op("stale")).await, &ErrorKind::LockLost)?;
    for is_first in [true, false] {
        let if_new = kv.txn().fenced_by(&leader).when(txn::absent("added"));
        let reply = if_new.then(txn::put("added", "7")).then(queue.put_value_op(&7)?).await?;
        ensure_eq!(reply.succeeded, is_first);
    }
    let keys = kv.list("mails").names().await?;
    let job = next(&queue).await?;
    ensure_eq!(keys, [format!("mails/jobs/{}", job.id)]);
    ensure_eq!((job.json::<u32>()?, job.attempt), (7, 1));
    job.finish().await?;
    Ok(leader.release().await?)
}

async fn add_once(kv: &Handle) -> Result<()> {
    let queue = &Queue::new(kv, "mails");
    kv.run_transaction(async |tx| {
        if tx.get("added").await?.is_none() {
            tx.put("added", "yes")?;
            tx.write(queue.put_op("first"))?;
        }
        Ok(())
    })
    .await
}

pub(super) async fn in_other_transactions(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    tokio::try_join!(add_once(&one), add_once(&two), add_once(&three))?;
    let queue = Queue::new(&one, "mails");
    ensure_eq!(queue.len().await?, 1);
    next(&queue).await?.finish_with([queue.put_op("second"), queue.put_op("third")]).await?;
    for value in ["second", "third"] {
        let job = next(&queue).await?;
        ensure_eq!(job.text(), Some(value));
        job.finish().await?;
    }
    ensure!(queue.is_empty().await?);
    Ok(())
}

pub(super) async fn committed_late(ctx: Ctx) -> Proof {
    // Enough for the worker to skip the claimed jobs when it looks for the next one.
    const LATER: usize = 12;
    let kv = ctx.open().await?;
    let queue = Queue::new(&kv, "mails");
    let early = queue.put_op("early");
    (0..LATER).fold(kv.txn(), |all, _| all.then(queue.put_op("later"))).await?.or_err()?;
    let mut claimed = Vec::new();
    for _ in 0..LATER {
        claimed.push(next(&queue).await?);
    }
    kv.txn().then(early).await?.or_err()?;
    let job = next(&queue).await?;
    ensure_eq!(job.text(), Some("early"));
    ensure!(claimed.iter().all(|later| job.id < later.id));
    Ok(())
}
