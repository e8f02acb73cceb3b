//! Reports on stderr when the store becomes unreachable and when it recovers, and lets commands survive the outage.

use std::io::{self, IsTerminal as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use kvdb::{Error, ErrorKind, Handle, Options, Outage};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::failure::Failure;
use crate::output::{note, print_error};
use crate::store::{Context, describe};

/// How long printing a line may take.
const PRINT_TIMEOUT: Duration = Duration::from_millis(200);

/// The delay before a retry, which avoids a busy loop if the call fails immediately.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How long a command retries silently before it prints a note.
const LONGEST_SILENCE: Duration = Duration::from_secs(2);

static HAS_REPORTED: AtomicBool = AtomicBool::new(false);

/// Adds a callback that reports outages to the options used to open `uri`.
pub(crate) fn report(context: &Context, uri: &str, options: Options) -> Options {
    let (store, retries_forever, json) = (describe(uri), context.outlasts_outages, context.out.is_json());
    options.on_outage(move |outage| {
        HAS_REPORTED.store(true, Ordering::Relaxed);
        let (event, text) = match outage {
            Outage::Began { left, error, .. } => ("began", began(&store, error, (!retries_forever).then_some(*left))),
            Outage::Over { lasted, .. } => ("over", format!("{store} is back after {}", seconds(*lasted))),
            _ => return,
        };
        let line = if json {
            json!({ "outage": event, "message": text }).to_string()
        } else {
            // At a terminal, clear the line first, because it may contain a progress bar.
            let clear = if io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
            format!("{clear}kvdb: {text}")
        };
        // Don't block, because keep-alives wait for this callback.
        print_without_blocking(line);
    })
}

/// Prints a line to stderr, but returns even if the pipe or terminal is blocked.
pub(crate) fn print_without_blocking(line: String) {
    let (printed, done) = mpsc::channel();
    std::thread::spawn(move || {
        print_error(&line);
        let _ = printed.send(());
    });
    let _ = done.recv_timeout(PRINT_TIMEOUT);
}

/// Returns how long to retry the first contact: not at all with an explicit `--timeout`, and otherwise forever.
pub(crate) fn start_limit(context: &Context) -> Duration {
    if context.timeout.is_some() { Duration::ZERO } else { Duration::MAX }
}

/// Makes the handle's locks wait out a recovery delay like a slow connection: whatever `--wait` says, unless it is longer than an
/// explicit `--timeout`.
pub(crate) fn outlast_recovery(context: &Context, kv: &Handle) {
    kvdb::internal::set_recovery_wait(kv, context.timeout.unwrap_or(Duration::MAX));
}

/// Fails if a read got no reply. A non-transient error counts as a reply.
pub(crate) fn require_reply<T>(read: kvdb::Result<T>) -> Result<(), Failure> {
    match read {
        Err(error) if error.is_transient() => Err(error.into()),
        _ => Ok(()),
    }
}

/// Retries `call` while the store is unreachable, until `limit` has passed. Each attempt gives up after `--timeout`.
pub(crate) async fn outlast<T>(limit: Duration, call: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    let mut outcome = call().await;
    while let Err(Failure::Store(error)) = &outcome
        && error.is_transient()
    {
        // The library doesn't report outages for a file store, or for a series of short connection attempts.
        if (LONGEST_SILENCE..limit).contains(&started.elapsed()) && !HAS_REPORTED.swap(true, Ordering::Relaxed) {
            note(&format!("{error}; retrying"));
        }
        let again = sleep(RETRY_PAUSE).then(|()| call());
        let Ok(next) = timeout(limit.saturating_sub(started.elapsed()), again).await else { break };
        outcome = next;
    }
    outcome
}

/// Like [`Context::kv`], but waits up to `limit` for the store to start, since an etcd login needs the server.
pub(crate) async fn open(context: &Context, limit: Duration) -> Result<&Handle, Failure> {
    outlast(limit, async || context.kv().await).await
}

fn began(store: &str, error: &Error, left: Option<Duration>) -> String {
    let retrying = left.map_or_else(|| "retrying".to_owned(), |left| format!("retrying for {}", seconds(left)));
    let reason = match error.kind() {
        ErrorKind::NoQuorum => "has no quorum",
        ErrorKind::Timeout => "does not reply",
        // Include the message: it may suggest a fix such as TLS, and a retrying command prints no later error.
        _ => return format!("{store} cannot be reached, {retrying}: {}", error.message()),
    };
    format!("{store} {reason}, {retrying}")
}

fn seconds(time: Duration) -> String {
    format!("{:.0} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_reason_and_the_time_left() {
        let refused = io::Error::from(io::ErrorKind::ConnectionRefused);
        let error = Error::new(ErrorKind::Unavailable, format!("no endpoint can be reached: {refused}"));
        let left = Some(Duration::from_millis(8_990));
        assert_eq!(
            began("etcd h", &error, left),
            format!("etcd h cannot be reached, retrying for 9 s: {}", error.message())
        );
        assert_eq!(began("etcd h", &Error::new(ErrorKind::NoQuorum, ""), None), "etcd h has no quorum, retrying");
        let error = Error::new(ErrorKind::Unavailable, "it wants TLS");
        assert_eq!(began("etcd h", &error, None), "etcd h cannot be reached, retrying: it wants TLS");
    }
}
