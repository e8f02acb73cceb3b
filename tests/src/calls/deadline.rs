//! Tests that calls end at their deadline (contract 10.1).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvdb_core::{CallOptions, Capabilities, ErrorKind, Handle, KvdbExt, LeaseId, LockOptions, Options, Retry};
use kvdb_testsuite::decorate::{Call, Fault, Faulty};
use kvdb_testsuite::help::{SOON, drop_after, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::time::Instant;

const SHORT: Duration = Duration::from_millis(150);

fn stall(call: &Call) -> Fault {
    if *call == Call::Close { Fault::None } else { Fault::Stall }
}

pub(super) async fn every_call(ctx: Ctx) -> Proof {
    let mut kv = ctx.open_over(Options::new(), |inner| Faulty::new(inner, stall)).await?;
    let lease = LeaseId::from(7);
    let mut options = CallOptions::default();
    options.timeout = Some(SHORT);
    let mut lock = LockOptions::default();
    lock.timeout = Some(SHORT);
    lock.wait = Some(SHORT);
    let mut results = vec![];
    macro_rules! timed {
        ($name:literal, $retry:ident, $call:expr) => {
            let begun = Instant::now();
            let result = soon($name, async { $call.await.map(drop) }).await?;
            results.push(($name, Retry::$retry, begun.elapsed(), result));
            // This uses a new handle, because the wrapper `no-quorum` refuses calls if the store has not replied for
            // long.
            kv = ctx.open_over(Options::new(), |inner| Faulty::new(inner, stall)).await?;
        };
    }
    timed!("get", Safe, kv.get("k").timeout(SHORT));
    timed!("list", Safe, kv.list("").timeout(SHORT));
    timed!("names", Safe, kv.list("").timeout(SHORT).names());
    timed!("count", Safe, kv.list("").timeout(SHORT).count());
    timed!("keys", Safe, kv.keys("").timeout(SHORT));
    timed!("watch", Safe, kv.watch_tree("").timeout(SHORT));
    timed!("watch current", Safe, kv.watch_tree("").current().timeout(SHORT));
    timed!("put", Ambiguous, kv.put("k", "1").timeout(SHORT));
    timed!("create", Ambiguous, kv.create("k", "1").timeout(SHORT));
    timed!("update", Ambiguous, kv.update("k", "1").timeout(SHORT));
    timed!("put if_unchanged", Ambiguous, kv.put("k", "1").if_revision(7).timeout(SHORT));
    if ctx.has(Capabilities::NATIVE_TXN) {
        timed!("put if_value", Ambiguous, kv.put("k", "1").if_value("0").timeout(SHORT));
    } else {
        // This reads the value first, and hangs there, so certainly nothing was written.
        timed!("put if_value", Safe, kv.put("k", "1").if_value("0").timeout(SHORT));
    }
    timed!("delete", Ambiguous, kv.delete("k").timeout(SHORT));
    if ctx.has(Capabilities::NATIVE_TXN) {
        timed!(
            "txn",
            Ambiguous,
            kv.txn().when(kvdb_core::txn::present("k")).then(kvdb_core::txn::put("k", "1")).timeout(SHORT)
        );
    } else {
        timed!(
            "txn",
            Safe,
            kv.txn().when(kvdb_core::txn::present("k")).then(kvdb_core::txn::put("k", "1")).timeout(SHORT)
        );
    }
    timed!("blind txn", Ambiguous, kv.txn().then(kvdb_core::txn::put("k", "1")).timeout(SHORT));
    if ctx.has(Capabilities::DELETE_RANGE) {
        timed!("delete_tree", Safe, kv.delete_tree("").timeout(SHORT));
    }
    if ctx.has(Capabilities::LEASES) {
        use kvdb_core::Kvdb;
        timed!("lease_grant", Ambiguous, kv.lease_grant(ctx.limits().ttl_min * 2, options.clone()));
        timed!("lease_keep_alive", Safe, kv.lease_keep_alive(&lease, options.clone()));
        timed!("lease_revoke", Ambiguous, kv.lease_revoke(&lease, options.clone()));
        timed!("lock_holder", Safe, kv.lock_holder_opts("l", options.clone()));
    }
    if ctx.has(Capabilities::LEASE_INFO) {
        use kvdb_core::Kvdb;
        timed!("lease_info", Safe, kv.lease_info(&lease, options.clone()));
    }
    if ctx.has(Capabilities::COMPACT) {
        use kvdb_core::Kvdb;
        timed!("compact", Safe, kv.compact_opts(7.into(), options.clone()));
    }
    for (name, retry, took, result) in results {
        let error = expect_kind(result, &ErrorKind::Timeout)
            .map_err(|failure| kvdb_testsuite::Failure::new(format_args!("{name}: {failure}")))?;
        ensure_eq!(error.retry(), retry, "the retry class of {name}");
        ensure!(took >= SHORT, "{name} gave up after {took:?}, before its deadline");
    }
    if ctx.has(Capabilities::LEASES) {
        use kvdb_core::Kvdb;
        let locked = soon("a lock on a store that stalls", kv.lock_opts("l", lock)).await?;
        ensure!(locked.is_err(), "a lock was taken on a store that stalls");
    }
    Ok(())
}

pub(super) async fn of_the_handle(ctx: Ctx) -> Proof {
    let kv = ctx.open_over(Options::new().timeout(SHORT), |inner| Faulty::new(inner, stall)).await?;
    let begun = Instant::now();
    expect_kind(soon("a get", async { kv.get("k").await }).await?, &ErrorKind::Timeout)?;
    ensure!(begun.elapsed() >= SHORT, "it gave up before the deadline");
    expect_kind(soon("a put", async { kv.put("k", "1").await }).await?, &ErrorKind::Timeout)?;
    expect_kind(soon("a list", async { kv.list("").await }).await?, &ErrorKind::Timeout)?;
    // The timeout of the call applies, even if it is longer.
    let longer = SHORT * 4;
    let begun = Instant::now();
    expect_kind(soon("a get", async { kv.get("k").timeout(longer).await }).await?, &ErrorKind::Timeout)?;
    ensure!(begun.elapsed() >= longer, "the handle's deadline cut the call's own");
    Ok(())
}

pub(super) async fn default(ctx: Ctx) -> Proof {
    const DEFAULT: Duration = Duration::from_secs(10);
    let stalled = Arc::new(Faulty::new(ctx.backend().await?, stall));
    let kv = Handle::open(ctx.store().name(), stalled, ctx.domain(), &Options::new())?;
    let begun = Instant::now();
    let (get, put) = soon("the default deadline", async { tokio::join!(kv.get("k"), kv.put("k", "1")) }).await?;
    expect_kind(get, &ErrorKind::Timeout)?;
    expect_kind(put, &ErrorKind::Timeout)?;
    ensure!(begun.elapsed() >= DEFAULT, "the calls gave up after {:?}", begun.elapsed());
    Ok(())
}

pub(super) async fn of_a_page(ctx: Ctx) -> Proof {
    kvdb_testsuite::help::fill(&ctx, "d", 300, &vec![b'x'; 20_000]).await?;
    let kv = ctx.open().await?;
    let mut timeout = Duration::from_millis(400);
    loop {
        match read_slowly(&kv, timeout).await {
            // A store that needs longer than this for one page gets more time.
            Err(error) if *error.kind() == ErrorKind::Timeout && timeout < SOON => timeout *= 2,
            read => {
                let (seen, count) = read?;
                ensure_eq!(seen, 300, "keys in {count} pages");
                ensure!(count > 3, "the test needs many pages, not {count}");
                return Ok(());
            }
        }
    }
}

/// Reads a list in pages, slowly. The reader's own time between pages does not count for the timeout.
async fn read_slowly(kv: &Handle, timeout: Duration) -> kvdb_core::Result<(usize, usize)> {
    let mut pages = kv.list("d").timeout(timeout).pages().await?;
    let (mut seen, mut count) = (0, 0);
    while let Some(page) = pages.next().await {
        seen += page?.pairs.len();
        count += 1;
        tokio::time::sleep(timeout / 2).await;
    }
    Ok((seen, count))
}

pub(super) async fn next_call(ctx: Ctx) -> Proof {
    let stalls = Arc::new(AtomicBool::new(true));
    let switch = Arc::clone(&stalls);
    let plan = move |_: &Call| if switch.load(Ordering::SeqCst) { Fault::Stall } else { Fault::None };
    let kv = ctx.open_over(Options::new().timeout(SHORT), |inner| Faulty::new(inner, plan)).await?;
    let others: Vec<_> = (0..8)
        .map(|at| {
            let kv = kv.clone();
            tokio::spawn(async move { kv.put(&format!("k{at}"), "1").await })
        })
        .collect();
    let mut watch = std::pin::pin!(async { kv.watch_tree("").await });
    ensure!(drop_after(watch.as_mut(), 1).await.is_none(), "a watch was registered on a store that stalls");
    for other in others {
        expect_kind(soon("a put", other).await??, &ErrorKind::Timeout)?;
    }
    stalls.store(false, Ordering::SeqCst);
    kv.put("k", "1").timeout(SOON).await?;
    ensure_eq!(
        kv.list("").timeout(SOON).names().await?,
        ["k"],
        "a call that timed out before it was sent was sent later"
    );
    Ok(())
}
