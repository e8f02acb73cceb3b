//! The state that a store reports to the engine if it can lose acknowledged writes.

use std::time::Duration;

use crate::{Error, ErrorKind};

/// The recovery state of a store that can lose acknowledged writes.
///
/// Whenever it may have lost writes, such a store rejects new locks and claims for at least `delay`, and preserves its
/// existing leases. To uphold [contract 8.18](crate::contract#8.18), the engine trusts each keep-alive for at most
/// `delay`, as long as the store may lose the holder's key. When the epoch changes, it reads that key again before trusting
/// another keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// The recovery delay. It is zero only if `durable_after` is set.
    pub delay: Duration,
    /// The age from which a key and its lease survive a failover, with the lease's whole TTL. `None` if no age ensures that.
    pub durable_after: Option<Duration>,
    /// A counter that increases when the handle detects that writes may have been lost. It must increase before any
    /// call returns a response that the store sent after the loss.
    pub epoch: u64,
}

impl Recovery {
    /// Creates a recovery state, or returns `None` if `delay` is zero.
    #[must_use]
    pub const fn new(delay: Duration, epoch: u64) -> Option<Self> {
        if delay.is_zero() { None } else { Some(Self { delay, durable_after: None, epoch }) }
    }

    /// Creates the recovery state of a store that loses only the writes that are younger than `age`.
    #[must_use]
    pub const fn durable_after(age: Duration, delay: Duration, epoch: u64) -> Self {
        Self { delay, durable_after: Some(age), epoch }
    }

    /// Creates the `Recovering` error for a write rejected during the recovery delay. `left` is the remaining delay.
    ///
    /// This applies to [claims](crate::NativeTxn::is_claim) that create a key.
    #[must_use]
    pub fn refusal(left: Duration) -> Error {
        let seconds = left.as_millis().div_ceil(1000);
        let message = format!(
            "the store is new or may have lost writes, so it grants no lock or claim for {seconds}s more, until every earlier \
             holder has stopped (option `recovery_delay`; 0s turns that off, for tests)"
        );
        Error::new(ErrorKind::Recovering { left }, message)
    }
}
