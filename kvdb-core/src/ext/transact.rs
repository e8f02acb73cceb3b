//! Retries a closure until its transaction commits (contract 4.7 and 4.11).
//!
//! A *run* is one execution of the closure. After a conflict, the call queues for a *turn* on the keys involved, so that
//! conflicting calls on one handle run one at a time. See `types/turns.rs` for how turns are granted and taken over.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use tokio::time::Instant;

use super::tx::{Tx, conflict};
use crate::backend::sleep;
use crate::engine::for_recipes::Deadline;
use crate::types::{Turn, Turns};
use crate::{Error, ErrorKind, Fence, Kvdb, Result};

/// The default time limit for retrying a closure.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Once other calls have taken over this many of a call's turns, its turns are extended by twice the duration of its last
/// run. This keeps fast calls from starving a slow one.
const LOST_TURNS: u32 = 2;

/// If a call has time left for fewer runs than this, it cannot afford to lose a turn, so its turns are extended right away.
const LAST_RUNS: u32 = 4;

tokio::task_local! {
    /// Whether the running code is inside the closure of a transaction that holds a turn.
    static HAS_TURN: bool;
}

pub(super) async fn transact<'a, K, T, E, F, R>(
    kv: &'a K,
    closure: F,
    fence: Option<Fence>,
    timeout: Option<Duration>,
) -> Result<T, E>
where
    K: Kvdb + ?Sized,
    E: From<Error>,
    F: Fn(Tx<'a, K>) -> R,
    R: Future<Output = Result<T, E>>,
{
    let mut deadline = Deadline::from_now(timeout.unwrap_or(TIMEOUT));
    let is_nested = HAS_TURN.try_with(|has_turn| *has_turn).unwrap_or(false);
    let mut turns: Vec<Turn> = Vec::new();
    let mut is_first = true;
    let mut lost_turns = 0;
    loop {
        let began = Instant::now();
        let tx = Tx::new(kv);
        if let Some(fence) = &fence {
            tx.fenced_by(fence)?;
        }
        let outcome = HAS_TURN.scope(is_nested || !turns.is_empty(), closure(tx.clone())).await;
        let may_join = is_first && !is_nested && Turns::exist();
        let failure = match outcome {
            Ok(result) if tx.has_ended() => return Ok(result),
            // Committing now would overtake the queued calls, and a task that did so in a loop would starve them.
            Ok(_) if may_join && kv.info().turns.is_contended(&tx.read_names(true)) => None,
            Ok(result) => match tx.commit().await {
                Ok(_) => {
                    turns.iter().for_each(|turn| turn.committed(began.elapsed()));
                    return Ok(result);
                }
                Err(error) if error == ErrorKind::Modified => Some(error),
                Err(error) => return Err(error.into()),
            },
            // The closure called `commit` itself, got a conflict and returned an error.
            Err(_) if tx.has_conflicted() => Some(conflict()),
            // The closure may have failed because it saw inconsistent data. Return its error only if its reads are still valid.
            Err(error) => match tx.check_reads().await {
                Err(stale) if stale == ErrorKind::Modified => Some(stale),
                _ => return Err(error),
            },
        };
        let run = began.elapsed();
        // Restart the default timeout after the first run. Many concurrent first runs slow each other down, and could use
        // up the time before any call has had a turn.
        if std::mem::take(&mut is_first) && timeout.is_none() && !is_nested {
            deadline = Deadline::from_now(TIMEOUT);
        }
        if let Some(cause) = failure {
            let contention = Error::new(ErrorKind::Contention, "others kept writing what the transaction read");
            deadline.pause(contention.with_source(cause)).await?;
        }
        if !renew(&turns, Duration::ZERO) {
            turns.clear();
            lost_turns += 1;
        }
        if turns.is_empty() && !is_nested {
            let mut names = tx.read_names(true);
            if names.is_empty() {
                names = tx.read_names(false);
            }
            let left = deadline.left();
            turns = take_turns(&kv.info().turns, &names, run, timeout.map(|_| &mut deadline)).await;
            if timeout.is_none() && !turns.is_empty() {
                deadline = Deadline::from_now(left);
            }
        }
        let is_starving = lost_turns >= LOST_TURNS || deadline.left() < run.saturating_mul(LAST_RUNS);
        renew(&turns, if is_starving { run.saturating_mul(2) } else { Duration::ZERO });
    }
}

/// Restarts each turn, extending it by `extra`. Returns whether the call still holds all of them.
fn renew(turns: &[Turn], extra: Duration) -> bool {
    turns.iter().filter(|turn| turn.renew(extra)).count() == turns.len()
}

/// Waits for a turn on each name. All calls take their turns in the same order, so they cannot deadlock. Returns an empty
/// list if the deadline passes.
async fn take_turns(
    all: &Turns,
    names: &BTreeSet<String>,
    run: Duration,
    mut deadline: Option<&mut Deadline>,
) -> Vec<Turn> {
    let mut turns = Vec::new();
    for name in names {
        let turn = all.join(name, run);
        let joined = Instant::now();
        while let Some(left) = turn.try_take() {
            // The longer a call has waited, the less often it checks. This keeps a long queue cheap. It also lets a new
            // call take over first, which helps because a stalled holder is most likely waiting for that new call.
            let wait = left + (joined.elapsed() / 4).min(Duration::from_secs(1));
            let wait = deadline.as_mut().map_or(wait, |deadline| deadline.left().min(wait));
            if wait.is_zero() {
                return Vec::new();
            }
            renew(&turns, wait);
            select(pin!(turn.given.notified()), pin!(sleep(wait))).await;
        }
        turns.push(turn);
    }
    turns
}
