use std::ops::Bound;
use std::time::Duration;

use crate::{Consistency, KeyRange, KvPair, Kvdb, ListOptions, Listing, Pages, Result, Revision, Target, key_text};

/// A builder for listing key-value pairs, returned by [`KvdbExt::list`](crate::KvdbExt::list).
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # for key in ["jobs/1", "jobs/2", "jobs/3"] { kv.put(key, "").await?; }
/// let newest = kv.list("jobs").reverse().limit(1).await?;
/// assert_eq!(newest[0].key, "jobs/3");
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct List<'a, K: ?Sized> {
    kv: &'a K,
    target: Target<'a>,
    pub(super) options: ListOptions,
}

impl<'a, K: Kvdb + ?Sized> List<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, target: Target<'a>) -> Self {
        Self { kv, target, options: ListOptions::default() }
    }

    /// Sets the maximum number of pairs to return.
    pub fn limit(mut self, limit: usize) -> Self {
        self.options.limit = Some(limit);
        self
    }

    /// Lists the pairs in descending key order.
    pub fn reverse(mut self) -> Self {
        self.options.reverse = true;
        self
    }

    freshness!();
    timeout! {
        /// Sets the timeout for fetching each page. Long lists are fetched in several pages.
    }

    /// Returns the pairs one page at a time, which keeps memory use low for long lists.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let mut pages = kv.list("jobs").pages().await?;
    /// while let Some(page) = pages.next().await.transpose()? {
    ///     println!("{} more", page.pairs.len());
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the underlying [`Kvdb::list_opts`] read fails. See [`crate::Kvdb`] for the errors common to all calls.
    #[doc(alias("paging", "paginate"))]
    pub async fn pages(self) -> Result<Pages> {
        self.kv.list_opts(self.target, self.options).await
    }

    /// Returns the pairs along with the revision at which they were read.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let listing = kv.list("jobs").listing().await?;
    /// let changes = kv.watch_tree("jobs").after(listing.revision).await?; // misses nothing
    /// # drop(changes); Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the underlying [`Kvdb::list_opts`] read fails. See [`crate::Kvdb`] for the errors common to all calls.
    pub async fn listing(self) -> Result<Listing> {
        self.pages().await?.collect().await
    }

    /// Returns the keys without their values.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// kv.put("jobs/1", "a long value").await?;
    /// assert_eq!(kv.list("jobs").names().await?, ["jobs/1"]);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the underlying [`Kvdb::list_opts`] read fails. See [`crate::Kvdb`] for the errors common to all calls.
    pub async fn names(mut self) -> Result<Vec<String>> {
        self.options.keys_only = true;
        Ok(self.listing().await?.names)
    }

    /// Counts the keys. Note that this downloads every key's name.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// println!("about {} jobs", kv.list("jobs").stale().count().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if the underlying [`Kvdb::list_opts`] read fails. See [`crate::Kvdb`] for the errors common to all calls.
    pub async fn count(mut self) -> Result<u64> {
        self.options.count_only = true;
        Ok(self.listing().await?.count)
    }
}

awaited!(List, Vec<KvPair>, |list| Box::pin(async move { Ok(list.listing().await?.pairs) }));

/// A builder for listing the names one level below a prefix, returned by [`KvdbExt::keys`](crate::KvdbExt::keys).
///
/// Each name ends before the next separator, but a leading separator is part of the name. For example, the keys
/// `/svc/web` and `svc/web` yield the names `/svc` and `svc`.
///
/// To list the next level, append a name to the prefix, adding a separator between them unless the prefix already ends
/// with one.
///
/// If a key consists only of the prefix and its trailing separator, it has no name and is omitted. Use [`List`] to see
/// it.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// # for key in ["eu:paris:1", "eu:rome:1"] { kv.put(key, "").await?; }
/// assert_eq!(kv.keys("eu").separator(":").await?, ["paris", "rome"]);
/// # Ok(()) }
/// ```
#[must_use = "a builder does nothing until it is awaited"]
pub struct Keys<'a, K: ?Sized> {
    kv: &'a K,
    prefix: &'a str,
    separator: &'a str,
    pub(super) options: ListOptions,
}

impl<'a, K: Kvdb + ?Sized> Keys<'a, K> {
    pub(in crate::ext) fn new(kv: &'a K, prefix: &'a str) -> Self {
        Self { kv, prefix, separator: "/", options: ListOptions { keys_only: true, ..ListOptions::default() } }
    }

    /// Sets the string that separates levels. The default is `/`.
    pub fn separator(mut self, separator: &'a str) -> Self {
        self.separator = if separator.is_empty() { "/" } else { separator };
        self
    }

    freshness!();
    timeout! {
        /// Sets the timeout for fetching each page. Long lists are fetched in several pages.
    }

    async fn names(self) -> Result<Vec<String>> {
        let slashes = self.kv.info().slashes;
        let mut start = match self.separator {
            "/" => slashes.name(self.prefix).into_owned(),
            _ => slashes.bound(self.prefix).to_owned(),
        };
        if !start.is_empty() && !start.ends_with(self.separator) {
            start.push_str(self.separator);
        }
        let end;
        let target = if self.separator == "/" {
            Target::Tree(self.prefix)
        } else {
            end = after_prefix(&start)?;
            let first = if start.is_empty() { Bound::Unbounded } else { Bound::Included(start.as_str()) };
            Target::Range(first, end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
        };
        let names = self.kv.list_opts(target, self.options).await?.collect().await?.names;
        let mut first_level: Vec<&str> =
            names.iter().filter_map(|name| first_name(name.strip_prefix(start.as_str())?, self.separator)).collect();
        first_level.sort_unstable_by(|one, other| key_text::order(one, other));
        first_level.dedup();
        Ok(first_level.into_iter().map(str::to_owned).collect())
    }
}

/// Returns the first level of `rest`, which ends at the first separator after the first character. For example, `/a/b`
/// yields `/a`, so a name is never empty. Returns `None` if `rest` is empty.
fn first_name<'k>(rest: &'k str, separator: &str) -> Option<&'k str> {
    let first = rest.chars().next()?.len_utf8();
    let end = rest.get(first..)?.find(separator).map_or(rest.len(), |at| first + at);
    rest.get(..end)
}

/// Returns the exclusive upper bound of the keys that begin with `prefix`, or `None` if they have no upper bound.
fn after_prefix(prefix: &str) -> Result<Option<String>> {
    Ok(match KeyRange::prefix(&key_text::to_bytes(prefix)?).end {
        Bound::Excluded(end) => Some(end.to_string()),
        _ => None,
    })
}

awaited!(Keys, Vec<String>, |keys| Box::pin(keys.names()));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_ends_at_the_first_separator_behind_its_first_character() {
        for (rest, separator, name) in [
            ("a", "/", Some("a")),
            ("a/b/c", "/", Some("a")),
            ("/a/b", "/", Some("/a")),
            ("//a", "/", Some("/")),
            ("/", "/", Some("/")),
            ("ä/", "/", Some("ä")),
            ("::a::b", "::", Some("::a")),
            ("", "/", None),
        ] {
            assert_eq!(first_name(rest, separator), name, "{rest:?}");
        }
    }

    #[test]
    fn the_bound_behind_a_prefix_is_above_all_its_keys() {
        assert_eq!(after_prefix("a:").unwrap().as_deref(), Some("a;"));
        assert_eq!(after_prefix("").unwrap(), None);
        let end = after_prefix("a\u{bf}").unwrap().unwrap();
        assert_eq!(&*key_text::to_bytes(&end).unwrap(), b"a\xc2\xc0");
    }
}
