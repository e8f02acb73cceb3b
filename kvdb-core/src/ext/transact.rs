//! Runs a closure until its transaction commits (contract 4.7 and 4.11).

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

/// How long a closure is repeated by default.
const TIMEOUT: Duration = Duration::from_secs(10);

/// After this many turns that were taken over, a call gets the time that its own runs need. So quick calls cannot starve it.
const LOST_TURNS: u32 = 2;

/// A call whose timeout leaves room for fewer runs cannot afford to lose a turn, so it gets that time immediately.
const LAST_RUNS: u32 = 4;

tokio::task_local! {
    /// Whether a closure around the running code has a turn.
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
            // A commit now would overtake the waiting calls. A task that does so in a loop would starve them.
            Ok(_) if may_join && kv.info().turns.is_contended(&tx.read_names(true)) => None,
            Ok(result) => match tx.commit().await {
                Ok(_) => {
                    turns.iter().for_each(|turn| turn.committed(began.elapsed()));
                    return Ok(result);
                }
                Err(error) if error == ErrorKind::Modified => Some(error),
                Err(error) => return Err(error.into()),
            },
            // The closure committed by itself and returned the resulting error.
            Err(_) if tx.has_conflicted() => Some(conflict()),
            // The closure may have failed because its reads were inconsistent. So its error counts only if they were not.
            Err(error) => match tx.check_reads().await {
                Err(stale) if stale == ErrorKind::Modified => Some(stale),
                _ => return Err(error),
            },
        };
        let run = began.elapsed();
        // The first runs of many calls slow each other down, so they can use up the time before any call has had a turn.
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

/// Starts the turns again, with `extra` time. Returns whether the call still has all of them.
fn renew(turns: &[Turn], extra: Duration) -> bool {
    turns.iter().filter(|turn| turn.renew(extra)).count() == turns.len()
}

/// Waits for the turn at each name. All calls take them in the same order, so none waits for a call that waits for it.
/// Returns no turn at the deadline.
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
            // A call that has waited long checks less often. That keeps a long queue cheap, and lets a new call take over
            // first: it is the likely one that the stalled call waits for.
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
