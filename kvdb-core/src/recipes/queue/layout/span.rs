//! Lists a range of a queue's keys, without the foreign keys that lie among them.

use std::ops::Bound;

use super::Layout;
use crate::builders::List;
use crate::{Handle, KvPair, KvdbExt as _, Result};

/// If foreign keys have filled a limited listing, the next one asks for this many times as many keys.
const GROWTH: usize = 16;

/// The half-open key range `start..end`.
#[derive(Debug)]
pub(in crate::recipes::queue) struct Span<'a> {
    pub(super) layout: Layout<'a>,
    pub(in crate::recipes::queue) start: String,
    pub(in crate::recipes::queue) end: String,
}

impl Span<'_> {
    /// Returns all keys, as of one revision.
    pub(in crate::recipes::queue) async fn keys(&self, kv: &Handle) -> Result<Vec<String>> {
        let mut keys = self.list(kv).names().await?;
        keys.retain(|key| self.layout.owns(key));
        Ok(keys)
    }

    /// Returns all pairs, as of one revision.
    pub(in crate::recipes::queue) async fn pairs(&self, kv: &Handle) -> Result<Vec<KvPair>> {
        let mut pairs = self.list(kv).await?;
        pairs.retain(|pair| self.layout.owns(&pair.key));
        Ok(pairs)
    }

    pub(in crate::recipes::queue) async fn first_keys(&self, kv: &Handle, count: usize) -> Result<Vec<String>> {
        self.first(count, |limit| self.list(kv).limit(limit).names(), String::as_str).await
    }

    pub(in crate::recipes::queue) async fn first_pairs(&self, kv: &Handle, count: usize) -> Result<Vec<KvPair>> {
        self.first(count, |limit| self.list(kv).limit(limit).into_future(), |pair| &pair.key).await
    }

    async fn first<T, F: Future<Output = Result<Vec<T>>>>(
        &self,
        count: usize,
        list: impl Fn(usize) -> F,
        key: fn(&T) -> &str,
    ) -> Result<Vec<T>> {
        let mut limit = count;
        loop {
            let mut items = list(limit).await?;
            let reaches_the_end = items.len() < limit;
            items.retain(|item| self.layout.owns(key(item)));
            if reaches_the_end || items.len() >= count {
                items.truncate(count);
                return Ok(items);
            }
            limit = limit.saturating_mul(GROWTH);
        }
    }

    fn list<'a>(&'a self, kv: &'a Handle) -> List<'a, Handle> {
        kv.list_range(Bound::Included(&self.start), Bound::Excluded(&self.end))
    }
}
