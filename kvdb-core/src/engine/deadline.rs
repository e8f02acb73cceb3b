//! Enforces a call's timeout, and retries failed attempts until it elapses.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::Either;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::retries::add_retries;
use crate::backend::{Backoff, Gate, sleep};
use crate::{Error, ErrorKind, Result, Retry};

tokio::task_local! {
    static CALL: Call;
}

/// The attempt that the current task is polling.
struct Call {
    limit: Duration,
    /// The deadline, if the timer has started.
    at: Option<Instant>,
    /// When the backend last [noted progress](Gate::note_progress).
    progressed: Cell<Option<Instant>>,
}

impl Call {
    const fn new(limit: Duration, at: Option<Instant>) -> Self {
        Self { limit, at, progressed: Cell::new(None) }
    }

    fn deadline(&self) -> Instant {
        match self.progressed.get() {
            Some(progressed) => later_than(progressed, self.limit),
            None => self.at.unwrap_or_else(|| later(self.limit)),
        }
    }
}

impl Gate {
    /// Returns the time until which the current call may wait in a backend's queue, or `None` if it has no timeout.
    ///
    /// The last tenth of the timeout, up to 60 seconds, is reserved for the response. A backend that gives up at this
    /// deadline should return `Timeout` with [`Retry::Safe`]. If a write is still running when the full timeout
    /// elapses, its outcome is ambiguous.
    #[must_use]
    pub fn queue_deadline() -> Option<Instant> {
        CALL.try_with(|call| call.deadline().checked_sub(call.limit.min(Duration::from_mins(10)) / 10)).ok()?
    }

    /// Returns the error of a write that has waited in a queue until its [deadline](Self::queue_deadline).
    #[must_use]
    pub fn not_sent() -> Error {
        Error::new(
            ErrorKind::Timeout,
            "the write waited for earlier calls and was not sent; try again, or raise `timeout`",
        )
        .with_retry(Retry::Safe)
    }

    /// Sets the [queue deadline](Self::queue_deadline) for work that runs outside its caller's task.
    pub fn with_queue_deadline<F: Future>(deadline: Option<Instant>, work: F) -> impl Future<Output = F::Output> {
        match deadline {
            Some(deadline) => Either::Left(CALL.scope(Call::new(Duration::ZERO, Some(deadline)), work)),
            None => Either::Right(work),
        }
    }

    /// Gives a future that will run in another task the deadline of the current call.
    pub(crate) fn in_this_call<F: Future>(future: F) -> impl Future<Output = F::Output> {
        match CALL.try_with(|call| Call::new(call.limit, Some(call.deadline()))) {
            Ok(call) => Either::Left(CALL.scope(call, future)),
            Err(_) => Either::Right(future),
        }
    }

    /// Restarts the current call's timeout, and counts as a reply for the detection of outages.
    ///
    /// Call this after each step of a read whose number of requests grows with the data, if it cannot return pages in between.
    pub fn note_progress() {
        let _ = CALL.try_with(|call| call.progressed.set(Some(Instant::now())));
    }

    pub(crate) fn last_progress() -> Option<Instant> {
        CALL.try_with(|call| call.progressed.get()).ok()?
    }
}

/// A call's timeout. The timer starts when the call first has to wait, so a call that completes immediately never reads
/// the clock.
#[derive(Debug)]
pub struct Deadline {
    limit: Duration,
    at: Option<Instant>,
    backoff: Backoff,
    /// Why the last attempt could not reach the store.
    failed: Option<Error>,
}

impl Deadline {
    /// Creates a deadline whose timer has not started.
    pub const fn new(limit: Duration) -> Self {
        Self { limit, at: None, backoff: Backoff::new(), failed: None }
    }

    /// Starts the timer immediately, for work that does more than wait for the store.
    pub(crate) fn from_now(limit: Duration) -> Self {
        Self { at: Some(later(limit)), ..Self::new(limit) }
    }

    /// Returns a fresh deadline with the same timeout, for the next page or round trip.
    pub const fn renewed(&self) -> Self {
        Self::new(self.limit)
    }

    /// Returns a deadline that ends at the same time, for a step that must own it.
    pub(crate) fn copied(&mut self) -> Self {
        Self { at: Some(self.at()), ..self.renewed() }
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

    /// Runs an idempotent write. Retries while the store is unreachable, even if the write may have been sent. A
    /// timeout is ambiguous.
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
    pub async fn pause(&mut self, error: Error) -> Result<()> {
        let at = self.at();
        let pause = self.backoff.next_delay();
        if self.backoff.until() >= at {
            return Err(error);
        }
        self.failed = Some(error).filter(is_out_of_reach);
        add_retries(1);
        sleep(pause).await;
        Ok(())
    }

    async fn once<T>(&mut self, over_time: Retry, future: impl Future<Output = Result<T>>) -> Result<T> {
        // Consume tokio's cooperative budget, or calls that complete immediately would starve other tasks.
        consume_budget().await;
        let mut future = pin!(future);
        let first = poll_fn(|context| {
            Poll::Ready(CALL.sync_scope(Call::new(self.limit, self.at), || future.as_mut().poll(context)))
        });
        if let Poll::Ready(result) = first.await {
            self.failed = None;
            return result;
        }
        let at = self.at();
        let bounded = async {
            loop {
                let at = CALL.with(Call::deadline);
                match tokio::time::timeout_at(at, future.as_mut()).await {
                    Err(_) if CALL.with(Call::deadline) > at => {}
                    result => return result,
                }
            }
        };
        let result = CALL.scope(Call::new(self.limit, Some(at)), bounded).await;
        let failed = self.failed.take();
        result.unwrap_or_else(|_| {
            // "Connection refused" helps more than "timeout".
            let over = || Error::new(ErrorKind::Timeout, format!("no reply within {:?}", rounded(self.limit)));
            Err(failed.unwrap_or_else(over).with_retry(over_time))
        })
    }
}

/// Returns whether the call definitely had no effect and may succeed later.
pub(crate) fn is_safe_to_repeat(error: &Error) -> bool {
    error.retry() == Retry::Safe && is_out_of_reach(error)
}

fn is_out_of_reach(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NoQuorum | ErrorKind::Timeout)
}

/// A duration in whole milliseconds, for messages.
pub(crate) fn rounded(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis().try_into().unwrap_or(u64::MAX))
}

/// Returns the instant `limit` from now, capped to avoid overflow.
pub(crate) fn later(limit: Duration) -> Instant {
    later_than(Instant::now(), limit)
}

/// Returns `start + limit`, capped to avoid overflow.
pub(crate) fn later_than(start: Instant, limit: Duration) -> Instant {
    const FAR: Duration = Duration::from_secs(30 * 365 * 24 * 3600);
    start + limit.min(FAR)
}
