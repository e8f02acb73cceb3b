//! Exponential backoff, and sleeps that work outside a tokio runtime.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::runtime;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{Error, ErrorKind, Result};

/// The engine's default backoff grows from `FIRST` to `LONGEST`.
const FIRST: Duration = Duration::from_millis(5);
const LONGEST: Duration = Duration::from_millis(500);

/// If an attempt runs this long before it fails, the backoff restarts at its shortest delay.
const LASTED: Duration = Duration::from_secs(5);

/// Exponential backoff with jitter, for use between retries.
///
/// The delay doubles after each attempt, up to a maximum. It is reset if an attempt runs for at least 5 seconds.
#[derive(Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    pause: Duration,
    until: Option<Instant>,
}

impl Backoff {
    /// Creates a backoff that grows from 5 to 500 ms.
    #[doc(hidden)]
    pub const fn new() -> Self {
        Self::between(FIRST, LONGEST)
    }

    /// Creates a backoff whose delay starts at `first` and grows to at most `longest`.
    #[must_use]
    pub const fn between(first: Duration, longest: Duration) -> Self {
        Self { first, longest, pause: first, until: None }
    }

    /// Resets the delay to its initial value. Call this after a successful attempt.
    pub const fn reset(&mut self) {
        self.pause = self.first;
    }

    /// Returns the next delay, and records that it starts now.
    #[doc(hidden)]
    pub fn next_delay(&mut self) -> Duration {
        let now = Instant::now();
        if self.until.is_some_and(|until| now.saturating_duration_since(until) >= LASTED) {
            self.pause = self.first;
        }
        let pause = self.pause.mul_f64(crate::random::jitter());
        self.pause = (self.pause * 2).min(self.longest);
        self.until = Some(now + pause);
        pause
    }

    /// Like [`Backoff::next_delay`], but if `error` is `Recovering`, the delay lasts at least until the store's recovery delay ends.
    #[doc(hidden)]
    pub fn next_after(&mut self, error: &Error) -> Duration {
        let pause = self.next_delay();
        let ErrorKind::Recovering { left } = *error.kind() else { return pause };
        self.until = self.until.max(Instant::now().checked_add(left));
        pause.max(left)
    }

    /// Returns whether the most recent delay is still running.
    #[doc(hidden)]
    pub fn is_pausing(&self) -> bool {
        self.until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns when the most recent delay ends.
    #[doc(hidden)]
    pub fn until(&self) -> Instant {
        self.until.unwrap_or_else(Instant::now)
    }

    /// Sleeps for the next delay.
    pub async fn pause(&mut self) {
        sleep(self.next_delay()).await;
    }

    /// Repeats `attempt` with the engine's default backoff until it succeeds, or `may_retry` rejects its error.
    ///
    /// # Errors
    /// Returns the error that `may_retry` has rejected.
    pub async fn retry<T, F: Future<Output = Result<T>>>(
        mut attempt: impl FnMut() -> F,
        mut may_retry: impl FnMut(&Error) -> bool,
    ) -> Result<T> {
        let mut backoff = Self::new();
        loop {
            match attempt().await {
                Err(error) if may_retry(&error) => backoff.pause().await,
                result => return result,
            }
        }
    }

    /// Sleeps for the next delay, but returns as soon as `closed` becomes `true`. See
    /// [`Gate::subscribe`](crate::backend::Gate::subscribe).
    pub async fn pause_until_closed(&mut self, closed: &mut watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => {}
            () = self.pause() => {}
        }
    }
}

/// Sleeps for `time`. This works on a thread without a tokio runtime, because apps may await recipes and transactions there.
pub async fn sleep(time: Duration) {
    if runtime::Handle::try_current().is_ok() {
        return tokio::time::sleep(time).await;
    }
    sleep_outside(time).await;
}

/// Sleeps on kvdb's own timer runtime, independently of the app's runtimes. The first call starts that runtime's only thread.
pub(crate) async fn sleep_outside(time: Duration) {
    static TIMERS: LazyLock<std::io::Result<runtime::Runtime>> = LazyLock::new(|| {
        runtime::Builder::new_multi_thread().worker_threads(1).thread_name("kvdb-timers").enable_time().build()
    });
    // Building this runtime does no I/O, so it is not expected to fail.
    let Ok(timers) = &*TIMERS else { return std::future::pending().await };
    let timer = {
        let _entered = timers.enter();
        tokio::time::sleep(time)
    };
    timer.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_with_the_handle() {
        let (close, mut closed) = watch::channel(false);
        let mut backoff = Backoff::between(LONGEST, LONGEST);
        let start = Instant::now();
        backoff.pause_until_closed(&mut closed).await;
        assert!(start.elapsed() >= LONGEST / 2);
        close.send_replace(true);
        let start = Instant::now();
        backoff.pause_until_closed(&mut closed).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_grow_until_an_attempt_has_lasted() {
        let mut backoff = Backoff::new();
        for _ in 0..2 {
            assert!(backoff.next_delay() <= FIRST);
            for _ in 0..12 {
                backoff.pause().await;
            }
            let pause = backoff.next_delay();
            assert!((LONGEST / 2..=LONGEST).contains(&pause), "{pause:?}");
            tokio::time::sleep(LONGEST + LASTED).await;
        }
    }
}
