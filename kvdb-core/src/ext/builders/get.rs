use std::time::Duration;

use crate::{Consistency, GetOptions, KvPair, Kvdb, Result, Revision};

/// A builder for reading a key, returned by [`KvdbExt::get`](crate::KvdbExt::get).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let old = kv.put("a", "1").await?;
/// kv.put("a", "2").await?;
/// assert_eq!(kv.get("a").at(old.modified_index).await?.unwrap().text(), Some("1"));
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct Get<'a, K: ?Sized> {
    kv: &'a K,
    key: &'a str,
    pub(super) options: GetOptions,
}

impl<'a, K: Kvdb + ?Sized> Get<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, key: &'a str) -> Self {
        Self { kv, key, options: GetOptions::default() }
    }

    freshness!();
    timeout!();
}

awaited!(Get, Option<KvPair>, |get| get.kv.get_opts(get.key, get.options));
