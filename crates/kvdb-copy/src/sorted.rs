//! Sorted listings that resume after an interruption, and a merge of two such listings.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound;

use kvdb_core::for_recipes::{directory, with};
use kvdb_core::internal::directory_end;
use kvdb_core::{Error, ErrorKind, KvPair, Kvdb, ListOptions, Pages, Result, Retry, Revision, Target, key_text};

/// Lists the keys below a directory in order, one page at a time, so memory use is bounded.
pub(crate) struct Sorted<'a> {
    kv: &'a dyn Kvdb,
    /// The bounds of the directory. `None` is the end of the domain.
    start: String,
    end: Option<String>,
    /// The last key that was returned. A new list starts after it.
    after: Option<String>,
    /// If `options.at` is `None`, each restarted list reads the latest state.
    options: ListOptions,
    pages: Option<Pages>,
    queue: VecDeque<KvPair>,
    ended: bool,
    /// The revision of the last page.
    revision: Revision,
}

impl<'a> Sorted<'a> {
    /// Lists the keys below `prefix` as they are now.
    pub(crate) fn new(kv: &'a dyn Kvdb, prefix: &str) -> Self {
        let start = stored_directory(kv, prefix);
        let end = directory_end(&start);
        let options = with!(ListOptions::default(), has_listed_bounds = true);
        let queue = VecDeque::new();
        Self { kv, start, end, after: None, options, pages: None, queue, ended: false, revision: Revision::ZERO }
    }

    /// Lists only the keys after this one. It may come from another store that names the directory differently, so it can be
    /// out of range.
    pub(crate) fn after(self, key: Option<String>) -> Self {
        let after = key.filter(|key| key_text::order(key, &self.start).is_ge());
        let ended = after.as_ref().is_some_and(|after| !after.starts_with(&self.start));
        Self { after, ended, ..self }
    }

    /// Sets the revision to read at.
    pub(crate) fn at(self, at: Option<Revision>) -> Self {
        Self { options: with!(self.options, at), ..self }
    }

    /// Sets whether only the names are read. The pairs then have nothing but their key.
    pub(crate) fn keys_only(self, keys_only: bool) -> Self {
        Self { options: with!(self.options, keys_only), ..self }
    }

    /// Also lists what a backup has, and the keys that exist only as parents.
    pub(crate) fn for_restore(self) -> Self {
        Self { options: with!(self.options, for_backup = true, with_parents = true), ..self }
    }

    /// Returns the revision of the listing. Unless `at` is set, it is only known after the first read.
    pub(crate) fn revision(&self) -> Revision {
        self.options.at.unwrap_or(self.revision)
    }

    /// Reads the remaining keys at the revision of the first page.
    pub(crate) fn pin(&mut self) {
        self.options.at = Some(self.revision());
    }

    /// Returns the next pair without removing it.
    pub(crate) async fn peek(&mut self) -> Result<Option<&KvPair>> {
        while self.queue.is_empty() && !self.ended {
            self.read().await?;
        }
        Ok(self.queue.front())
    }

    /// Removes the pair that [`Sorted::peek`] returned.
    pub(crate) fn take(&mut self) -> Option<KvPair> {
        let pair = self.queue.pop_front()?;
        if self.queue.is_empty() {
            self.after = Some(pair.key.clone());
        }
        Some(pair)
    }

    /// Removes and returns the next pair.
    pub(crate) async fn pop(&mut self) -> Result<Option<KvPair>> {
        self.peek().await?;
        Ok(self.take())
    }

    /// Reads a page. Some stores end a list after a while, and a connection may break. In either case, a new list
    /// resumes after the last key, provided that the failed list returned at least one page.
    async fn read(&mut self) -> Result<()> {
        let begun = self.pages.is_some();
        match self.page().await {
            Err(error) if begun && may_resume(&error) => self.page().await,
            read => read,
        }
    }

    /// Returns the range of keys that remain to be listed.
    fn rest(&self) -> Target<'_> {
        let end = self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        match (&self.after, self.start.as_str()) {
            (Some(after), _) => Target::Range(Bound::Excluded(after), end),
            (None, "") => Target::Tree(""),
            (None, start) => Target::Range(Bound::Included(start), end),
        }
    }

    /// Counts the remaining keys.
    pub(crate) async fn count(&mut self) -> Result<u64> {
        if self.ended {
            return Ok(0);
        }
        let options = with!(self.options.clone(), count_only = true);
        Ok(self.kv.list_opts(self.rest(), options).await?.collect().await?.count)
    }

    async fn page(&mut self) -> Result<()> {
        let pages = match &mut self.pages {
            Some(pages) => pages,
            None => self.pages.insert(self.kv.list_opts(self.rest(), self.options.clone()).await?),
        };
        // An error ends the list even if keys remain, so the next read must start a new list.
        match pages.next().await.transpose().inspect_err(|_| self.pages = None)? {
            Some(page) => {
                self.revision = page.revision;
                self.queue.extend(page.pairs);
                self.queue.extend(page.names.into_iter().map(|name| KvPair::new(name, "")));
            }
            None => self.ended = true,
        }
        Ok(())
    }
}

/// Returns the prefix that a directory's keys have when this handle lists them.
pub(crate) fn stored_directory(kv: &dyn Kvdb, prefix: &str) -> String {
    directory(&kv.info().stored_name(prefix)).into_owned()
}

fn may_resume(error: &Error) -> bool {
    error.retry() == Retry::Safe || matches!(error.kind(), ErrorKind::Compacted { .. } | ErrorKind::Timeout)
}

/// One step in merging two sorted lists: a key that is in either list or in both.
#[derive(Debug)]
pub(crate) enum Side {
    Left(KvPair),
    Right(KvPair),
    Both(KvPair, KvPair),
}

/// Removes and returns the smallest remaining key of the two lists.
pub(crate) async fn next(left: &mut Sorted<'_>, right: &mut Sorted<'_>) -> Result<Option<Side>> {
    let order = match (left.peek().await?, right.peek().await?) {
        (Some(left), Some(right)) => key_text::order(&left.key, &right.key),
        (Some(_), None) => Ordering::Less,
        (None, _) => Ordering::Greater,
    };
    Ok(match order {
        Ordering::Less => left.take().map(Side::Left),
        Ordering::Greater => right.take().map(Side::Right),
        Ordering::Equal => left.take().zip(right.take()).map(|(left, right)| Side::Both(left, right)),
    })
}
