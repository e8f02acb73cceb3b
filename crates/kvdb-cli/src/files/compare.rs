//! Compares the keys of an import with those in the store.

use std::iter::Peekable;
use std::ops::Bound;
use std::vec;

use futures_util::{StreamExt as _, stream};
use kvdb::backend::details;
use kvdb::internal::comparison_options;
use kvdb::prelude::*;
use kvdb::{Capabilities, Pages, key_text};

use super::Item;
use crate::dry_run::Change;
use crate::failure::Failure;

/// The number of concurrent single-key reads. A page is only worth fetching if it replaces at least this many reads.
const READS: usize = 16;

/// How many keys to read individually after a page turned out not to be worth fetching.
const AFTER_POOR_PAGE: usize = 1_000;

/// The size of an import, and the end of its key range.
#[derive(Debug, Default)]
pub(crate) struct Extent {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// The last key that is UTF-8.
    last: String,
}

impl Extent {
    /// Counts an item. Items must be added in sorted order.
    pub(crate) fn add(&mut self, item: &Item) {
        self.keys += 1;
        self.bytes += item.bytes;
        if is_utf8(&item.key) {
            self.last.clone_from(&item.key);
        }
    }
}

/// Returns whether a key is UTF-8. Non-UTF-8 keys sort differently in the store than in their text form.
fn is_utf8(key: &str) -> bool {
    key_text::to_bytes(key).is_ok_and(|bytes| *bytes == *key.as_bytes())
}

#[derive(Clone, Copy)]
pub(crate) enum Compared<'a> {
    Differs(Change),
    Equals(&'a KvPair),
}

/// Calls `each` for every item, with the change that an import would make or the pair that has its value already.
/// The items are sorted.
///
/// Lists the key range that the items span. Where that range holds mostly unrelated keys, reads the items individually.
pub(crate) async fn compare(
    kv: &Handle,
    mut items: impl Iterator<Item = Result<Item, Failure>>,
    extent: &Extent,
    mut each: impl FnMut(&Item, Compared<'_>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let has_flags = kv.info().has_detail(details::KEY_FLAGS);
    // `consul kv export` shows zero for any key whose flags nobody needs, so zero is no reason to overwrite a key.
    let sets_flags = |item: &Item| has_flags && item.flags > Some(0);
    let mut report = |item: &Item, found: Option<KvPair>| match found {
        None => each(item, Compared::Differs(Change::Create)),
        Some(pair) if sets_flags(item) && pair.flags != item.flags => each(item, Compared::Differs(Change::Overwrite)),
        Some(pair) if pair.value.len() as u64 != item.bytes || pair.value != item.value()? => {
            each(item, Compared::Differs(Change::Overwrite))
        }
        Some(pair) => each(item, Compared::Equals(&pair)),
    };
    let mut listed = Listed { kv, last: &extent.last, pages: None, page: Vec::new().into_iter().peekable(), uses: 0 };
    while let Some(item) = items.next().transpose()? {
        let single = if extent.keys <= READS as u64 {
            READS
        } else if !is_utf8(&item.key) {
            1
        } else if let Lookup::Known(found) = listed.find(&item.key).await? {
            report(&item, found)?;
            continue;
        } else {
            AFTER_POOR_PAGE
        };
        let reads = std::iter::once(Ok(item)).chain(items.by_ref()).take(single).map(|item| async move {
            let item: Item = item?;
            let found = match sets_flags(&item) {
                true => kv.list_opts(Target::Key(&item.key), comparison_options()).await?.collect().await?.pairs.pop(),
                false => kv.get(&item.key).await?,
            };
            Ok::<_, Failure>((item, found))
        });
        let mut reads = stream::iter(reads).buffered(READS);
        while let Some((item, found)) = reads.next().await.transpose()? {
            report(&item, found)?;
        }
    }
    Ok(())
}

#[allow(clippy::large_enum_variant, reason = "it is only returned")]
enum Lookup {
    Known(Option<KvPair>),
    /// The listing was abandoned because it contained too few of the wanted keys.
    TooSparse,
}

/// A list that advances with the keys that are looked up.
struct Listed<'a> {
    kv: &'a Handle,
    last: &'a str,
    pages: Option<Pages>,
    /// The rest of the current page.
    page: Peekable<vec::IntoIter<KvPair>>,
    /// How many keys were looked up in that page.
    uses: usize,
}

impl Listed<'_> {
    /// Looks up a key, which must sort after all keys that were looked up before.
    async fn find(&mut self, key: &str) -> Result<Lookup, Failure> {
        loop {
            while self.page.next_if(|pair| pair.key.as_str() < key || !is_utf8(&pair.key)).is_some() {}
            if self.page.peek().is_some() {
                self.uses += 1;
                return Ok(Lookup::Known(self.page.next_if(|pair| pair.key == key)));
            }
            let is_first = self.pages.is_none();
            let pages = match &mut self.pages {
                Some(pages) => pages,
                none => {
                    let range = Target::Range(Bound::Included(key), Bound::Included(self.last));
                    // Fuse the stream, because it is polled again after it has ended.
                    let pages = self.kv.list_opts(range, comparison_options()).await?;
                    none.insert(Pages::new(pages.fuse().boxed()))
                }
            };
            let Some(page) = pages.next().await.transpose()? else { return Ok(Lookup::Known(None)) };
            // Without past revisions, a store reads the whole range for each listing, so restarting would cost more.
            if !is_first && self.uses < READS && self.kv.capabilities().contains(Capabilities::REVISION_READS) {
                self.pages = None;
                return Ok(Lookup::TooSparse);
            }
            (self.page, self.uses) = (page.pairs.into_iter().peekable(), 0);
        }
    }
}
