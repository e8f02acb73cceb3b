//! Two processes take the same lock in turns.

use std::time::Instant;

use kvdb::prelude::*;
use kvdb_tests::network;
use libtest_mimic::Failed;

use crate::child::{COMES, Process, Work};
use crate::runtime;

/// How many turns one may be ahead of the other, which may stand still for a while.
const AHEAD: usize = 10;
const LOCK: &str = "turn";
/// Written by each holder: how many there were, the token, and who.
const STATE: &str = "state";

/// Runs one of two in this process and the other in a child.
pub(crate) fn passed_on(name: &'static str, _seed: u64) -> Result<(), Failed> {
    // The turns of both together.
    let rounds = if kvdb_tests::is_long() { 1000 } else { 200 };
    let servers = network::start(name)?;
    let began = Instant::now();
    let (passed, turns) = runtime().block_on(async {
        let kv = kvdb::connect(&servers.uri()).await?;
        let mut child = Process::start(&servers.uri(), &Work::Turns(rounds / 2))?;
        let (ready, mut child) = said(move || (child.line(), child)).await?;
        ready?;
        let mine = take(&kv, "parent", rounds / 2).await?;
        let theirs: usize = said(move || child.line()).await??.parse()?;
        let (turns, ..) = state(&kv).await?;
        kv.close().await?;
        Ok::<_, Failed>((mine + theirs, turns))
    })?;
    println!(
        "locks {name}: {turns} turns of two processes, {passed} passed on to the other, tokens rose each time, 0 at \
         once, every fence of a turn before was refused; {:.1} s",
        began.elapsed().as_secs_f64(),
    );
    // Each turn reads the count, adds one and writes it. If both did so at the same time, a turn would be missing.
    if turns != rounds {
        return Err(format!("{rounds} turns left {turns}").into());
    }
    // In the worst case, a process takes `2 * AHEAD` turns in a row.
    if passed < rounds / (2 * AHEAD) {
        return Err(format!("the lock was passed on {passed} times only: the two hardly met").into());
    }
    Ok(())
}

async fn said<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> Result<T, Failed> {
    Ok(tokio::task::spawn_blocking(call).await?)
}

async fn state(kv: &Handle) -> Result<(usize, u64, String), Failed> {
    let Some(pair) = kv.get(STATE).await? else { return Ok((0, 0, String::new())) };
    let text = pair.text().unwrap_or_default();
    match text.split(' ').collect::<Vec<_>>()[..] {
        [turns, token, who] => Ok((turns.parse()?, token.parse()?, who.to_owned())),
        _ => Err(format!("the state is {text:?}").into()),
    }
}

/// Takes so many turns; answers how often the other one held the lock before.
pub(crate) async fn take(kv: &Handle, who: &str, rounds: usize) -> Result<usize, Failed> {
    let (mut passed, mut stale): (usize, Option<Fence>) = (0, None);
    let began = Instant::now();
    for round in 0..rounds {
        // Waits for the other one if that is far behind, but not for ever: it may have failed.
        while state(kv).await?.0 + AHEAD <= 2 * round && began.elapsed() < COMES {}
        let lock = kv.lock(LOCK).id(who).wait(COMES).await?;
        let token = lock.fencing_token().get();
        let (turns, before, last) = state(kv).await?;
        if before >= token {
            return Err(format!("{who}, round {round}: token {token} after {last}'s {before}").into());
        }
        if let Some(stale) = stale {
            match kv.put(STATE, "of a turn that is over").fenced_by(stale).await {
                Err(error) if *error.kind() == ErrorKind::LockLost => {}
                other => return Err(format!("{who}, round {round}: a stale fence is answered {other:?}").into()),
            }
        }
        passed += usize::from(!last.is_empty() && last != who);
        kv.put(STATE, format!("{} {token} {who}", turns + 1)).fence(&lock).await?;
        stale = Some(lock.fence());
        lock.release().await?;
    }
    Ok(passed)
}
