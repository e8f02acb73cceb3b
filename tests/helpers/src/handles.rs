//! Opens handles for tests. Unless a test sets its own timeout, calls get one that is long enough for a busy machine.

use std::sync::Arc;

use kvdb_core::{Backend, Handle, Options, Result};

use crate::wait::LIMIT;

/// Adds the long timeout to options that have none.
#[must_use]
pub fn with_long_timeout(options: Options) -> Options {
    if options.get("timeout").is_none() { options.timeout(LIMIT) } else { options }
}

/// As [`Handle::open`], with the long timeout.
///
/// # Errors
/// If the domain or an option is invalid.
pub fn open_handle(name: &'static str, backend: Arc<dyn Backend>, domain: &str, options: &Options) -> Result<Handle> {
    Handle::open(name, backend, domain, &with_long_timeout(options.clone()))
}

/// Lets a connection to etcd survive a stall of the machine, unless the options set its limits. By default they are 2 s.
#[must_use]
pub fn with_long_etcd_timeouts(mut options: Options) -> Options {
    for name in ["dial_timeout", "keep_alive_timeout"] {
        if options.get(name).is_none() {
            options = options.set(name, LIMIT.as_secs());
        }
    }
    options
}
