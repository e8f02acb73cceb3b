use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{Extras, LockDelay, async_trait};
use kvdb_core::{Backend, Error, Key, LeaseId, Result};
use kvdb_sim::inject::{Call, Injected, Transport, lock_delay};
use tokio::sync::oneshot;

/// The fault of a call.
#[derive(Debug)]
pub enum Fault {
    /// No fault.
    None,
    /// The call waits for this time, then continues.
    Delay(Duration),
    /// The call reaches the store, but its reply never arrives.
    Swallow,
    /// The call never reaches the store, and no reply arrives.
    Stall,
    /// The call never reaches the store. It returns this error.
    Refuse(Error),
    /// The store processes the call, but it returns this error.
    LoseReply(Error),
    /// The call fails immediately, but a commit or native transaction still reaches the store once the test signals
    /// `go`. `done` is signalled afterwards. Other calls never reach the store, and neither does a write whose `go`
    /// sender is dropped.
    Late {
        /// The error.
        result: Error,
        /// Lets the call reach the store.
        go: oneshot::Receiver<()>,
        /// Sent when the store has processed it.
        done: oneshot::Sender<()>,
    },
}

impl Fault {
    async fn apply(self, is_write: bool, request: BoxFuture<'static, ()>) -> Result<()> {
        match self {
            Self::None => request.map(Ok).await,
            Self::Delay(time) => {
                tokio::time::sleep(time).await;
                request.map(Ok).await
            }
            Self::Swallow => {
                request.await;
                std::future::pending().await
            }
            Self::Stall => std::future::pending().await,
            Self::Late { result, go, done } if is_write => {
                tokio::spawn(async move {
                    if go.await.is_ok() {
                        request.await;
                        let _ = done.send(());
                    }
                });
                Err(result)
            }
            Self::Refuse(error) | Self::Late { result: error, .. } => Err(error),
            Self::LoseReply(error) => {
                request.await;
                Err(error)
            }
        }
    }
}

type Plan = Box<dyn FnMut(&Call) -> Fault + Send>;

/// Records each call, and gives it the fault that the plan returns.
struct Planned {
    plan: Mutex<Plan>,
    calls: Arc<Mutex<Vec<Call>>>,
}

/// Shows no calls, because they can contain secrets.
impl fmt::Debug for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Planned")
    }
}

impl Transport for Planned {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        let fault = self.plan.lock().unwrap_or_else(PoisonError::into_inner)(&call);
        let is_write = matches!(call, Call::Commit(_) | Call::NativeTxn(_));
        self.calls.lock().unwrap_or_else(PoisonError::into_inner).push(call);
        fault.apply(is_write, request).boxed()
    }
}

/// A store whose calls are recorded, and can be delayed, lost or refused. The fault of a list applies to its first page.
pub struct Faulty {
    inner: Injected,
    store: Arc<dyn Backend>,
    calls: Arc<Mutex<Vec<Call>>>,
}

impl fmt::Debug for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Faulty({:?})", self.store)
    }
}

impl Faulty {
    /// `plan` returns the fault of each call before it is made.
    pub fn new(inner: Arc<dyn Backend>, plan: impl FnMut(&Call) -> Fault + Send + 'static) -> Self {
        let calls = Arc::default();
        let planned = Planned { plan: Mutex::new(Box::new(plan)), calls: Arc::clone(&calls) };
        Self { inner: Injected::new(Arc::clone(&inner), Arc::new(planned)), store: inner, calls }
    }

    /// A store without faults. All calls are recorded.
    #[must_use]
    pub fn recording(inner: Arc<dyn Backend>) -> Self {
        Self::new(inner, |_| Fault::None)
    }

    /// The recorded calls, in order.
    #[must_use]
    pub fn calls(&self) -> Arc<Mutex<Vec<Call>>> {
        Arc::clone(&self.calls)
    }
}

impl Decorator for Faulty {
    fn inner(&self) -> &dyn Backend {
        &self.inner
    }

    fn extras(&self) -> Extras<'_> {
        let extras = Backend::extras(&self.inner);
        Extras { lock_delay: extras.lock_delay.map(|_| self as _), ..extras }
    }
}

#[async_trait]
impl LockDelay for Faulty {
    fn longest_delay(&self) -> Duration {
        self.inner.longest_delay()
    }

    async fn grant_with_delay(&self, ttl: Duration) -> Result<(LeaseId, Duration)> {
        self.inner.grant_with_delay(ttl).await
    }

    /// This call has no faults and is not recorded, so that a [`Call::Get`] is always a read of the key.
    async fn is_delayed(&self, key: &Key) -> Result<bool> {
        lock_delay(&*self.store)?.is_delayed(key).await
    }
}
