//! The settings and wrappers of a store, as in the Go library.

use std::io::Write as _;
use std::time::Duration;

use super::{FatalErrorCB, WrapperName};
use crate::{Error, Handle, Options, Result};

/// The settings of the Go library. `set_lock_hold_duration` is a method of the handle itself.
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
    /// Sets the callback for failures that no call can report. It may call anything, including this method.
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

/// Adds a wrapper and returns the handle. Every clone of the handle has the wrapper, too, so it is not necessary to get the
/// store again, as in the Go library.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::portworx::*; let kv = kvdb::connect("mem:").await?;
/// let kv = add_wrapper(Wrapper_Log, &kv, &Options::new())?;
/// # kv.put("a", "1", 0).await?; Ok(()) }
/// ```
///
/// # Errors
/// `UnknownWrapper` with the known names; `InvalidArgument` if the handle has it already.
pub fn add_wrapper(wrapper: WrapperName, kvdb: &Handle, options: &Options) -> Result<Handle> {
    kvdb.add_wrapper(wrapper, &options.for_local_use())?;
    Ok(kvdb.clone())
}

/// Removes a wrapper and returns the handle. It is Ok if the handle does not have it.
///
/// # Errors
/// `UnknownWrapper` with the known names.
pub fn remove_wrapper(wrapper: WrapperName, kvdb: &Handle) -> Result<Handle> {
    kvdb.remove_wrapper(wrapper)?;
    Ok(kvdb.clone())
}

/// Returns the store below the outermost wrapper, or `None` if there is no wrapper.
///
/// The result shares its connection, locks and other wrappers with `kvdb`, and closing one closes both. Add and remove
/// wrappers on `kvdb` only; the result does not follow such changes.
#[must_use]
pub fn wrapped_kvdb(kvdb: &Handle) -> Option<Handle> {
    kvdb.below_outermost()
}

/// Logs the error and **ends the process** with exit code 2, as the panic in the Go function does. No destructor runs.
///
/// ```
/// use kvdb::portworx::*;
///
/// let fatal: FatalErrorCB = std::sync::Arc::new(LogFatalErrorCB);
/// ```
#[allow(non_snake_case, reason = "this is the name in the Go library")]
pub fn LogFatalErrorCB(error: &Error) {
    tracing::error!(%error, "fatal error");
    // The program may have no subscriber. A closed stderr must not prevent the exit.
    let _ = writeln!(std::io::stderr(), "kvdb: fatal error: {error}");
    std::process::exit(2);
}
