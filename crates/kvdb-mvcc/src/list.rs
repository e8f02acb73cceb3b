//! Lists a range in pages that all show the same revision.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures_util::stream;
use kvdb_core::backend::{BoxStream, Error, Gate, Key, KeyRange, Page, Result, Revision, Scan};

use crate::compaction::Pin;
use crate::index::Found;
use crate::mvcc::Payload;
use crate::store::{Store, load};

/// The most rows to read before releasing the lock and yielding to other tasks.
const ROWS: usize = 256;

/// The initial capacity in rows. Most lists are short.
const FIRST_ROWS: usize = 32;

/// Lists a range in pages that all show the same revision. The stream pins that revision for at most [`Store::list_life`].
///
/// The stream ends with `Compacted` or `FutureRevision` when its revision cannot be read, and with `Closed` when the
/// handle is closed.
pub fn list<S: Store>(
    store: Arc<S>,
    gate: Arc<Gate>,
    range: &KeyRange,
    scan: &Scan,
) -> BoxStream<'static, Result<Page>> {
    let mut scan = scan.clone();
    // A page has at least one entry, whatever its limit is.
    scan.page_bytes = scan.page_bytes.max(1);
    let listing = Listing {
        store,
        gate,
        rest: range.clone(),
        done: false,
        left: scan.limit.unwrap_or(usize::MAX),
        scan,
        at: None,
        count: None,
    };
    Box::pin(stream::try_unfold(Some(listing), |listing| async {
        let Some(mut listing) = listing else { return Ok(None) };
        let page = listing.next().await?;
        Ok(Some((page, (!listing.done).then_some(listing))))
    }))
}

struct Listing<S> {
    store: Arc<S>,
    gate: Arc<Gate>,
    /// The rest of the range.
    rest: KeyRange,
    done: bool,
    /// How many entries the limit still allows.
    left: usize,
    scan: Scan,
    /// The revision of all pages, pinned once the index has to be read more than once.
    at: Option<(Revision, Pin)>,
    count: Option<u64>,
}

/// The rows of one read of the index.
struct Rows<V, W> {
    found: Vec<Found<V>>,
    view: W,
    revision: Revision,
    /// The remaining range, or `None` if these rows are the last.
    rest: Option<KeyRange>,
    pin: Option<Pin>,
}

impl<S: Store> Listing<S> {
    async fn next(&mut self) -> Result<Page> {
        self.gate.check()?;
        if self.count.is_none() && (self.scan.total || self.scan.count_only) {
            self.count = Some(self.count().await?);
        }
        let mut page = Page { count: self.count, ..Page::default() };
        if self.scan.count_only || self.left == 0 {
            self.done = true;
            page.revision = self.revision()?;
            return Ok(page);
        }
        let mut size = 0;
        while size < self.scan.page_bytes && !self.done {
            if size > 0 {
                tokio::task::yield_now().await;
            }
            let rows = self.read(self.scan.page_bytes - size)?;
            page.revision = rows.revision;
            self.left -= rows.found.len();
            match rows.rest {
                Some(rest) if self.left > 0 => self.rest = rest,
                _ => self.done = true,
            }
            page.entries.reserve(if self.scan.keys_only { 0 } else { rows.found.len() });
            for found in rows.found {
                size += found.key.len() + found.value.size();
                if self.scan.keys_only {
                    page.names.push(found.key);
                } else {
                    page.entries.push(load(&*self.store, &rows.view, found)?);
                }
            }
            // An empty value under an empty key is a row, too.
            size = size.max(1);
            if let Some(pin) = rows.pin {
                self.at = Some((rows.revision, pin));
            }
        }
        Ok(page)
    }

    /// The revision of a list that shows no rows.
    fn revision(&self) -> Result<Revision> {
        match &self.at {
            Some((revision, _)) => Ok(*revision),
            None => self.store.read(|index, _| {
                let revision = self.shown(index.mvcc.revision());
                index.mvcc.check_readable(revision).map(|()| revision)
            })?,
        }
    }

    /// The revision that the pages show.
    fn shown(&self, current: Revision) -> Revision {
        self.at.as_ref().map_or(self.scan.read.at.unwrap_or(current), |(revision, _)| *revision)
    }

    /// Reads the next rows, stopping after [`ROWS`] rows or about `bytes` bytes.
    fn read(&self, bytes: usize) -> Result<Rows<S::Value, S::View>> {
        let now = self.store.clock().now();
        self.store.read(|index, view| {
            let mvcc = &index.mvcc;
            let revision = self.shown(mvcc.revision());
            mvcc.check_readable(revision)?;
            let limit = ROWS.min(self.left);
            let mut found = Vec::with_capacity(limit.min(FIRST_ROWS));
            let mut size = 0;
            let stopped = mvcc.scan(&self.rest, revision, self.scan.reverse, |key, version| {
                if found.len() >= limit || (size >= bytes && !found.is_empty()) {
                    return ControlFlow::Break(());
                }
                if let Some(row) = index.found(key, version) {
                    size += row.key.len() + row.value.size();
                    found.push(row);
                }
                ControlFlow::Continue(())
            });
            let last: Option<&Found<S::Value>> = found.last().filter(|_| stopped.is_break());
            let rest = last.map(|last| self.rest.beyond(last.key.clone(), self.scan.reverse));
            let more = rest.is_some() && found.len() < self.left && self.at.is_none();
            let pin = more.then(|| mvcc.pins.hold(revision, now.saturating_add(self.store.list_life())));
            Ok(Rows { found, view: view.clone(), revision, rest, pin })
        })?
    }

    /// Counts the whole range at the revision that the pages will show.
    async fn count(&mut self) -> Result<u64> {
        let until = self.store.clock().now().saturating_add(self.store.list_life());
        let (revision, pin) = self.store.read(|index, _| {
            let revision = self.shown(index.mvcc.revision());
            index.mvcc.check_readable(revision)?;
            Ok::<_, Error>((revision, index.mvcc.pins.hold(revision, until)))
        })??;
        self.at = Some((revision, pin));
        let mut rest = Some(self.rest.clone());
        let mut count = 0;
        while let Some(range) = rest {
            let (seen, last) = self.store.read(|index, _| {
                index.mvcc.check_readable(revision)?;
                let mut seen = 0;
                let last: ControlFlow<Key> = index.mvcc.scan(&range, revision, false, |key, _| {
                    seen += 1;
                    // Counting reads no values, so it covers ten times as many rows in the same time.
                    if seen >= 10 * ROWS as u64 { ControlFlow::Break(key.clone()) } else { ControlFlow::Continue(()) }
                });
                Ok::<_, Error>((seen, last.break_value()))
            })??;
            count += seen;
            rest = last.map(|key| range.beyond(key, false));
            if rest.is_some() {
                tokio::task::yield_now().await;
                self.gate.check()?;
            }
        }
        Ok(count)
    }
}
