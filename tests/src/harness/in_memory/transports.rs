//! Provides transports that inject faults the simulator doesn't have, such as lagging members and leases that end
//! early.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::{self, BoxFuture};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use kvdb::sim::inject::{Call, Injected, Transport};
use kvdb_core::{Backend, Changes, Error, ErrorKind, Feed, Result, Revision, WatchSpec};
use kvdb_testsuite::tap::Tap;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// Lowers a count. Returns false if it is already zero.
pub(crate) fn count_down(count: &AtomicUsize) -> bool {
    count.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok()
}

/// What a watch delivers instead of the store's changes, and its revision if that is not the store's.
type Replacement = (Option<Revision>, BoxStream<'static, Result<Changes>>);

/// The members of a store, which decide what a watch delivers.
pub(crate) struct Members {
    store: Mutex<Arc<dyn Backend>>,
    lagging: AtomicUsize,
    next_feeds: Arc<Mutex<VecDeque<Replacement>>>,
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Members")
    }
}

impl Members {
    pub(crate) fn of(store: Arc<dyn Backend>) -> (Arc<Self>, Arc<dyn Backend>) {
        let members = Self { store: Mutex::new(Arc::clone(&store)), lagging: 0.into(), next_feeds: Arc::default() };
        let members = Arc::new(members);
        (Arc::clone(&members), Arc::new(Injected::new(store, members)))
    }

    /// Replaces the store with an older state of it: an empty one.
    pub(crate) fn restore(&self) {
        *self.store.lock().unwrap() = super::backend();
    }

    /// Sends the next `watches` to a member that has only revision 1.
    pub(crate) fn lag(&self, watches: usize) {
        self.lagging.store(watches, Ordering::SeqCst);
    }

    /// Makes the next watch deliver what the test sends. The watch ends when the sender is dropped.
    pub(crate) fn script(&self) -> UnboundedSender<Changes> {
        let (sender, mut receiver) = unbounded_channel();
        let changes = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
        self.next_feeds.lock().unwrap().push_back((None, changes.boxed()));
        sender
    }

    /// Drops the scripts that no watch has used yet.
    pub(crate) fn drop_scripts(&self) {
        self.next_feeds.lock().unwrap().clear();
    }
}

impl Transport for Members {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        let current = Revision::new(1);
        let spec = match call {
            Call::Watch(spec) if count_down(&self.lagging) => spec,
            _ => return request.map(Ok).boxed(),
        };
        if spec.after.is_some() {
            return future::err(Error::new(ErrorKind::FutureRevision { current }, "not yet")).boxed();
        }
        let (store, next_feeds) = (Arc::clone(&self.store.lock().unwrap()), Arc::clone(&self.next_feeds));
        Box::pin(async move {
            let behind = store.watch(&WatchSpec::new(spec.range, Some(current), false)).await?;
            next_feeds.lock().unwrap().push_front((Some(current), behind.changes));
            request.map(Ok).await
        })
    }

    fn feed(&self, feed: Feed) -> Feed {
        let Some((revision, changes)) = self.next_feeds.lock().unwrap().pop_front() else { return feed };
        Feed { revision: revision.unwrap_or(feed.revision), changes }
    }

    fn redirect(&self) -> Option<Arc<dyn Backend>> {
        Some(Arc::clone(&self.store.lock().unwrap()))
    }
}

/// Ends leases before the reply to their grant arrives.
#[derive(Debug)]
pub(crate) struct ShortLeases {
    store: Arc<Tap>,
    left: AtomicUsize,
}

impl ShortLeases {
    pub(crate) fn of(store: Arc<dyn Backend>) -> (Arc<Self>, Arc<dyn Backend>) {
        let store = Tap::new(store);
        let leases = Arc::new(Self { store: Arc::clone(&store), left: 0.into() });
        (Arc::clone(&leases), Arc::new(Injected::new(store, leases)))
    }

    pub(crate) fn end_next(&self, leases: usize) {
        self.left.store(leases, Ordering::SeqCst);
    }
}

impl Transport for ShortLeases {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        let (store, is_short) = (Arc::clone(&self.store), matches!(call, Call::Grant(_)) && count_down(&self.left));
        Box::pin(async move {
            request.await;
            if is_short {
                let (lease, _) = store.record.grants().pop().expect("the grant has succeeded");
                store.revoke(&lease).await?;
            }
            Ok(())
        })
    }
}
