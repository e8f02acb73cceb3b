//! Waiting for a condition, never without a deadline.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How long a server may take to be ready. A cluster takes 3 s on two busy cores; a Java server beside several builds took over
/// 30 s.
pub(crate) const READY: Duration = Duration::from_secs(120);

/// How long a process may take to be gone after SIGKILL.
pub(crate) const GONE: Duration = Duration::from_secs(10);

/// The timeout for each probe while polling a server for readiness or leadership.
pub(crate) const PROBE: Duration = Duration::from_secs(2);

/// The timeout for a one-off request to a server.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The first and the longest pause between two checks. A check takes time, and many servers may start at once.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(40));

/// Polls `condition` until it returns `Some` or `deadline` has passed. Always calls it at least once.
pub(crate) fn until<T>(
    deadline: Duration,
    mut condition: impl FnMut() -> io::Result<Option<T>>,
) -> io::Result<Option<T>> {
    let end = Instant::now() + deadline;
    let mut pause = PAUSES.0;
    loop {
        if let Some(value) = condition()? {
            return Ok(Some(value));
        }
        if Instant::now() >= end {
            return Ok(None);
        }
        thread::sleep(pause);
        pause = (pause * 2).min(PAUSES.1);
    }
}

pub(crate) fn timed_out(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what.to_string())
}

/// Locks a mutex, ignoring poisoning by another test thread.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
