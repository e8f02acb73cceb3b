//! Opens a connection to a host name, without counting the lookup against `dial_timeout`.
//!
//! If the HTTP client has no idle connection, it opens one inside the request's future. It offers no way to pass data between
//! the request, its connector and its resolver, so this module uses task-local values. If another connection becomes idle
//! first, the request takes it, and the new one is finished in the background. Only an error from the connector therefore
//! proves that a request was not sent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvdb_net::ConnectError;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tower::BoxError;

use crate::connection::agent::RECONSIDER;
use crate::connection::host::Host;

tokio::task_local! {
    /// The addresses for the connection that is being opened.
    pub(super) static ADDRESSES: Vec<SocketAddr>;
    static DIALER: Dialer;
}

/// What a request is waiting for. A slow lookup is no reason to distrust the open connections.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Step {
    Lookup,
    Agent,
}

/// Connects a request with the lookup that it may start.
#[derive(Clone)]
pub(super) struct Dialer {
    purpose: Purpose,
    /// Has a receiver while the request is pending.
    step: watch::Sender<Step>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    /// The lookup is abandoned at the call's deadline, or if another host is more promising.
    Call,
    /// A probe or a survey. The lookup runs to its end, so that even calls with a short timeout eventually find a connection.
    Background,
}

impl Dialer {
    pub(super) fn new(purpose: Purpose) -> Self {
        Self { purpose, step: watch::Sender::new(Step::Agent) }
    }

    pub(super) async fn send(self, request: reqwest::RequestBuilder) -> reqwest::Result<reqwest::Response> {
        let _pending = self.step.subscribe();
        DIALER.scope(self, request.send()).await
    }

    pub(super) fn step(&self) -> Step {
        *self.step.borrow()
    }

    pub(super) async fn until_resolved(&self) {
        let _ = self.step.subscribe().wait_for(|step| *step == Step::Agent).await;
    }
}

/// Resolves the host, and then gives `connecting` the whole `dial_timeout`.
pub(super) async fn dial<T>(
    host: Arc<Host>,
    dial_timeout: Duration,
    connecting: BoxFuture<'static, Result<T, BoxError>>,
) -> Result<T, BoxError> {
    let Dialer { purpose, step } = DIALER.try_with(Dialer::clone)?;
    step.send_replace(Step::Lookup);
    let spare = host.spare_lookups.try_acquire();
    let bypassed = async {
        let error = until_bypassed(&host, dial_timeout).await;
        // If the request has found another connection, nothing is left to move, and the next request needs this one.
        if step.is_closed() {
            std::future::pending::<()>().await;
        }
        error
    };
    let addresses = tokio::select! {
        biased;
        error = host.lookups.until_late(1), if purpose == Purpose::Call => return Err(error.into()),
        addresses = host.lookups.resolve(&host.endpoint) => addresses?,
        error = bypassed, if purpose == Purpose::Call => return Err(error.into()),
        // Otherwise, a busy handle would leave one lookup behind for each of its requests.
        () = step.closed(), if spare.is_err() => return Err("the request has found another connection".into()),
    };
    drop(spare);
    step.send_replace(Step::Agent);
    let connected = timeout(dial_timeout, ADDRESSES.scope(addresses, connecting)).await;
    connected.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))?
}

/// Waits until a request should try the other hosts instead of waiting for this one's lookup.
async fn until_bypassed(host: &Host, dial_timeout: Duration) -> ConnectError {
    let other_is_resolved = async {
        sleep(dial_timeout).await;
        while host.other_lookups.iter().all(|lookups| lookups.unanswered(1, Duration::ZERO).is_some()) {
            sleep(RECONSIDER).await;
        }
    };
    tokio::select! {
        () = host.replaced.notified() => {}
        () = other_is_resolved => {}
    }
    host.lookups.until_unanswered(1, Duration::ZERO).await
}
