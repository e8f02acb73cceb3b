//! Tests that the start and the end of an outage are each reported once (contract 10.9).

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kvdb_core::{Error, ErrorKind, KvdbExt, Options, Outage};
use kvdb_testsuite::decorate::{Call, Fault, Faulty};
use kvdb_testsuite::help::{eventually, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

/// What happens to the calls.
const WORKS: u8 = 0;
const REFUSES: u8 = 1;
const STALLS: u8 = 2;

pub(super) async fn reported(ctx: Ctx) -> Proof {
    let events: Arc<Mutex<Vec<&str>>> = Arc::default();
    let delivered = Arc::clone(&events);
    let seen = || events.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let options = Options::new().timeout(Duration::from_secs(60)).on_outage(move |outage| {
        let event = if matches!(outage, Outage::Over { .. }) { "over" } else { "began" };
        delivered.lock().unwrap_or_else(PoisonError::into_inner).push(event);
    });
    let state = Arc::new(AtomicU8::new(WORKS));
    let now = Arc::clone(&state);
    let plan = move |_: &Call| match now.load(Ordering::SeqCst) {
        WORKS => Fault::None,
        REFUSES => Fault::Refuse(Error::new(ErrorKind::Unavailable, "refused for the test")),
        _ => Fault::Stall,
    };
    let kv = ctx.open_over(options, |inner| Faulty::new(inner, plan)).await?;
    kv.put("k", "1").await?;
    // The handle's own probe may be the call that reports the end, so the report can follow the return of another call.
    let is_over = async || Ok(seen().len() % 2 == 0);
    // On a busy machine, the first calls can be slow enough to count as outages.
    eventually("no outage is under way", is_over).await?;
    events.lock().unwrap_or_else(PoisonError::into_inner).clear();
    for (round, outage) in [REFUSES, STALLS, REFUSES].into_iter().enumerate() {
        state.store(outage, Ordering::SeqCst);
        let calls = async {
            tokio::join!(kv.get("k").into_future(), kv.list("").into_future(), kv.put("k", "2").into_future())
        };
        let noticed = eventually("the outage is reported", async || Ok(seen().len() > 2 * round));
        tokio::select! {
            ended = calls => return Err(kvdb_testsuite::Failure::new(format_args!("a call ended in an outage: {ended:?}"))),
            noticed = noticed => noticed?,
        }
        state.store(WORKS, Ordering::SeqCst);
        ensure!(soon("a get", async { kv.get("k").await }).await??.is_some(), "the key is gone");
        eventually("the end is reported", is_over).await?;
        ensure_eq!(seen(), ["began", "over"].repeat(round + 1));
    }
    Ok(())
}
