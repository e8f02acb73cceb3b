//! The interface for authors of wrappers.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use super::{Attachment, Intercepted};
use crate::{AdminRequest, Error, Kvdb, Operation, Result, Revision};

/// A layer around a store that can be added and removed while calls run.
///
/// After each change, [`Handle`](crate::Handle) puts all its wrappers around the store again. Running calls finish with
/// the old ones. Most wrappers implement [`Interceptor`], which includes this trait.
pub trait Wrapper: fmt::Debug + Send + Sync + 'static {
    /// Returns its name. A handle has at most one wrapper with the same name.
    fn name(&self) -> &'static str;

    /// Returns its place among other wrappers, independent of the order in which they are added.
    fn placement(&self) -> Placement;

    /// Returns the store with this wrapper around it.
    fn wrap(self: Arc<Self>, inner: Arc<dyn Kvdb>) -> Arc<dyn Kvdb>;

    /// Called after it was removed. Calls that it delays must continue.
    fn removed(&self) {}
}

/// The place of a wrapper. The first one is the nearest to the store. Within one place, the order of adding counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Placement {
    /// Changes what is stored.
    Transform,
    /// Repeats or repairs calls that would fail.
    Resilience,
    /// Refuses calls.
    Guard,
    /// Observes calls as the app makes them.
    Observe,
}

/// A call before it runs. It never contains a value.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Call<'a> {
    /// The operation.
    pub operation: Operation,
    /// The key, prefix or lock name. Empty if there is none.
    pub key: &'a str,
    /// The size of the sent values in bytes.
    pub sent: usize,
    /// The request of an `Admin` call.
    pub admin: Option<&'a AdminRequest>,
}

impl<'a> Call<'a> {
    pub(super) const fn new(operation: Operation, key: &'a str) -> Self {
        Self { operation, key, sent: 0, admin: None }
    }
}

/// The result of a call.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct End<'a> {
    /// The error, if it failed.
    pub error: Option<&'a Error>,
    /// The revision of the result, if it has one.
    pub revision: Option<Revision>,
    /// The size of the received values in bytes, if it is known when the call returns.
    pub received: usize,
    /// How often the call was repeated, because the store was unreachable or others wrote at the same time.
    pub retries: u64,
}

/// The decision about a call.
pub enum Before<'a, N> {
    /// Runs the call.
    Go(N),
    /// Returns this error instead.
    Refuse(Error),
    /// Delays the call until this future returns. If it returns an error, the call fails with it.
    Wait(Pin<Box<dyn Future<Output = Result<N>> + Send + 'a>>),
}

impl<N: fmt::Debug> fmt::Debug for Before<'_, N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Go(note) => f.debug_tuple("Go").field(note).finish(),
            Self::Refuse(error) => f.debug_tuple("Refuse").field(error).finish(),
            Self::Wait(_) => f.write_str("Wait(..)"),
        }
    }
}

/// A wrapper that runs code before and after every call.
///
/// The refresh of locks, their keep-alives, and the resumption of watches run below all wrappers, so it does not see them.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # use std::sync::Arc;
/// use kvdb::wrapper::{Before, Call, End, Interceptor, Placement};
///
/// #[derive(Debug)]
/// struct Print;
///
/// impl Interceptor for Print {
///     type Note = ();
///     fn name(&self) -> &'static str { "print" }
///     fn placement(&self) -> Placement { Placement::Observe }
///     fn before<'a>(&'a self, _: &Call<'_>) -> Before<'a, ()> { Before::Go(()) }
///     fn after(&self, (): (), call: &Call<'_>, end: &End<'_>) {
///         println!("{} {}: {:?}", call.operation, call.key, end.error);
///     }
/// }
/// kv.wrap(Arc::new(Print))?;
/// # Ok(()) }
/// ```
pub trait Interceptor: fmt::Debug + Send + Sync + 'static {
    /// Data that is kept from `before` to `after`, such as the start time.
    type Note: Send;

    /// Returns its name.
    fn name(&self) -> &'static str;

    /// Returns its place among other wrappers.
    fn placement(&self) -> Placement;

    /// Decides about a call before it runs.
    fn before<'a>(&'a self, call: &Call<'_>) -> Before<'a, Self::Note>;

    /// Returns the span in which the call runs, for traces. By default it runs in that of the caller.
    fn span(&self, _note: &Self::Note) -> tracing::Span {
        tracing::Span::none()
    }

    /// Called when a watch was opened or a lock was taken. The result is dropped together with the watch, or when the
    /// lock is released or lost. So it can count open watches and held locks.
    fn opened(&self, _call: &Call<'_>) -> Option<Attachment> {
        None
    }

    /// Called when a call has ended. Not called if its future was dropped.
    fn after(&self, note: Self::Note, call: &Call<'_>, end: &End<'_>);

    /// Called after it was removed. Calls that it delays must continue.
    fn removed(&self) {}
}

impl<I: Interceptor> Wrapper for I {
    fn name(&self) -> &'static str {
        Interceptor::name(self)
    }

    fn placement(&self) -> Placement {
        Interceptor::placement(self)
    }

    fn wrap(self: Arc<Self>, inner: Arc<dyn Kvdb>) -> Arc<dyn Kvdb> {
        Arc::new(Intercepted::new(self, inner))
    }

    fn removed(&self) {
        Interceptor::removed(self);
    }
}
