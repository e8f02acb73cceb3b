//! Paginated lists. All pages are read at the first page's revision. No transaction stays open between pages.

use std::sync::Arc;

use futures_core::stream::BoxStream;
use futures_util::stream::{self, StreamExt};
use kvdb_core::{KeyRange, Page, Result, Revision, Scan};
use kvdb_net::{ByAge, compacted, successor};
use tokio_postgres::types::Type;

use crate::call::{Bounds, Call, ReplyRow, bigint, bounds, number};
use crate::connection::client::Client;
use crate::error::unexpected;
use crate::keys::program::{COUNT, flags, limit, page};

/// The maximum number of keys per page.
const ROWS: i64 = 1_000;

struct Listing {
    client: Arc<Client>,
    scan: Scan,
    /// The keys that remain to be read.
    rest: Bounds,
    /// How many entries may still be returned.
    left: Option<i64>,
    /// The revision of the first page. `None` until that page is read.
    revision: Option<Revision>,
    /// The range's key count, set by the first page.
    count: Option<i64>,
}

pub(crate) fn list(client: &Arc<Client>, range: &KeyRange, scan: &Scan) -> BoxStream<'static, Result<Page>> {
    let client = Arc::clone(client);
    let listing =
        Listing { client, scan: scan.clone(), rest: bounds(range), left: limit(scan), revision: None, count: None };
    stream::try_unfold(Some(listing), |listing| async {
        let Some(mut listing) = listing else { return Ok(None) };
        let (page, more) = listing.next().await?;
        Ok(Some((page, more.then_some(listing))))
    })
    .boxed()
}

impl Listing {
    /// Reads a page. Returns whether there may be more.
    async fn next(&mut self) -> Result<(Page, bool)> {
        let is_first = self.revision.is_none();
        let at = self.revision.or(self.scan.read.at);
        let limit = self.left.map_or(ROWS, |left| left.min(ROWS));
        // Only the first page counts the keys in the range.
        let flags = if is_first { flags(&self.scan) } else { flags(&self.scan) & !COUNT };
        let call = Call::new("list")
            .bounds(&self.rest)
            .number(at.map(number))
            .flag(!is_first)
            .number(limit)
            .number(bigint(self.scan.page_bytes.max(1)))
            .flag(self.scan.reverse)
            .with(flags, Type::INT4)
            .only_by_age(1, ByAge::of(&self.scan).filter(|_| is_first));
        let mut rows = self.client.ask(call).await?.into_iter();
        let now = rows.next().ok_or_else(unexpected)?.horizon()?;
        let revision = match self.revision {
            None => now.readable(at)?,
            // A running list can continue until its rows are pruned.
            Some(revision) if revision < now.pruned || revision > now.newest => return Err(compacted(now.oldest)),
            Some(revision) => revision,
        };
        let last = rows.next_back().ok_or_else(unexpected)?;
        let rows: Vec<ReplyRow> = rows.collect();
        if is_first {
            self.revision = Some(revision);
            self.count = last.number;
        }
        self.left = self.left.map(|left| left - bigint(rows.len()));
        if let Some(key) = rows.last().and_then(|row| row.key.as_ref()) {
            if self.scan.reverse {
                self.rest.until = key.as_bytes().to_vec();
            } else {
                self.rest.first = successor(key.as_bytes());
            }
        }
        Ok((page(rows, &self.scan, self.count, revision), last.part != 0 && self.left != Some(0)))
    }
}
