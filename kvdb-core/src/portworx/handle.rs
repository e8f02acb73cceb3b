//! The settings and wrappers of a store, as in the Go library.

use std::io::Write as _;
use std::time::Duration;

use super::{FatalErrorCB, WrapperName};
use crate::{Error, Handle, Options, Result};

/// The Go library's methods for a handle's settings. `set_lock_hold_duration` is an inherent method of [`Handle`].
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// kv.set_fatal_cb(std::sync::Arc::new(|error| eprintln!("{error}")));
/// assert_eq!(kv.get_lock_try_duration(), DefaultLockTryDuration);
/// assert!(kv.get_lock_hold_duration().is_zero());
/// # Ok(()) }
/// ```
pub trait Settings {
    /// Sets the callback for failures that no call can report. The callback may call any method, including this one.
    fn set_fatal_cb(&self, callback: FatalErrorCB);

    /// Returns how long a lock may be held before the fatal callback is called. Zero means no limit.
    fn get_lock_hold_duration(&self) -> Duration;

    /// Returns how long to wait for a lock by default.
    fn get_lock_try_duration(&self) -> Duration;
}

impl Settings for Handle {
    fn set_fatal_cb(&self, callback: FatalErrorCB) {
        self.set_fatal_callback(callback);
    }

    fn get_lock_hold_duration(&self) -> Duration {
        self.lock_hold_duration().unwrap_or_default()
    }

    fn get_lock_try_duration(&self) -> Duration {
        self.lock_try_duration()
    }
}

/// Adds a wrapper and returns the handle. The wrapper applies to every clone of the handle, so unlike in the Go
/// library, you don't need to switch to the returned handle.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// let kv = add_wrapper(Wrapper_Log, &kv, &Options::new())?;
/// # kv.put("a", "1", 0).await?; Ok(()) }
/// ```
///
/// # Errors
/// Returns `UnknownWrapper`, listing the known names, if there is no such wrapper, or `InvalidArgument` if the wrapper
/// is already active. It also fails if the wrapper cannot be created from `options`.
pub fn add_wrapper(wrapper: WrapperName, kvdb: &Handle, options: &Options) -> Result<Handle> {
    kvdb.add_wrapper(wrapper, &options.for_local_use())?;
    Ok(kvdb.clone())
}

/// Removes a wrapper and returns the handle. This succeeds even if the wrapper is not active.
///
/// # Errors
/// Returns `UnknownWrapper`, listing the known names, if there is no such wrapper.
pub fn remove_wrapper(wrapper: WrapperName, kvdb: &Handle) -> Result<Handle> {
    kvdb.remove_wrapper(wrapper)?;
    Ok(kvdb.clone())
}

/// Returns the store below the outermost wrapper, or `None` if there is no wrapper.
///
/// The returned handle shares its connection, locks and remaining wrappers with `kvdb`, and closing either closes both.
/// Add and remove wrappers only on `kvdb`. Such changes do not affect the returned handle.
#[must_use]
pub fn wrapped_kvdb(kvdb: &Handle) -> Option<Handle> {
    kvdb.below_outermost()
}

/// Logs the error and **terminates the process** with exit code 2, like the Go function's panic. No destructors run.
///
/// ```
/// use kvdb::portworx::*;
///
/// let fatal: FatalErrorCB = std::sync::Arc::new(LogFatalErrorCB);
/// ```
#[allow(non_snake_case, reason = "this is the name in the Go library")]
pub fn LogFatalErrorCB(error: &Error) {
    tracing::error!(%error, "fatal error");
    // Also write to stderr, because the program may have no tracing subscriber. A closed stderr must not prevent the exit.
    let _ = writeln!(std::io::stderr(), "kvdb: fatal error: {error}");
    std::process::exit(2);
}
