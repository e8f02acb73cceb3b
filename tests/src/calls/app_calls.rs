//! Tests the convenience calls for applications, such as multi-key calls and closures that return the app's own error
//! type. Each closure borrows its data inside `tokio::spawn`.

use std::sync::atomic::{AtomicUsize, Ordering};

use kvdb_core::prelude::*;
use kvdb_recipes::{Election, LockInspector, Queue};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "3.14 many keys are split by their number and their size" => @alone many_keys;
        "4.7 an error of the app's own type aborts a transaction" => own_error_aborts;
        "8.16 a scoped lock is free after a result, an error and a panic", needs(LEASES) => scoped_lock;
        "10.13 batch=true is accepted" => batch;
        "13.13 an app's error ends the work of a leader, unless it no longer leads", needs(LEASES) => own_error_of_a_leader;
        "13.16 a job can be a value in JSON", needs(LEASES) => job_as_json;
    }
    EachKind {
        "8.16 the work of a scoped lock stops at its loss", needs(LEASES) => scoped_lock_lost;
        "13.13 candidates are listed in their order", needs(LEASES) => candidates;
    }
}

async fn many_keys(ctx: Ctx) -> Proof {
    let (kv, limits) = (ctx.open().await?, ctx.limits());
    let keys: Vec<String> = (0..limits.batch_ops.min(1_000) + 3).map(|number| format!("k/{number}")).collect();
    let pairs = [("k/0", "replaced")].into_iter().chain(keys.iter().map(|key| (key.as_str(), key.as_str())));
    ensure_eq!(kv.put_many(pairs).await?, keys.len() as u64);
    let wanted: Vec<&str> = keys.iter().rev().map(String::as_str).chain(["absent", "k/0"]).collect();
    let found = kv.get_many(&wanted).await?;
    let values: Vec<_> = found.iter().map(|pair| pair.as_ref().and_then(KvPair::text)).collect();
    ensure_eq!(values, wanted.iter().map(|key| Some(*key).filter(|key| *key != "absent")).collect::<Vec<_>>());
    ensure_eq!(kv.get_many(&keys[..0]).await?, []);

    let value = Bytes::from(vec![7; limits.value_bytes.min(500_000)]);
    kv.put_many(keys.iter().take(10).map(|key| (key, &value))).await?;
    ensure!(kv.get_many(&keys[..10]).await?.iter().all(|pair| pair.as_ref().is_some_and(|pair| pair.value == value)));

    let valid = || keys.iter().map(|key| (format!("new/{key}"), Vec::new()));
    expect_kind(kv.put_many(valid().chain([("z/_kvdb".to_owned(), Vec::new())])).await, &ErrorKind::InvalidArgument)?;
    let large = kv.put_many(valid().chain([("z".to_owned(), vec![0; limits.value_bytes + 1])])).await;
    ensure_eq!(expect_kind(large, &ErrorKind::TooLarge { limit: limits.value_bytes })?.key(), Some("z"));
    let longest = "z".repeat(limits.key_bytes - ctx.absolute("z").len() + 1);
    let long = kv.put_many(valid().chain([(format!("{longest}z"), Vec::new())])).await;
    expect_kind(long, &ErrorKind::TooLarge { limit: limits.key_bytes })?;
    ensure_eq!(kv.count("new").await?, 0);
    Ok(())
}

async fn own_error_aborts(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let task = tokio::spawn(async move {
        let (key, prices) = (String::from("balance"), [3, 9]);
        let mut paid = Vec::new();
        for price in &prices {
            let payment = kv.run_transaction(async |tx| {
                tx.put(&format!("orders/{price}"), "paid")?;
                let balance: u64 = tx.get_value(&key).await?.unwrap_or(10);
                anyhow::ensure!(balance >= *price, "only {balance} left");
                tx.put_value(&key, &(balance - price))?;
                Ok(())
            });
            paid.push(payment.await.map_err(|error| error.to_string()));
        }
        (paid, kv.keys("orders").await)
    });
    let (paid, orders) = task.await?;
    ensure_eq!(paid, [Ok(()), Err("only 7 left".to_owned())]);
    ensure_eq!(orders?, ["3"]);
    Ok(())
}

async fn scoped_lock(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    for end in ["result", "error", "panic"] {
        let kv = kv.clone();
        let task = tokio::spawn(async move {
            let key = format!("ends/{end}");
            let work = kv.lock("job").run(async |fence| {
                kv.put(&key, end).fenced_by(&fence).await?;
                anyhow::ensure!(end != "error", "it failed");
                if end == "panic" {
                    std::panic::resume_unwind(Box::new(()));
                }
                Ok(key.len())
            });
            work.await
        });
        let ended = task.await.map_or("panic", |done| done.map_or("error", |_| "result"));
        ensure_eq!((ended, other.lock_holder("job").await?), (end, None));
    }
    ensure_eq!(other.count("ends").await?, 3);
    Ok(())
}

async fn scoped_lock_lost(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    let work = kv.lock("job").run(async |fence| {
        LockInspector::new(&other).break_lock("job", fence.token()).await?;
        std::future::pending::<Result<()>>().await
    });
    expect_kind(soon("the loss", work).await?, &ErrorKind::LockLost).map(drop)
}

async fn batch(ctx: Ctx) -> Proof {
    let kv = ctx.open_with(Options::new().set("batch", true)).await?;
    tokio::try_join!(kv.put("a", "1").into_future(), kv.put("b", "2").into_future())?;
    ensure_eq!(kv.keys("").await?, ["a", "b"]);
    Ok(())
}

async fn own_error_of_a_leader(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let task = tokio::spawn(async move {
        let (election, runs) = (Election::new(&kv, "boss"), AtomicUsize::new(0));
        let led = election.run("", async |fence| {
            if runs.fetch_add(1, Ordering::SeqCst) == 0 {
                LockInspector::new(&kv).break_lock("boss", fence.token()).await?;
            }
            kv.put("plan", "1").fenced_by(&fence).await?;
            Err::<(), _>(anyhow::anyhow!("no plan"))
        });
        (led.await.map_err(|error| error.to_string()), runs.into_inner(), election.leader().await)
    });
    let (led, runs, leader) = soon("the end of the work", task).await??;
    ensure_eq!((led, runs, leader?), (Err("no plan".to_owned()), 2, None));
    Ok(())
}

async fn candidates(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let election = Election::new(&kv, "boss");
    let _below = kv.lock("boss/below").layout(kvdb_core::LockLayout::Kvdb).await?;
    ensure_eq!(election.candidates().await?, []);
    let mut campaigns = Vec::new();
    for id in ["c", "a", "b"] {
        campaigns.push(election.clone().id(id).campaign(format!("{id}:80")).await?);
        let count = campaigns.len();
        eventually("it is a candidate", async || Ok(election.candidates().await?.len() == count)).await?;
    }
    let all = election.candidates().await?;
    ensure_eq!(all.iter().filter_map(|one| one.text()).collect::<Vec<_>>(), ["c:80", "a:80", "b:80"]);
    Ok(())
}

async fn job_as_json(ctx: Ctx) -> Proof {
    let queue = Queue::new(&ctx.open().await?, "mail");
    queue.put_value(&("ann", 7)).await?;
    ensure_eq!(soon("a job", queue.next()).await??.json::<(String, u8)>()?, ("ann".to_owned(), 7));
    Ok(())
}
