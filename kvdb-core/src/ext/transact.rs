//! Runs a closure until its transaction commits (contract 4.7 and 4.11).

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};

use super::tx::{Tx, conflict};
use crate::backend::sleep;
use crate::engine::for_recipes::Deadline;
use crate::types::{Turn, Turns};
use crate::{Error, ErrorKind, Fence, Kvdb, Result};

/// How long a closure is repeated by default.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long a call first waits in a queue that does not move. The closure that has the turn may be waiting for this call.
///
/// A slow store also stops the queue, and all waiting calls then run at once and slow it further. So a call that has a conflict
/// again waits for [`TIMEOUT`].
const PATIENCE: Duration = Duration::from_secs(5);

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
    let (mut turns, mut is_first, mut has_waited) = (Vec::new(), true, false);
    loop {
        let tx = Tx::new(kv);
        if let Some(fence) = &fence {
            tx.fenced_by(fence)?;
        }
        let outcome = HAS_TURN.scope(is_nested || !turns.is_empty(), closure(tx.clone())).await;
        let may_join = std::mem::take(&mut is_first) && !is_nested && Turns::exist();
        let failure = match outcome {
            Ok(result) if tx.has_ended() => return Ok(result),
            // A commit now would overtake the waiting calls. A task that does so in a loop would starve them.
            Ok(_) if may_join && kv.info().turns.is_contended(&tx.read_names(true)) => None,
            Ok(result) => match tx.commit().await {
                Ok(_) => return Ok(result),
                Err(error) if error == ErrorKind::Modified => Some(error),
                Err(error) => return Err(error.into()),
            },
            // The closure committed by itself and returned the resulting error.
            Err(_) if tx.has_conflicted() => Some(conflict()),
            // The closure may have failed because its reads were inconsistent. So its error counts only if they were not.
            Err(error) => match tx.prepare().await {
                Err(stale) if stale == ErrorKind::Modified => Some(stale),
                _ => return Err(error),
            },
        };
        // The first runs of many calls slow each other down, so they can use up the time before any call has had a turn.
        if timeout.is_none() && !has_waited && !is_nested {
            deadline = Deadline::from_now(TIMEOUT);
        }
        if let Some(cause) = failure {
            let contention = Error::new(ErrorKind::Contention, "others kept writing what the transaction read");
            deadline.pause(contention.with_source(cause)).await?;
        }
        if turns.is_empty() && !is_nested {
            let mut names = tx.read_names(true);
            if names.is_empty() {
                names = tx.read_names(false);
            }
            let patience = if has_waited { TIMEOUT } else { PATIENCE };
            turns = take_turns(&kv.info().turns, &names, patience, timeout.map(|_| &mut deadline)).await;
            if timeout.is_none() && !(has_waited && turns.is_empty()) {
                deadline = Deadline::from_now(TIMEOUT);
            }
            has_waited = true;
        }
    }
}

/// Waits for the turn at each name. All calls take them in the same order, so none waits for a call that waits for it.
/// Returns no turn if a queue does not move for the time `patience`, or at the deadline.
async fn take_turns(
    all: &Turns,
    names: &BTreeSet<String>,
    patience: Duration,
    mut deadline: Option<&mut Deadline>,
) -> Vec<Turn> {
    let mut turns = Vec::new();
    for name in names {
        let queue = all.queue(name);
        let mut take = pin!(Arc::clone(&queue).take());
        loop {
            let taken = queue.taken();
            let wait = deadline.as_mut().map_or(patience, |deadline| deadline.left().min(patience));
            match select(take.as_mut(), pin!(sleep(wait))).await {
                Either::Left((turn, _)) => break turns.push(turn),
                Either::Right(_) if wait == patience && queue.taken() != taken => {}
                Either::Right(_) => return Vec::new(),
            }
        }
    }
    turns
}
