use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use futures_util::future::{self, BoxFuture};
use kvdb_core::{Error, ErrorKind, Retry};
use kvdb_sim::inject::{self, Transport};
use tokio::sync::watch;

/// A point in a backend call at which a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// Before a read.
    Get,
    /// Before a list.
    List,
    /// Before a commit.
    Commit,
    /// After the store has committed, before the engine gets the reply.
    CommitReply,
    /// Before a watch is registered.
    Watch,
    /// Before a lease is granted.
    Grant,
    /// After the store has granted the lease, before the engine gets the reply.
    GrantReply,
    /// Before a keep-alive.
    KeepAlive,
    /// Before a revocation.
    Revoke,
    /// Before a compaction.
    Compact,
}

impl Call {
    const ALL: [Self; 10] = [
        Self::Get,
        Self::List,
        Self::Commit,
        Self::CommitReply,
        Self::Watch,
        Self::Grant,
        Self::GrantReply,
        Self::KeepAlive,
        Self::Revoke,
        Self::Compact,
    ];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Returns `Unavailable` at once.
    Refuse,
    /// Returns `Unavailable` this many more times.
    RefuseNext(usize),
    /// Does not return while the fault is on.
    Stall,
}

/// Which calls fail now, and the switch that breaks the open feeds.
#[derive(Debug)]
pub struct Faults {
    calls: Arc<Mutex<BTreeMap<Call, Fault>>>,
    changed: watch::Sender<u64>,
    breaks: watch::Sender<u64>,
    held: watch::Sender<bool>,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            calls: Arc::default(),
            changed: watch::Sender::new(0),
            breaks: watch::Sender::new(0),
            held: watch::Sender::new(false),
        }
    }
}

/// Returns the error of a call. If only the reply is lost, the store has processed the call, so the error is ambiguous.
fn broken_connection(call: Call) -> Error {
    let retry = match call {
        Call::CommitReply | Call::GrantReply => Retry::Ambiguous,
        _ => Retry::Safe,
    };
    Error::new(ErrorKind::Unavailable, "the connection is cut").with_retry(retry)
}

impl Faults {
    /// Returns another reference to the same faults.
    pub(super) fn share(&self) -> Self {
        Self {
            calls: Arc::clone(&self.calls),
            changed: self.changed.clone(),
            breaks: self.breaks.clone(),
            held: self.held.clone(),
        }
    }

    fn calls(&self) -> MutexGuard<'_, BTreeMap<Call, Fault>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, calls: &[Call], fault: Option<Fault>) {
        for call in calls {
            match fault {
                Some(fault) => self.calls().insert(*call, fault),
                None => self.calls().remove(call),
            };
        }
        self.changed.send_modify(|count| *count += 1);
    }

    /// Makes these calls return `Unavailable` from now on.
    pub fn refuse_from_now(&self, calls: &[Call]) {
        self.set(calls, Some(Fault::Refuse));
    }

    /// Makes this call return `Unavailable` `times` times.
    pub fn refuse_next(&self, call: Call, times: usize) {
        self.set(&[call], Some(Fault::RefuseNext(times)));
    }

    /// Makes these calls hang from now on, until they are healed.
    pub fn stall(&self, calls: &[Call]) {
        self.set(calls, Some(Fault::Stall));
    }

    /// Makes every call return `Unavailable`, and breaks every feed.
    pub fn die(&self) {
        self.refuse_from_now(&Call::ALL);
        self.break_feeds();
    }

    /// Makes every call hang until it is healed. The feeds stay open but deliver nothing.
    pub fn stall_all(&self) {
        self.stall(&Call::ALL);
    }

    /// Makes these calls work again.
    pub fn heal(&self, calls: &[Call]) {
        self.set(calls, None);
    }

    /// Makes all calls work again.
    pub fn revive(&self) {
        self.heal(&Call::ALL);
    }

    /// Ends every open feed with `Unavailable`.
    pub fn break_feeds(&self) {
        self.breaks.send_modify(|count| *count += 1);
    }

    /// With `held`, open feeds deliver nothing until this is called with `false`.
    pub fn hold_feeds(&self, held: bool) {
        self.held.send_replace(held);
    }

    pub(super) fn on_hold(&self) -> watch::Receiver<bool> {
        self.held.subscribe()
    }

    pub(super) fn on_break(&self) -> watch::Receiver<u64> {
        self.breaks.subscribe()
    }

    /// Returns an error if a fault is currently set for `call`. For callers that cannot wait.
    fn refuse(&self, call: Call) -> Option<Error> {
        self.calls().contains_key(&call).then(|| broken_connection(call))
    }

    /// Lets a call continue, refuses it, or waits until it is healed.
    pub(super) async fn pass(&self, call: Call) -> Result<(), Error> {
        let mut changed = self.changed.subscribe();
        loop {
            let fault = {
                let mut calls = self.calls();
                let fault = calls.get(&call).copied();
                match fault {
                    Some(Fault::RefuseNext(0 | 1)) => drop(calls.remove(&call)),
                    Some(Fault::RefuseNext(times)) => drop(calls.insert(call, Fault::RefuseNext(times - 1))),
                    _ => {}
                }
                fault
            };
            match fault {
                None => return Ok(()),
                Some(Fault::Refuse | Fault::RefuseNext(_)) => return Err(broken_connection(call)),
                Some(Fault::Stall) => changed.changed().await.map_err(|_| broken_connection(call))?,
            }
        }
    }
}

/// The transport of a tap. It applies the faults that come before a call.
#[derive(Debug)]
pub(super) struct Requests(pub(super) Faults);

impl Transport for Requests {
    fn carry(&self, call: inject::Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<(), Error>> {
        use inject::Call as Made;
        let point = match call {
            Made::Get(_) => Call::Get,
            Made::Commit(_) | Made::NativeTxn(_) => Call::Commit,
            Made::Watch(_) => Call::Watch,
            Made::Grant(_) => Call::Grant,
            Made::KeepAlive(_) => Call::KeepAlive,
            Made::Revoke(_) => Call::Revoke,
            Made::Compact(_) => Call::Compact,
            Made::List(_) => match self.0.refuse(Call::List) {
                Some(error) => return future::err(error).boxed(),
                None => return request.map(Ok).boxed(),
            },
            Made::LeaseInfo(_) | Made::Admin | Made::Close => return request.map(Ok).boxed(),
        };
        let faults = self.0.share();
        Box::pin(async move {
            faults.pass(point).await?;
            request.map(Ok).await
        })
    }
}
