//! The builders that the methods of [`crate::KvdbExt`] return. Await a builder to send the call.
//!
//! Conditions and fences add up, and a call succeeds only if all of them hold. Any other setting, such as a timeout or the
//! start of a watch, replaces its earlier value.

use std::fmt;
use std::future::Future;
use std::pin::Pin;

use crate::{Error, Result};

type Boxed<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + Send + 'a>>;

/// Returns a future with an error that is known before anything is sent.
fn refused<'a, T: Send + 'a>(error: Error) -> Boxed<'a, T> {
    Box::pin(std::future::ready(Err(error)))
}

/// Sets a condition on a property of a key. Fails if the call already requires another value, because both cannot hold.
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

/// Makes a builder awaitable. The closure returns the boxed future of its call.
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
            /// Sets how long this call may take.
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
        /// Allows a stale result. The cheapest read.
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

        /// Returns the newest state, also on a store without LINEARIZABLE_READS. The stores of this project do not need it.
        pub fn strict(mut self) -> Self {
            self.options.consistency = Consistency::Strict;
            self
        }

        /// Reads at a past revision (REVISION_READS).
        pub fn at(mut self, revision: impl Into<Revision>) -> Self {
            self.options.at = Some(revision.into());
            self
        }
    };
}

macro_rules! conditions {
    () => {
        /// Fails with `Modified` if the key was written after `pair` was read, and with `NotFound` if it was deleted.
        ///
        /// Conditions can be combined. Two that contradict each other, such as two different values, are `InvalidArgument`.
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

        /// Fails with `Modified` if the last write to the key has another revision, and with `NotFound` if it was deleted.
        pub fn if_revision(mut self, revision: impl Into<Revision>) -> Self {
            let added = super::require(&mut self.options.when.modified, revision.into(), "modified revision");
            self.unless_refused(added)
        }

        /// Fails with `Modified` if the key was deleted and created again after this revision.
        pub fn if_created(mut self, revision: impl Into<Revision>) -> Self {
            let added = super::require(&mut self.options.when.created, revision.into(), "created revision");
            self.unless_refused(added)
        }

        /// Fails with `ValueMismatch` if the key has another value.
        pub fn if_value(mut self, value: impl IntoValue) -> Self {
            let added = super::require(&mut self.options.when.value, value.into_value(), "value");
            self.unless_refused(added)
        }

        /// Keeps the first error of a setter, which the call returns when it is awaited.
        fn unless_refused(mut self, setter: Result<()>) -> Self {
            if let Err(error) = setter {
                self.refusal.get_or_insert(error.with_key(self.key));
            }
            self
        }

        /// Like [`Self::fenced_by`], but only for the guard of a lock.
        #[deprecated(since = "0.1.3", note = "use `fenced_by`")]
        pub fn fence(self, lock: &LockGuard) -> Self {
            self.fenced_by(lock)
        }

        /// Fails with `LockLost` if the lock of this fence is no longer held: a [`Fence`], or `&lock`, `&job`, `&fence`.
        /// If you call this several times, all of the locks must be held.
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
