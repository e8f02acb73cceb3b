//! Runs one attempt of the app's work: catches panics, enforces the job timeout, and warns if the work hangs or blocks.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::select;
use kvdb_core::for_recipes::sleep;
use kvdb_core::internal::panic_text;
use kvdb_core::{Error, Result};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::{Failure, LOG_INTERVAL, Supervisor};

/// If there is no job timeout, a warning is logged after this time, and again whenever the attempt's age doubles.
const SLOW: Duration = Duration::from_mins(10);

/// A warning is logged if a single poll of the work takes longer than this.
const LONGEST_POLL: Duration = Duration::from_secs(1);

/// The `job_timeout` option.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct JobTimeout(pub(crate) Option<Duration>);

impl JobTimeout {
    pub(crate) fn check(self, name: &str) -> Result<()> {
        if self.0 == Some(Duration::ZERO) {
            return Err(
                Error::invalid("a job timeout of zero fails every job; leave it out for no limit").with_key(name)
            );
        }
        Ok(())
    }

    /// Runs an attempt, and drops it at the limit.
    pub(crate) fn apply(
        self,
        attempt: impl Future<Output = Result<(), Failure>>,
    ) -> impl Future<Output = Result<(), Failure>> {
        // Boxed, because every enclosing future would otherwise reserve space for another copy.
        let attempt = Box::pin(attempt);
        // The timer is unconstrained, so that it fires even if busy work has exhausted the task's coop budget.
        async move { select(attempt, pin!(unconstrained(self.expiry().map(Err)))).await.factor_first().0 }
    }

    async fn expiry(self) -> Failure {
        if let Some(limit) = self.0 {
            sleep(limit).await;
            return format!("the work was dropped at its job timeout of {limit:?}").into();
        }
        let mut age = Duration::ZERO;
        loop {
            let pause = age.max(SLOW);
            sleep(pause).await;
            age += pause;
            tracing::warn!(event = "work_slow", lasted = ?age, "a job is still running; `job_timeout` would limit it");
        }
    }
}

impl Supervisor<'_> {
    /// Calls the app's work, and turns a panic into a failure.
    pub(crate) async fn attempt<W, E>(&self, work: impl FnOnce() -> W) -> Result<(), Failure>
    where
        W: Future<Output = Result<(), E>>,
        E: Into<Failure>,
    {
        let mut work = pin!(AssertUnwindSafe(async { work().await.map_err(Into::into) }).catch_unwind());
        let timed = poll_fn(|context| {
            // Use the real clock, because tokio's paused test clock does not advance during a poll.
            let began = std::time::Instant::now();
            let polled = work.as_mut().poll(context);
            self.note_poll(began.elapsed());
            polled
        });
        timed.await.unwrap_or_else(|panic| Err(format!("the work panicked: {}", panic_text(&*panic)).into()))
    }

    fn note_poll(&self, lasted: Duration) {
        if lasted <= LONGEST_POLL || self.blocked_at.lock().is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        *self.blocked_at.lock() = Some(Instant::now());
        tracing::warn!(
            event = "work_blocked",
            ?lasted,
            "the work blocked its thread, and with it all other work of this task; move that part into `spawn_blocking`"
        );
    }
}
