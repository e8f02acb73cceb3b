//! Tests two processes that hand one lock back and forth.

use std::time::Instant;

use kvdb::prelude::*;
use kvdb_tests::stores::network;
use libtest_mimic::Failed;

use crate::child::{COMES, Process, Work};
use crate::runtime;

/// How many acquisitions one may be ahead of the other, which may stand still for a while.
const AHEAD: usize = 10;
const LOCK: &str = "job";
/// Written by each holder: how many there were, the token, and who.
const STATE: &str = "state";

/// Runs one of two in this process and the other in a child.
pub(crate) fn passed_on(name: &'static str, _seed: u64) -> Result<(), Failed> {
    // The acquisitions of both together.
    let rounds = if kvdb_tests::is_long() {
        1000
    } else if kvdb_tests::is_soak() {
        200
    } else {
        50
    };
    let servers = network::start(name)?;
    let began = Instant::now();
    let (passed, acquisitions) = runtime().block_on(async {
        let kv = kvdb_tests::connect(&servers.uri()).await?;
        let mut child = Process::start(&servers.uri(), &Work::HandOver(rounds / 2))?;
        let (ready, mut child) = blocking(move || (child.line(), child)).await?;
        ready?;
        let mine = take(&kv, "parent", rounds / 2).await?;
        let theirs: usize = blocking(move || child.line()).await??.parse()?;
        let (acquisitions, ..) = state(&kv).await?;
        kv.close().await?;
        Ok::<_, Failed>((mine + theirs, acquisitions))
    })?;
    println!(
        "locks {name}: {acquisitions} acquisitions of two processes, {passed} passed on to the other, tokens rose each time, 0 at \
         once, every fence of an earlier holder was refused; {:.1} s",
        began.elapsed().as_secs_f64(),
    );
    // Each acquisition reads the count, adds one and writes it. If both did so at the same time, an acquisition would be missing.
    if acquisitions != rounds {
        return Err(format!("{rounds} acquisitions left {acquisitions}").into());
    }
    // In the worst case, a process takes the lock `2 * AHEAD` times in a row.
    if passed < rounds / (2 * AHEAD) {
        return Err(format!("the lock was passed on {passed} times only: the two hardly met").into());
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Result<T, Failed> {
    Ok(tokio::task::spawn_blocking(call).await?)
}

async fn state(kv: &Handle) -> Result<(usize, u64, String), Failed> {
    let Some(pair) = kv.get(STATE).await? else { return Ok((0, 0, String::new())) };
    let text = pair.text().unwrap_or_default();
    match text.split(' ').collect::<Vec<_>>()[..] {
        [acquisitions, token, who] => Ok((acquisitions.parse()?, token.parse()?, who.to_owned())),
        _ => Err(format!("the state is {text:?}").into()),
    }
}

/// Takes the lock `rounds` times; returns how often the other one held the lock before.
pub(crate) async fn take(kv: &Handle, who: &str, rounds: usize) -> Result<usize, Failed> {
    let (mut passed, mut stale): (usize, Option<Fence>) = (0, None);
    let began = Instant::now();
    for round in 0..rounds {
        // Waits for the other one if that is far behind, but not for ever: it may have failed.
        while state(kv).await?.0 + AHEAD <= 2 * round && began.elapsed() < COMES {}
        let lock = kv.lock(LOCK).id(who).wait(COMES).await?;
        let token = lock.fencing_token().get();
        let (acquisitions, before, last) = state(kv).await?;
        if before >= token {
            return Err(format!("{who}, round {round}: token {token} after {last}'s {before}").into());
        }
        if let Some(stale) = stale {
            match kv.put(STATE, "of an earlier holder").fenced_by(stale).await {
                Err(error) if *error.kind() == ErrorKind::LockLost => {}
                other => return Err(format!("{who}, round {round}: a stale fence returns {other:?}").into()),
            }
        }
        passed += usize::from(!last.is_empty() && last != who);
        kv.put(STATE, format!("{} {token} {who}", acquisitions + 1)).fenced_by(&lock).await?;
        stale = Some(lock.fence());
        lock.release().await?;
    }
    Ok(passed)
}
