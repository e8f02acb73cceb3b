//! Lists: pages that all show one revision.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_core::stream::BoxStream;
use futures_util::{StreamExt, stream};

use super::ListedNames;
use crate::engine::core::Core;
use crate::engine::deadline::Deadline;
use crate::types::{Annotation, Annotations};
use crate::{
    Capabilities, Entry, Error, Key, KeyRange, KvAction, KvPair, ListOptions, Operation, Page, Read, Result, Revision,
    Scan, Target,
};

/// One page of a listing, sorted by key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListPage {
    /// The key-value pairs. This is empty if you requested only names or a count.
    pub pairs: Vec<KvPair>,
    /// The key names, if you requested only names.
    pub names: Vec<String>,
    /// The number of keys on this page.
    pub count: u64,
    /// The revision at which all pages of the listing were read.
    pub revision: Revision,
}

/// A complete listing, with all of its pages merged into one.
pub type Listing = ListPage;

/// A stream of a listing's pages. Use [`Pages::collect`] to merge them. Dropping the stream cancels the listing.
#[derive(derive_more::Debug)]
#[debug("Pages(..)")]
pub struct Pages {
    stream: BoxStream<'static, Result<ListPage>>,
}

impl Pages {
    /// Creates `Pages` from a stream. Use this when implementing a wrapper.
    #[must_use]
    pub fn new(stream: BoxStream<'static, Result<ListPage>>) -> Self {
        Self { stream }
    }

    /// Returns the next page.
    ///
    /// An error ends the listing. Later calls return `None`, even if some keys have not been returned yet.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No page is lost if you drop the future.
    pub async fn next(&mut self) -> Option<Result<ListPage>> {
        self.stream.next().await
    }

    /// Reads all remaining pages and merges them into one listing.
    ///
    /// # Errors
    /// If a page cannot be read, returns its error rather than a partial listing. See
    /// [`Kvdb::list_opts`](crate::Kvdb::list_opts) and the [common errors](crate::Kvdb#errors).
    pub async fn collect(mut self) -> Result<Listing> {
        let mut all = ListPage::default();
        while let Some(page) = self.stream.next().await {
            let page = page?;
            all.revision = page.revision;
            all.count += page.count;
            if all.pairs.is_empty() && all.names.is_empty() {
                all.pairs = page.pairs;
                all.names = page.names;
            } else {
                all.pairs.extend(page.pairs);
                all.names.extend(page.names);
            }
        }
        Ok(all)
    }
}

impl Stream for Pages {
    type Item = Result<ListPage>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.stream.poll_next_unpin(context)
    }
}

impl Core {
    pub(crate) fn list_opts(self: &Arc<Self>, target: Target<'_>, options: ListOptions) -> Result<Pages> {
        let pages = self.list(target, options);
        pages.map_err(|error| self.explain(Operation::List, target.name(), error))
    }

    fn list(self: &Arc<Self>, target: Target<'_>, options: ListOptions) -> Result<Pages> {
        self.ensure_open()?;
        if options.at.is_some() {
            self.require(Capabilities::REVISION_READS)?;
        }
        let range = if options.has_listed_bounds {
            self.checked_range(self.domain.untrimmed().range(target)?)?
        } else {
            self.target_range(target)?
        };
        // Count the names here, because the store's count would include hidden keys.
        let names_only = options.keys_only || options.count_only;
        if options.for_backup && (names_only || options.limit.is_some()) {
            return Err(Error::invalid("a list for a backup has all keys and values, so it takes no limit or count"));
        }
        // Without reads at past revisions, a limited list may have to start over. That is only worthwhile if the limit
        // avoids fetching values.
        let at_once = options.limit.filter(|_| !self.has(Capabilities::REVISION_READS));
        let scan = Scan {
            read: Read { at: options.at, consistency: options.consistency },
            keys_only: names_only,
            reverse: options.reverse,
            limit: options.limit.filter(|_| at_once.is_none() || !names_only),
            parents: options.with_parents,
            annotations: options.for_backup.then(Annotations::default),
            ..Scan::default()
        };
        let deadline = self.deadline(options.timeout);
        let per_page = deadline.renewed();
        let pages = self.raw_pages(&range, &scan, deadline);
        // Only kvdb's own recipes use listed bounds, and they start no callbacks.
        let is_whole = options.limit.is_none() && !options.count_only;
        let is_remembered = self.listings.is_some() && is_whole && !options.has_listed_bounds && !options.for_backup;
        let names = is_remembered.then(|| ListedNames::new(range.clone()));
        let core = Arc::clone(self);
        let lister = Lister { core, pages, range, scan, per_page, at_once, returned: 0, hidden: 0, names };
        let count_only = options.count_only;
        let stream = stream::try_unfold(lister, move |mut lister| async move {
            let page = lister.next().await?;
            Ok(page.map(|page| (lister.core.user_page(page, &lister.scan, count_only), lister)))
        });
        let (core, name) = (Arc::clone(self), target.name().to_owned());
        let explained = stream.map(move |page| page.map_err(|error| core.explain(Operation::List, &name, error)));
        Ok(Pages { stream: Box::pin(explained) })
    }

    /// Streams the backend's pages, each with its own deadline. The first page is retried while the store is unreachable.
    pub(crate) fn raw_pages(
        self: &Arc<Self>,
        range: &KeyRange,
        scan: &Scan,
        deadline: Deadline,
    ) -> BoxStream<'static, Result<Page>> {
        let start = (Arc::clone(self), range.clone(), scan.clone(), None::<BoxStream<'static, Result<Page>>>, deadline);
        Box::pin(stream::try_unfold(start, |(core, range, scan, pages, deadline)| async move {
            let (engine, timeout) = (Arc::clone(&core), deadline.limit());
            let next = async move {
                let mut page_deadline = deadline.renewed();
                let (page, pages) = match pages {
                    // Don't retry a later page, because only a new listing could return a consistent revision.
                    Some(mut pages) => {
                        let next = async { pages.next().await.transpose() };
                        (page_deadline.one(next).await?, pages)
                    }
                    None => {
                        page_deadline
                            .read(|| {
                                let mut pages = core.backend.list(&range, &scan);
                                async move { Ok((pages.next().await.transpose()?, pages)) }
                            })
                            .await?
                    }
                };
                core.ensure_open()?;
                if let Some(page) = &page {
                    core.saw(page.revision);
                }
                Ok(page.map(|page| (page, (core, range, scan, Some(pages), deadline))))
            };
            engine.within_for(Operation::List, Some(timeout), next).await
        }))
    }

    /// Lists the whole range as it is now.
    pub(crate) async fn present(self: &Arc<Self>, range: &KeyRange, page: Deadline) -> Result<(Vec<Entry>, Revision)> {
        self.entries(range, &Scan::default(), page).await
    }

    /// Returns the entries of all pages of a scan, and their revision.
    pub(crate) async fn entries(
        self: &Arc<Self>,
        range: &KeyRange,
        scan: &Scan,
        page: Deadline,
    ) -> Result<(Vec<Entry>, Revision)> {
        let mut pages = self.raw_pages(range, scan, page);
        let mut entries = Vec::new();
        let mut revision = Revision::ZERO;
        while let Some(page) = pages.next().await.transpose()? {
            entries.extend(page.entries);
            revision = page.revision;
        }
        Ok((entries, revision))
    }

    fn user_page(&self, page: Page, scan: &Scan, count_only: bool) -> ListPage {
        let revision = page.revision;
        let mut listed = ListPage { revision, ..ListPage::default() };
        if count_only {
            listed.count = page.names.iter().filter(|key| self.domain.relative(key).is_some()).count() as u64;
        } else if scan.keys_only {
            listed.names = page.names.iter().filter_map(|key| self.domain.relative(key)).map(Cow::into_owned).collect();
            listed.count = listed.names.len() as u64;
        } else {
            listed.pairs.reserve_exact(page.entries.len());
            for entry in page.entries {
                let annotation = scan.annotations.as_ref().and_then(|annotations| annotations.of(&entry.key));
                let Some(mut pair) = self.pair(entry, KvAction::Get, revision) else { continue };
                match annotation {
                    Some(Annotation::Flags(flags)) => pair.flags = Some(flags),
                    Some(Annotation::Unlisted) => pair.is_unlisted = true,
                    None => {}
                }
                listed.pairs.push(pair);
            }
            listed.count = listed.pairs.len() as u64;
        }
        listed
    }
}

/// Applies a list's limit. Hidden keys don't count toward the limit, so it may have to fetch more keys.
struct Lister {
    core: Arc<Core>,
    range: KeyRange,
    scan: Scan,
    pages: BoxStream<'static, Result<Page>>,
    per_page: Deadline,
    /// The limit to pass to `read_at_once`, on a store that cannot read past revisions. Cleared by the first read.
    at_once: Option<usize>,
    /// How many keys the backend has returned for the current limit, and how many of them are hidden.
    returned: usize,
    hidden: usize,
    /// The names so far, if the handle remembers this listing.
    names: Option<ListedNames>,
}

impl Lister {
    /// Reads a limited list from a store that cannot read past revisions. If hidden keys use up part of the limit, the
    /// list restarts with a higher limit, because continuing it would read a later state.
    async fn read_at_once(&mut self, limit: usize) -> Result<Vec<Page>> {
        let mut asked = limit;
        loop {
            let (mut pages, mut left, mut returned) = (Vec::new(), limit, 0);
            while let Some(mut page) = self.pages.next().await.transpose()? {
                returned += page.entries.len() + page.names.len();
                let mut fits = |key: &Key| {
                    let fits = left > 0 && self.core.domain.relative(key).is_some();
                    left -= usize::from(fits);
                    fits
                };
                page.entries.retain(|entry| fits(&entry.key));
                page.names.retain(fits);
                pages.push(page);
                if left == 0 {
                    return Ok(pages);
                }
            }
            if self.scan.limit.is_none() || returned < asked {
                return Ok(pages);
            }
            asked = asked.saturating_mul(4).saturating_add(16);
            let scan = Scan { limit: Some(asked), ..self.scan.clone() };
            self.pages = self.core.raw_pages(&self.range, &scan, self.per_page.renewed());
        }
    }

    async fn next(&mut self) -> Result<Option<Page>> {
        if let Some(limit) = self.at_once.take() {
            let pages = self.read_at_once(limit).await?;
            (self.pages, self.scan.limit) = (stream::iter(pages).map(Ok).boxed(), None);
        }
        loop {
            if let Some(page) = self.pages.next().await.transpose()? {
                for key in page.entries.iter().map(|entry| &entry.key).chain(&page.names) {
                    self.returned += 1;
                    self.hidden += usize::from(self.core.domain.relative(key).is_none());
                }
                if let Some(last) = page.entries.last().map(|entry| &entry.key).or(page.names.last()) {
                    self.range = self.range.beyond(last.clone(), self.scan.reverse);
                }
                if let Some(names) = &mut self.names {
                    names.add_page(&page);
                }
                self.scan.read.at = Some(page.revision);
                return Ok(Some(page));
            }
            if let (Some(listings), Some(names), Some(revision)) =
                (&self.core.listings, self.names.take(), self.scan.read.at)
            {
                listings.remember(names, revision);
            }
            if self.hidden == 0 || self.scan.limit != Some(self.returned) {
                return Ok(None);
            }
            // Hidden keys used up part of the limit, so read that many more keys at the same revision.
            self.scan.limit = Some(self.hidden);
            (self.returned, self.hidden) = (0, 0);
            self.pages = self.core.raw_pages(&self.range, &self.scan, self.per_page.renewed());
        }
    }
}
