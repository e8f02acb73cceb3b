//! Lists a range of a queue's keys, without the foreign keys that lie among them.

use std::ops::Bound;

use futures_util::TryFutureExt as _;
use kvdb_core::for_recipes::with;
use kvdb_core::{Handle, KvPair, Kvdb as _, ListOptions, Listing, Pages, Result, Target};

use super::Layout;

/// If unwanted keys have filled a limited listing, the next one asks for this many times as many keys.
const GROWTH: usize = 16;

/// The half-open key range `start..end`.
#[derive(Debug)]
pub(in crate::queue) struct Span<'a> {
    pub(super) layout: Layout<'a>,
    pub(in crate::queue) start: String,
    pub(in crate::queue) end: String,
    /// Which of the keys in the range belong to the span.
    pub(super) keeps: fn(Layout<'_>, &str) -> bool,
}

impl Span<'_> {
    /// Calls `visit` with each key, as of one revision.
    pub(in crate::queue) async fn each_key(&self, kv: &Handle, mut visit: impl FnMut(String)) -> Result<()> {
        let mut pages = self.pages(kv, with!(ListOptions::default(), keys_only = true)).await?;
        while let Some(page) = pages.next().await.transpose()? {
            page.names.into_iter().filter(|key| (self.keeps)(self.layout, key)).for_each(&mut visit);
        }
        Ok(())
    }

    pub(in crate::queue) async fn keys(&self, kv: &Handle) -> Result<Vec<String>> {
        let mut keys = Vec::new();
        self.each_key(kv, |key| keys.push(key)).await.map(|()| keys)
    }

    pub(in crate::queue) async fn count(&self, kv: &Handle) -> Result<u64> {
        let mut count = 0;
        self.each_key(kv, |_| count += 1).await.map(|()| count)
    }

    pub(in crate::queue) async fn pairs(&self, kv: &Handle) -> Result<Vec<KvPair>> {
        let mut pairs = self.listing(kv, ListOptions::default()).await?.pairs;
        pairs.retain(|pair| (self.keeps)(self.layout, &pair.key));
        Ok(pairs)
    }

    pub(in crate::queue) async fn first_keys(&self, kv: &Handle, count: usize) -> Result<Vec<String>> {
        let list = |limit| self.listing(kv, with!(ListOptions::default(), limit, keys_only = true));
        self.first(
            count,
            |limit| list(Some(limit)).map_ok(|listing| listing.names),
            |key| (self.keeps)(self.layout, key),
        )
        .await
    }

    pub(in crate::queue) async fn first_pairs(&self, kv: &Handle, count: usize) -> Result<Vec<KvPair>> {
        self.first_pairs_where(kv, count, |_| true).await
    }

    pub(in crate::queue) async fn first_pairs_where(
        &self,
        kv: &Handle,
        count: usize,
        is_wanted: impl Fn(&KvPair) -> bool,
    ) -> Result<Vec<KvPair>> {
        let list = |limit| self.listing(kv, with!(ListOptions::default(), limit));
        let is_wanted = |pair: &KvPair| (self.keeps)(self.layout, &pair.key) && is_wanted(pair);
        self.first(count, |limit| list(Some(limit)).map_ok(|listing| listing.pairs), is_wanted).await
    }

    async fn first<T, F: Future<Output = Result<Vec<T>>>>(
        &self,
        count: usize,
        list: impl Fn(usize) -> F,
        is_wanted: impl Fn(&T) -> bool,
    ) -> Result<Vec<T>> {
        let mut limit = count;
        loop {
            let mut items = list(limit).await?;
            let reaches_the_end = items.len() < limit;
            items.retain(&is_wanted);
            if reaches_the_end || items.len() >= count {
                items.truncate(count);
                return Ok(items);
            }
            limit = limit.saturating_mul(GROWTH);
        }
    }

    async fn listing(&self, kv: &Handle, options: ListOptions) -> Result<Listing> {
        self.pages(kv, options).await?.collect().await
    }

    async fn pages(&self, kv: &Handle, options: ListOptions) -> Result<Pages> {
        let range = Target::Range(Bound::Included(&self.start), Bound::Excluded(&self.end));
        kv.list_opts(range, with!(options, has_listed_bounds = true)).await
    }
}
