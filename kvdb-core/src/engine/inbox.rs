//! Calls a store's [`Inbox`] with the handle's domain, timeout and retries.

use std::time::Duration;

use futures_core::future::BoxFuture;
use futures_core::stream::BoxStream;

use super::Engine;
use super::core::Core;
use crate::backend::{Inbox, InboxCount, InboxRow};
use crate::{Handle, Key, Operation, Result};

/// The function that moves the rows of the queues in a directory into the store, so that a snapshot has them. The queue registers it.
#[derive(Debug)]
pub struct EmptyInbox(pub for<'a> fn(&'a Handle, &'a str) -> BoxFuture<'a, Result<()>>);

inventory::collect!(EmptyInbox);

/// Like an [`Inbox`], but queues are named relative to the domain.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("DomainInbox")]
pub struct DomainInbox<'a> {
    core: &'a Core,
    store: &'a dyn Inbox,
    timeout: Option<Duration>,
}

impl Engine {
    /// Returns `None` if this kind of store has no inbox.
    #[doc(hidden)]
    pub fn inbox(&self) -> Option<DomainInbox<'_>> {
        Some(DomainInbox { core: &self.core, store: self.core.backend.extras().inbox?, timeout: None })
    }

    /// Moves the rows that wait for the queues in these directories into the store, before `kv` takes a snapshot.
    pub(crate) async fn empty_inbox(&self, kv: &Handle, directories: &[&str], timeout: Option<Duration>) -> Result<()> {
        let Some(inbox) = self.inbox().map(|inbox| DomainInbox { timeout, ..inbox }) else { return Ok(()) };
        let emptying = async {
            for directory in if directories.is_empty() { &[""] } else { directories } {
                let has_rows = inbox.counts(directory).await?.iter().any(|count| count.waiting > 0);
                if let Some(EmptyInbox(empty)) = inventory::iter::<EmptyInbox>().next().filter(|_| has_rows) {
                    empty(kv, directory).await?;
                }
            }
            Ok(())
        };
        emptying.await.map_err(|error| self.core.explain(Operation::Snapshot, "", error))
    }
}

impl DomainInbox<'_> {
    /// See [`Inbox::install`].
    pub async fn install(self, roles: &[&str]) -> Result<String> {
        self.call(|| self.store.install(roles)).await
    }

    /// Counts the rows of the queue `directory`, and of the queues below it.
    pub async fn counts(self, directory: &str) -> Result<Vec<InboxCount>> {
        let directory = self.core.domain.slashes.name(directory);
        let directory = directory.trim_end_matches('/');
        let prefix = self.path(directory);
        let relative = |count: InboxCount| {
            let queue = self.core.domain.relative(&Key::from(count.queue))?.to_string();
            let below = queue.strip_prefix(directory)?;
            (directory.is_empty() || below.is_empty() || below.starts_with('/'))
                .then_some(InboxCount { queue, ..count })
        };
        Ok(self.call(|| self.store.counts(&prefix)).await?.into_iter().filter_map(relative).collect())
    }

    /// See [`Inbox::rows`].
    pub async fn rows(self, queue: &str) -> Result<Vec<InboxRow>> {
        let queue = self.path(queue);
        self.call(|| self.store.rows(&queue)).await
    }

    /// See [`Inbox::reject`].
    pub async fn reject(self, row: i64, reason: &str) -> Result<()> {
        self.call(|| self.store.reject(row, reason)).await
    }

    /// See [`Inbox::arrivals`].
    pub fn arrivals(self, queue: &str) -> BoxStream<'static, ()> {
        self.store.arrivals(&self.path(queue))
    }

    fn path(self, queue: &str) -> String {
        [&super::domain::directory(self.core.domain.name()), queue].concat()
    }

    async fn call<T, F: Future<Output = Result<T>>>(self, request: impl Fn() -> F) -> Result<T> {
        self.core.ensure_open()?;
        self.core
            .within(async { self.core.deadline(self.timeout).read(|| self.core.outages.call(request())).await })
            .await
    }
}
