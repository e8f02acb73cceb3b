//! Polls until a condition holds, for conditions that have no notification.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Longer than anything that a test waits for, also on a busy machine.
pub(crate) const LIMIT: Duration = Duration::from_secs(60);

const PAUSE: Duration = Duration::from_millis(5);

/// Checks a condition again and again until it holds.
///
/// # Panics
/// If it does not hold within a minute. The message has the place of the call.
#[track_caller]
pub fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    let caller = std::panic::Location::caller();
    async move {
        let checking = async {
            while !condition().await {
                sleep(PAUSE).await;
            }
        };
        let met = tokio::time::timeout(LIMIT, checking).await;
        assert!(met.is_ok(), "{caller}: timed out waiting until {what}");
    }
}

/// As [`until`], for a test without a runtime.
#[track_caller]
pub fn until_blocking(what: &str, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(()));
}

/// As [`until_blocking`], and returns the first value of `probe`.
#[track_caller]
pub fn until_some<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + LIMIT;
    loop {
        if let Some(found) = probe() {
            return found;
        }
        assert!(Instant::now() < end, "timed out waiting until {what}");
        std::thread::park_timeout(PAUSE);
    }
}
