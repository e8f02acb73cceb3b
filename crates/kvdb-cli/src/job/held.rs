//! What kvdb holds while a command runs.

use std::pin::Pin;
use std::time::Instant;

use kvdb::recipes::Job;
use kvdb::{Error, ErrorKind, LockGuard};

use crate::failure::Failure;

/// A resource, such as a lock, that is held while a command runs.
pub(crate) trait Held {
    /// The name for error messages.
    fn name(&self) -> &str;

    /// The earliest time at which another process can acquire the resource. `None` if it never can, or after a loss.
    fn valid_until(&self) -> Option<Instant>;

    /// After a loss, the time until which the store still keeps other processes from acquiring the resource.
    fn reserved_until(&self) -> Option<Instant> {
        None
    }

    /// Waits until the resource is lost. Cancel safe.
    async fn lost(&mut self) -> Failure;
}

impl Held for &LockGuard {
    fn name(&self) -> &str {
        LockGuard::name(self)
    }

    fn valid_until(&self) -> Option<Instant> {
        LockGuard::valid_until(self)
    }

    fn reserved_until(&self) -> Option<Instant> {
        LockGuard::reserved_until(self)
    }

    async fn lost(&mut self) -> Failure {
        let lost = LockGuard::lost(self).await;
        Failure::with_message(&lost, "somebody broke it, its lease ended, or the store's file is gone".to_owned())
    }
}

impl Held for &Job {
    fn name(&self) -> &str {
        &self.id
    }

    fn valid_until(&self) -> Option<Instant> {
        Job::valid_until(self)
    }

    /// No other worker ever gets a cancelled job, so its command has the whole grace period.
    fn reserved_until(&self) -> Option<Instant> {
        self.is_cancelled().then(|| Instant::now() + std::time::Duration::from_hours(24))
    }

    async fn lost(&mut self) -> Failure {
        Job::lost(self).await;
        let message = if self.is_cancelled() { "the job was cancelled" } else { "another worker may have the job" };
        Error::new(ErrorKind::LockLost, message).into()
    }
}

/// A resource that is restored automatically when it is lost, so the child process keeps running.
pub(crate) struct SelfHealing<F>(Pin<Box<F>>);

impl<F: Future<Output = Failure>> SelfHealing<F> {
    /// `background` runs as long as the command does.
    pub(crate) fn new(background: F) -> Self {
        Self(Box::pin(background))
    }
}

impl<F: Future<Output = Failure>> Held for SelfHealing<F> {
    fn name(&self) -> &str {
        ""
    }

    fn valid_until(&self) -> Option<Instant> {
        None
    }

    async fn lost(&mut self) -> Failure {
        self.0.as_mut().await
    }
}
