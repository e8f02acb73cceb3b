//! The deadline of a call, and retries before it.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::retries::add_retries;
use crate::backend::{Backoff, Gate, sleep};
use crate::{Error, ErrorKind, Result, Retry};

tokio::task_local! {
    /// The time limit of the running call, and its end if it has begun.
    static CALL: (Duration, Option<Instant>);
}

impl Gate {
    /// Returns the time until which the current call may wait in a backend's queue, or `None` if it has no timeout.
    ///
    /// The last tenth of the timeout, up to 60 seconds, is reserved for the response. A backend that gives up at this
    /// deadline should return `Timeout` with [`Retry::Safe`]. If a write is still running when the full timeout
    /// elapses, its outcome is ambiguous.
    #[must_use]
    pub fn queue_deadline() -> Option<Instant> {
        let (limit, at) = CALL.try_with(|call| *call).ok()?;
        at.unwrap_or_else(|| later(limit)).checked_sub(limit.min(Duration::from_secs(600)) / 10)
    }
}

/// The time limit of a call. It begins when the call has to wait for the first time: a call that returns at once never
/// reads a clock.
#[derive(Debug)]
pub(crate) struct Deadline {
    limit: Duration,
    at: Option<Instant>,
    backoff: Backoff,
    /// Why the last attempt could not reach the store.
    failed: Option<Error>,
}

impl Deadline {
    pub(crate) const fn new(limit: Duration) -> Self {
        Self { limit, at: None, backoff: Backoff::new(), failed: None }
    }

    /// A time limit that begins now, for work that does more than wait for calls.
    pub(crate) fn from_now(limit: Duration) -> Self {
        Self { at: Some(later(limit)), ..Self::new(limit) }
    }

    /// The same time limit from its beginning, for the next page or round trip.
    pub(crate) const fn renewed(&self) -> Self {
        Self::new(self.limit)
    }

    pub(crate) const fn limit(&self) -> Duration {
        self.limit
    }

    pub(crate) fn left(&mut self) -> Duration {
        self.at().saturating_duration_since(Instant::now())
    }

    fn at(&mut self) -> Instant {
        *self.at.get_or_insert_with(|| later(self.limit))
    }

    /// Runs a read. Retries while the store cannot be reached; a timeout is safe to retry.
    pub(crate) async fn read<T, F: Future<Output = Result<T>>>(&mut self, mut attempt: impl FnMut() -> F) -> Result<T> {
        loop {
            match self.once(Retry::Safe, attempt()).await {
                Err(error) if is_safe_to_repeat(&error) => self.pause(error).await?,
                result => return result,
            }
        }
    }

    /// Runs a read once, without retries.
    pub(crate) async fn one<T>(&mut self, future: impl Future<Output = Result<T>>) -> Result<T> {
        self.once(Retry::Safe, future).await
    }

    /// Runs a write. Retries only if the write was certainly not sent; a timeout is ambiguous.
    pub(crate) async fn write<T, F: Future<Output = Result<T>>>(
        &mut self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        loop {
            match self.once(Retry::Ambiguous, attempt()).await {
                Err(error) if is_safe_to_repeat(&error) => self.pause(error).await?,
                result => return result,
            }
        }
    }

    /// Runs a write that may be applied twice without harm. Retries while the store cannot be reached, also if the write
    /// may have been sent; a timeout is ambiguous.
    pub(crate) async fn harmless<T, F: Future<Output = Result<T>>>(
        &mut self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T> {
        loop {
            match self.once(Retry::Ambiguous, attempt()).await {
                Err(error) if is_out_of_reach(&error) && error.retry() != Retry::Never => self.pause(error).await?,
                result => return result,
            }
        }
    }

    /// Pauses before the next attempt. Returns `error` if no time is left for one.
    pub(crate) async fn pause(&mut self, error: Error) -> Result<()> {
        let at = self.at();
        let pause = self.backoff.next();
        if self.backoff.until() >= at {
            return Err(error);
        }
        self.failed = Some(error).filter(is_out_of_reach);
        add_retries(1);
        sleep(pause).await;
        Ok(())
    }

    async fn once<T>(&mut self, over_time: Retry, future: impl Future<Output = Result<T>>) -> Result<T> {
        // Calls that return at once would never let other tasks run, so every call takes a share of the budget.
        consume_budget().await;
        let mut future = pin!(future);
        let call = (self.limit, self.at);
        let first = poll_fn(|context| Poll::Ready(CALL.sync_scope(call, || future.as_mut().poll(context))));
        if let Poll::Ready(result) = first.await {
            self.failed = None;
            return result;
        }
        let at = self.at();
        let result = tokio::time::timeout_at(at, CALL.scope((self.limit, Some(at)), future)).await;
        let failed = self.failed.take();
        result.unwrap_or_else(|_| {
            // "Connection refused" helps more than "timeout".
            let over = || Error::new(ErrorKind::Timeout, format!("no reply within {:?}", rounded(self.limit)));
            Err(failed.unwrap_or_else(over).with_retry(over_time))
        })
    }
}

/// Whether the call certainly did nothing and may succeed later.
pub(crate) fn is_safe_to_repeat(error: &Error) -> bool {
    error.retry() == Retry::Safe && is_out_of_reach(error)
}

/// Whether a read that failed may succeed later.
pub(crate) fn may_pass(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Timeout | ErrorKind::Contention) || is_safe_to_repeat(error)
}

fn is_out_of_reach(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Timeout)
}

/// A duration in whole milliseconds, for messages.
pub(crate) fn rounded(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis().try_into().unwrap_or(u64::MAX))
}

/// The moment that much later than now, limited to what the clock can express.
pub(crate) fn later(limit: Duration) -> Instant {
    later_than(Instant::now(), limit)
}

/// The moment that much later than `start`, limited to what the clock can express.
pub(crate) fn later_than(start: Instant, limit: Duration) -> Instant {
    const FAR: Duration = Duration::from_secs(30 * 365 * 24 * 3600);
    start + limit.min(FAR)
}
