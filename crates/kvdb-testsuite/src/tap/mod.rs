//! A decorator of a backend that records the engine's calls. On demand it fails calls, breaks feeds or hides history.
//! With it, tests can check what the engine requests from a store.

mod faults;
mod feed;
mod record;
mod tapped;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_core::stream::BoxStream;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::{Backend, Capabilities, Fetched, Handle, Key, KeyRange, Options, Page, Read, Result, Scan};
use kvdb_sim::inject::Injected;

use self::faults::Requests;
use self::tapped::Tapped;
use crate::Ctx;

pub use faults::{Call, Faults};
pub use record::Record;

/// A store with a tap: every call goes through [`Faults`] and is recorded in [`Record`].
///
/// Closing it leaves the real store open, so that several handles can share one.
#[derive(Debug)]
pub struct Tap {
    inner: Injected,
    clamp: Arc<Mutex<Option<Duration>>>,
    /// The faults of calls and feeds.
    pub faults: Faults,
    /// The recorded calls.
    pub record: Record,
}

impl Tap {
    /// A store without faults, until one is switched on.
    pub fn new(store: Arc<dyn Backend>) -> Arc<Self> {
        Self::without(store, Capabilities::empty())
    }

    /// A store without some of its capabilities. Without WATCH_RESUME it has no history: no watch can start in the
    /// past. Without ORDERED_UPDATES its feeds only have the differences between atomic snapshots.
    pub fn without(store: Arc<dyn Backend>, without: Capabilities) -> Arc<Self> {
        let (clamp, faults, record) = (Arc::default(), Faults::default(), Record::default());
        let tapped =
            Tapped { inner: store, without, clamp: Arc::clone(&clamp), faults: faults.share(), record: record.share() };
        let inner = Injected::new(Arc::new(tapped), Arc::new(Requests(faults.share())));
        Arc::new(Self { inner, clamp, faults, record })
    }

    /// Grants this TTL from now on, whatever is requested, as a server with its own limits does.
    pub fn clamp(&self, ttl: Duration) {
        *self.clamp.lock().unwrap_or_else(PoisonError::into_inner) = Some(ttl);
    }

    /// Opens a handle on the test's domain over the store with a tap.
    ///
    /// # Errors
    /// Fails if the store cannot be opened.
    pub async fn open(ctx: &Ctx, options: Options) -> Result<(Handle, Arc<Self>)> {
        Self::new(ctx.backend().await?).serve(ctx, options)
    }

    /// Opens a handle on the test's domain over this tap.
    ///
    /// # Errors
    /// Fails if the options are invalid.
    pub fn serve(self: Arc<Self>, ctx: &Ctx, options: Options) -> Result<(Handle, Arc<Self>)> {
        Ok((ctx.handle(Arc::clone(&self) as Arc<dyn Backend>, ctx.domain(), options)?, self))
    }
}

impl Decorator for Tap {
    fn inner(&self) -> &dyn Backend {
        &self.inner
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        self.record.read();
        self.inner().get(key, read).await
    }

    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        self.record.read();
        self.inner().list(range, scan)
    }
}
