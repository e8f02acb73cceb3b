//! Builders returned by the methods of [`crate::KvdbExt`]. A builder does nothing until you await it.
//!
//! You can combine conditions and fences, and the call succeeds only if all of them hold. For any other setting, such
//! as a timeout or a watch's starting point, the last value you set is used.

use std::fmt;
use std::pin::Pin;

use crate::{Error, Result};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Returns a future that fails immediately, for errors that are detected before contacting the store.
fn refused<'a, T: Send + 'a>(error: Error) -> Boxed<'a, T> {
    Box::pin(std::future::ready(Err(error)))
}

/// Sets `condition` to `wanted`. Fails if it is already set to a different value, because both could never hold.
fn require<T: PartialEq>(condition: &mut Option<T>, wanted: T, property: &str) -> Result<()> {
    if condition.as_ref().is_some_and(|earlier| *earlier != wanted) {
        return Err(Error::invalid(format!("the conditions require two different {property}s of the key; remove one")));
    }
    *condition = Some(wanted);
    Ok(())
}

macro_rules! shown {
    ($($builder:ident),*) => {$(
        impl<K: ?Sized> fmt::Debug for $builder<'_, K> {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($builder)).field("options", &self.options).finish_non_exhaustive()
            }
        }
    )*};
}

/// Implements `IntoFuture` for a builder. The closure takes the builder and returns the call's boxed future.
macro_rules! awaited {
    ($builder:ident, $output:ty, |$this:ident| $call:expr) => {
        impl<'a, K: Kvdb + ?Sized> IntoFuture for $builder<'a, K> {
            type Output = Result<$output>;
            type IntoFuture = super::Boxed<'a, $output>;

            fn into_future(self) -> Self::IntoFuture {
                let $this = self;
                $call
            }
        }
    };
}

macro_rules! timeout {
    () => {
        timeout! {
            /// Sets the timeout for this call.
            ///
            /// ```
            /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
            /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
            /// # use std::time::Duration;
            /// let banner = kv.get("banner").timeout(Duration::from_millis(200)).await.unwrap_or_default(); // or none
            /// # Ok(()) }
            /// ```
        }
    };
    ($(#[$doc:meta])+) => {
        $(#[$doc])+
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.timeout = Some(timeout);
            self
        }
    };
}

macro_rules! freshness {
    () => {
        /// Allows the read to return stale data. This is the cheapest kind of read.
        ///
        /// ```
        /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
        /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
        /// let jobs = kv.list("jobs").stale().await?; // for a dashboard
        /// let owner = kv.get("jobs/7/owner").await?; // for a decision
        /// # Ok(()) }
        /// ```
        pub fn stale(mut self) -> Self {
            self.options.consistency = Consistency::Stale;
            self
        }

        /// Reads the latest state, even if the store lacks the `LINEARIZABLE_READS` capability. You don't need this
        /// with kvdb's built-in stores.
        pub fn strict(mut self) -> Self {
            self.options.consistency = Consistency::Strict;
            self
        }

        /// Reads the data as of a past revision. This requires the `REVISION_READS` capability.
        pub fn at(mut self, revision: impl Into<Revision>) -> Self {
            self.options.at = Some(revision.into());
            self
        }
    };
}

macro_rules! conditions {
    () => {
        /// Requires that the key has not changed since you read `pair`.
        ///
        /// The call fails with `Modified` if the key has been written since, or with `NotFound` if it has been deleted.
        ///
        /// You can combine conditions. If they contradict each other, for example by requiring two different values,
        /// the call fails with `InvalidArgument`.
        ///
        /// ```
        /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
        /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
        /// let queued = kv.put("job", "queued").await?;
        /// let running = kv.put("job", "running").if_unchanged(&queued).if_value("queued").await?;
        /// kv.put("job", "done").if_created(running.created_index).await?; // still the same job
        /// let late = kv.delete("job").if_revision(running.modified_index).await;
        /// assert_eq!(late.unwrap_err(), ErrorKind::Modified);
        /// # Ok(()) }
        /// ```
        #[doc(alias("cas", "compare_and_swap"))]
        pub fn if_unchanged(self, pair: &KvPair) -> Self {
            self.if_revision(pair.modified_index)
        }

        /// Requires that the key was last written at `revision`.
        ///
        /// The call fails with `Modified` if the revision differs, or with `NotFound` if the key has been deleted.
        pub fn if_revision(mut self, revision: impl Into<Revision>) -> Self {
            let added = super::require(&mut self.options.when.modified, revision.into(), "modified revision");
            self.unless_refused(added)
        }

        /// Makes the call fail with `Modified` if the key has been deleted and recreated since `revision`.
        pub fn if_created(mut self, revision: impl Into<Revision>) -> Self {
            let added = super::require(&mut self.options.when.created, revision.into(), "created revision");
            self.unless_refused(added)
        }

        /// Makes the call fail with `ValueMismatch` if the key's current value differs from `value`.
        pub fn if_value(mut self, value: impl IntoValue) -> Self {
            let added = super::require(&mut self.options.when.value, value.into_value(), "value");
            self.unless_refused(added)
        }

        /// Records the first error from a setter, so that the builder can return it when awaited.
        fn unless_refused(mut self, setter: Result<()>) -> Self {
            if let Err(error) = setter {
                self.refusal.get_or_insert(error.with_key(self.key));
            }
            self
        }

        /// Applies the change only if a lock is still held. Otherwise, the call fails with `LockLost`.
        ///
        /// Pass a [`Fence`], or a reference to a lock guard, job or fence. If you add several fences, all of their
        /// locks must be held.
        ///
        /// ```
        /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
        /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
        /// let lock = kv.lock("report").await?;
        /// kv.put("report", "42 jobs").fenced_by(&lock).await?;
        /// # lock.release().await }
        /// ```
        pub fn fenced_by(mut self, fence: impl Into<Fence>) -> Self {
            fence.into().add_to(&mut self.options.fence);
            self
        }
    };
}

// These modules use the macros above.
mod delete;
mod get;
mod lease;
mod list;
mod lock;
mod put;
mod transact;
mod txn;
mod watch;

pub use delete::{Delete, DeleteTree};
pub use get::Get;
pub use lease::Grant;
pub use list::{Keys, List};
pub use lock::Lock;
pub use put::Put;
pub use transact::Transact;
pub use txn::TxnBuilder;
pub use watch::WatchBuilder;

shown!(Get, Put, Delete, DeleteTree, List, Keys, WatchBuilder, Lock, Grant);
