use tokio::sync::watch;

/// A signal that cancels a wait for a lock. See [`LockOptions::cancellation`](crate::LockOptions::cancellation).
///
/// Unlike dropping the future, cancelling lets you wait for cleanup: the call returns once its key has been removed
/// from the lock's queue. It fails with `LockTimeout`, or with the store's error if the key could not be removed.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Option<watch::Receiver<bool>>);

impl Cancellation {
    /// Creates a cancellation that triggers when `signal` becomes `true` or its sender is dropped.
    #[must_use]
    pub const fn by(signal: watch::Receiver<bool>) -> Self {
        Self(Some(signal))
    }

    /// Returns whether the signal is currently `true`. Unlike [`Self::cancelled`], this ignores a dropped sender.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.0.as_ref().is_some_and(|signal| *signal.borrow())
    }

    /// Waits until the signal becomes `true` or its sender is dropped. Never completes for a default `Cancellation`.
    pub async fn cancelled(&self) {
        match self.0.clone() {
            Some(mut signal) => drop(signal.wait_for(|cancelled| *cancelled).await),
            None => std::future::pending().await,
        }
    }
}

/// Two cancellations are equal if they share the same signal, or if neither has one.
impl PartialEq for Cancellation {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Some(one), Some(two)) => one.same_channel(two),
            (one, two) => one.is_none() && two.is_none(),
        }
    }
}

impl Eq for Cancellation {}
