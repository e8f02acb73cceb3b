//! Helpers for tests: waiting with a deadline, and expecting an error.

use std::error::Error as StdError;
use std::fmt;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use kvdb_core::{Batch, Error, ErrorKind, Event, KvPair, Op, Result, Revision, Watch};

use crate::{Ctx, Failure, Proof};

/// How long a test waits for something that must happen. It is far more than any store needs.
pub const SOON: Duration = Duration::from_secs(60);

/// How much a busy machine may add to a time that a store promises. The real durations are measured by benchmarks.
pub const DELAY: Duration = Duration::from_secs(15);

/// The shortest time between two checks of a condition.
const AGAIN: Duration = Duration::from_millis(5);

/// Clears each pair's read revision so that pairs can be compared. In a shared store, that revision increases whenever
/// another test writes.
#[must_use]
pub fn whenever_read(mut pairs: Vec<KvPair>) -> Vec<KvPair> {
    pairs.iter_mut().for_each(|pair| pair.kvdb_index = Revision::ZERO);
    pairs
}

/// Polls `condition` until it returns true. Fails with the message `what` after [`SOON`].
///
/// # Errors
/// If the condition does not become true in time, or the check itself fails.
#[track_caller]
pub fn eventually<F, Fut>(what: &str, condition: F) -> impl Future<Output = Proof> + Send
where
    F: FnMut() -> Fut + Send,
    Fut: Future<Output = Proof<bool>> + Send,
{
    eventually_within(what, SOON, condition)
}

/// Polls `condition` until it returns true, for at most `within`.
///
/// # Errors
/// If the condition does not become true in time, or the check itself fails.
#[track_caller]
pub fn eventually_within<F, Fut>(what: &str, within: Duration, mut condition: F) -> impl Future<Output = Proof> + Send
where
    F: FnMut() -> Fut + Send,
    Fut: Future<Output = Proof<bool>> + Send,
{
    let late = Failure::new(format_args!("not within {within:?}: {what}"));
    async move {
        let looking = async {
            let began = tokio::time::Instant::now();
            while !condition().await? {
                // The backoff grows, so that a long wait with paused time needs few checks.
                tokio::time::sleep(AGAIN.max(began.elapsed() / 50)).await;
            }
            Ok(())
        };
        tokio::time::timeout(within, looking).await.unwrap_or(Err(late))
    }
}

/// Waits for a future, or for a call's builder, for at most [`SOON`].
///
/// # Errors
/// If it does not end in time.
#[track_caller]
pub fn soon<F: IntoFuture>(what: &str, future: F) -> impl Future<Output = Proof<F::Output>> + Send
where
    F::IntoFuture: Send,
    F::Output: Send,
{
    let future = future.into_future();
    let late = Failure::new(format_args!("not within {SOON:?}: {what}"));
    async move { tokio::time::timeout(SOON, future).await.map_err(|_| late) }
}

/// Expects an error of this kind, and returns it.
///
/// # Errors
/// If the call succeeded or returned an error of another kind.
#[track_caller]
pub fn expect_kind<T: fmt::Debug>(result: Result<T>, kind: &ErrorKind) -> Proof<Error> {
    expect_error(result, &format!("{kind:?}"), |found| found == kind)
}

/// Expects an error whose kind passes `matches`, and returns it. For kinds with data that the test does not know.
///
/// # Errors
/// If the call succeeded or returned an error of another kind.
#[track_caller]
pub fn expect_error<T: fmt::Debug>(
    result: Result<T>,
    expected: &str,
    matches: impl FnOnce(&ErrorKind) -> bool,
) -> Proof<Error> {
    match result {
        Err(error) if matches(error.kind()) => expect_no_repetition(&error).map(|()| error),
        Err(error) => Err(Failure::new(format_args!("expected {expected}, the error is {error:?}"))),
        Ok(value) => Err(Failure::new(format_args!("expected {expected}, the call returned {value:?}"))),
    }
}

/// Checks that no message in an error's source chain contains the message of a later source. Applications print the
/// whole chain, so the message would appear twice.
///
/// # Errors
/// Fails if a message is repeated.
#[track_caller]
pub fn expect_no_repetition(error: &Error) -> Proof {
    let chain = std::iter::successors(Some(error as &(dyn StdError + 'static)), |&error| error.source());
    let mut texts: Vec<String> = Vec::new();
    for text in chain.map(ToString::to_string) {
        if let Some(before) = texts.iter().find(|before| before.contains(&text)) {
            return Err(Failure::new(format_args!("{before:?} repeats its cause {text:?}")));
        }
        texts.push(text);
    }
    Ok(())
}

/// The next event of a watch, within [`SOON`].
///
/// # Errors
/// If none comes, or the watch ends or fails.
#[track_caller]
pub fn next_event(watch: &mut Watch) -> impl Future<Output = Proof<Event>> + Send + '_ {
    let ended = Failure::new("the watch has ended, an event was expected");
    let late = Failure::new(format_args!("no event within {SOON:?}"));
    let failed = std::panic::Location::caller();
    async move {
        match tokio::time::timeout(SOON, watch.next()).await {
            Ok(Some(Ok(event))) => Ok(event),
            Ok(Some(Err(error))) => Err(Failure::new(format_args!("the watch failed: {error:?}, read at {failed}"))),
            Ok(None) => Err(ended),
            Err(_) => Err(late),
        }
    }
}

/// Returns the pair of the next event that has one, within [`SOON`]. Skips progress and markers.
///
/// # Errors
/// If none comes, or the watch ends or fails.
pub async fn next_pair(watch: &mut Watch) -> Proof<KvPair> {
    loop {
        if let Event::Put(pair) | Event::Delete(pair) | Event::Expire(pair) = next_event(watch).await? {
            return Ok(pair);
        }
    }
}

/// Returns the next event that has a pair, within [`SOON`]. Skips progress and markers.
///
/// # Errors
/// If none comes, or the watch ends or fails.
pub async fn next_change(watch: &mut Watch) -> Proof<Event> {
    loop {
        let event = next_event(watch).await?;
        if event.pair().is_some() {
            return Ok(event);
        }
    }
}

/// Checks that `marker`, which was written last, is the next event: the watch must not deliver the writes before it.
///
/// # Errors
/// If another key's event comes first.
pub async fn expect_next_key(watch: &mut Watch, marker: &str) -> Proof<KvPair> {
    let pair = next_pair(watch).await?;
    if pair.key == marker {
        Ok(pair)
    } else {
        Err(Failure::new(format_args!("expected an event of {marker:?}, got one of {:?}", pair.key)))
    }
}

/// Polls a future up to `polls` times, waiting for a wakeup between polls, and then drops it. Returns the output if the
/// future completed. This simulates a caller that cancels at the n-th await point.
pub async fn drop_after<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    if polls == 0 {
        return None;
    }
    let mut future = Box::pin(future);
    let mut left = polls;
    std::future::poll_fn(|cx| match future.poll_unpin(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if left == 1 => Poll::Ready(None),
        Poll::Pending => {
            left -= 1;
            Poll::Pending
        }
    })
    .await
}

/// Writes `count` keys below `dir` in large batches.
///
/// # Errors
/// Fails if the store cannot be opened or a write fails.
pub async fn fill(ctx: &Ctx, dir: &str, count: usize, value: &[u8]) -> Proof {
    let store = ctx.backend().await?;
    let limits = store.limits();
    let each = value.len() + ctx.domain().len() + dir.len() + 32;
    let batch = limits.batch_ops.min(limits.batch_bytes / each).clamp(1, 500);
    for start in (0..count).step_by(batch) {
        let ops = (start..count.min(start + batch))
            .map(|at| Op::Put {
                key: ctx.absolute(&format!("{dir}/{at:06}")),
                value: value.to_vec().into(),
                lease: None,
                previous: false,
            })
            .collect();
        store.commit(&Batch { guards: Vec::new(), ops }).await?;
    }
    Ok(())
}
