use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kvdb_core::{Backend, Error, ErrorKind, KeyRange, Page, Result, Scan};

use super::forward;

/// A store whose lists end with an error after some pages.
#[derive(Debug)]
pub struct BreakLists {
    inner: Arc<dyn Backend>,
    pages: usize,
    kind: ErrorKind,
    /// How many more lists end with an error.
    left: AtomicUsize,
}

impl BreakLists {
    /// Every list ends with an error of this kind after `pages` pages.
    #[must_use]
    pub fn after_pages(inner: Arc<dyn Backend>, pages: usize, kind: ErrorKind) -> Self {
        Self { inner, pages, kind, left: AtomicUsize::new(usize::MAX) }
    }

    /// Limits how many lists end with an error.
    #[must_use]
    pub fn times(self, times: usize) -> Self {
        Self { left: AtomicUsize::new(times), ..self }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Backend for BreakLists {
    fn list(&self, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
        let pages = self.inner.list(range, scan);
        if self.left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_err() {
            return pages;
        }
        let broken = Error::new(self.kind.clone(), "broken off for the test");
        pages.take(self.pages).chain(stream::iter([Err(broken)])).boxed()
    }

    forward! {
        capabilities limits get commit watch grant keep_alive revoke lease_info compact native_txn get_together pin at_once
        admin portworx_lock lock_delay grant_with_delay is_delayed delete_abandoned_lock details close
    }
}
