//! Snapshots: a [`Core`] over the store at one revision, which refuses all writes (contract 9.1 to 9.5).

use std::fmt;
use std::sync::{Arc, OnceLock};

use futures_util::StreamExt;

use super::core::Core;
use super::domain::directory;
use super::keys::ListedNames;
use crate::types::{Annotation, Annotations, GoStore};
use crate::{Capabilities, Entry, KeyRange, KvPair, Operation, Read, Result, Revision, Scan, SnapshotOptions, Target};

mod frozen;

use frozen::{Base, Frozen, cover_of, outside, read_only, within, without_overlaps};

/// The page size in bytes for copying the store. Pages are large because the whole copy is in memory anyway, and some
/// stores recount the rest of the range for each page. etcd returns 16,000 keys in one page.
const COPIED_PAGE: usize = 16 << 20;

/// A read-only [`Kvdb`](crate::Kvdb) that shows the store as it was at one revision.
///
/// Under the prefixes you requested, a snapshot includes every write up to that revision and none after it, so repeated
/// reads return the same result. A read outside those prefixes fails with `InvalidArgument`. A wider list, such as
/// `list("")`, returns the keys that the snapshot has.
///
/// If the store can pin its history, taking a snapshot is almost free. Such a snapshot retains that history until it is
/// dropped, and stops working when the store's handle is closed. On other stores, a snapshot is an in-memory copy.
///
/// ```
/// # #[tokio::main] async fn main() -> kvdb::Result<()> {
/// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
/// let pair = kv.put("config/a", "1").await?;
/// let snapshot = kv.snapshot(&["config"]).await?;
/// kv.delete("config/a").await?;
/// assert_eq!(snapshot.get("config/a").await?.unwrap().text(), Some("1"));
/// assert!(snapshot.revision() >= pair.modified_index);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Snapshot {
    revision: Revision,
    /// The ranges that were read after `revision`. Only a snapshot that is not consistent has any.
    later_reads: Vec<LaterRead>,
    /// The portworx/kvdb store whose key format `snap_put` follows.
    go_store: GoStore,
    frozen: Frozen,
    /// The directories that the snapshot has in full, or `None` if it has other keys too.
    directories: Option<Vec<String>>,
    store: Arc<Core>,
    /// Created by the first read, so that taking a snapshot only costs a pin.
    core: Arc<OnceLock<Arc<Core>>>,
}

/// A snapshot range that was read at a later revision than the snapshot's own.
#[derive(Clone, Debug)]
pub(crate) struct LaterRead {
    pub(crate) range: KeyRange,
    pub(crate) revision: Revision,
}

/// The ranges of a snapshot, read into memory.
#[derive(Default)]
struct Copied {
    revision: Revision,
    later_reads: Vec<LaterRead>,
    entries: Vec<Entry>,
    annotations: Annotations,
}

impl Snapshot {
    pub(crate) fn later_reads(&self) -> &[LaterRead] {
        &self.later_reads
    }

    /// Makes the snapshot behave like one of portworx/kvdb: [`Snapshot::snap_put`] stores keys in that library's format,
    /// and keys outside the prefixes are absent.
    pub(crate) fn like_portworx(mut self) -> Self {
        self.frozen.answer_for_all_keys();
        Self { go_store: GoStore::of(self.store.name), core: Arc::default(), ..self }
    }

    /// Marks this snapshot as taken of `source`, so that it refuses the reads that `source` refuses.
    pub(super) fn taken_of(mut self, source: &Self) -> Self {
        self.frozen.narrow_to(&source.frozen);
        Self { directories: None, store: Arc::clone(&source.store), ..self }
    }

    pub(super) fn directories(&self) -> Option<&[String]> {
        self.directories.as_deref()
    }

    pub(super) fn store(&self) -> &Core {
        &self.store
    }

    pub(super) fn core(&self) -> &Arc<Core> {
        self.core.get_or_init(|| Arc::new(self.store.over(Arc::new(self.frozen.clone()))))
    }

    pub(super) fn refuse<T>(&self, operation: Operation, key: &str) -> Result<T> {
        Err(self.store.explain(operation, key, read_only()))
    }

    /// Returns the revision at which the snapshot was taken.
    ///
    /// If the snapshot is not [consistent](SnapshotOptions::consistent), it includes every write up to this revision,
    /// but may also include some later ones.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Inserts `pair` into the snapshot, keeping its value and revisions. The store itself is not modified.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> kvdb::Result<()> {
    /// # use kvdb::prelude::*; let kv = kvdb::connect("mem:").await?;
    /// let snapshot = kv.snapshot(&["config"]).await?;
    /// snapshot.snap_put(&KvPair::new("config/a", "1"))?; // to try a change before it is made
    /// assert_eq!((snapshot.count("config").await?, kv.count("config").await?), (1, 0));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the key is invalid.
    pub fn snap_put(&self, pair: &KvPair) -> Result<()> {
        self.frozen.put(Entry {
            key: self.store.domain.key(&self.go_store.stored(&pair.key))?,
            value: pair.value.clone(),
            created: pair.created_index,
            modified: pair.modified_index,
            version: pair.version,
            lease: pair.lease.clone(),
            ttl: pair.ttl,
        });
        Ok(())
    }

    /// Returns a range's entries as the store had them, including hidden keys, as the starting state for a watch.
    pub(crate) async fn entries(&self, range: &KeyRange) -> Result<Vec<Entry>> {
        if !self.frozen.covers(range) {
            return Err(outside());
        }
        self.frozen.entries(range).await
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("revision", &self.revision)
            .field("backend", &self.store.name)
            .finish_non_exhaustive()
    }
}

impl Core {
    pub(crate) async fn snapshot(self: &Arc<Self>, prefixes: &[&str], options: SnapshotOptions) -> Result<Snapshot> {
        let target = if options.text_prefixes { Target::TextPrefix } else { Target::Tree };
        let mut ranges = prefixes
            .iter()
            .map(|prefix| self.target_range(target(prefix)).map_err(|error| error.with_key(*prefix)))
            .collect::<Result<Vec<_>>>()?;
        if options.with_keys && !options.text_prefixes {
            for name in prefixes.iter().filter(|name| !name.is_empty() && !name.ends_with('/')) {
                ranges.push(self.target_range(Target::Key(name))?);
            }
        }
        if ranges.is_empty() {
            ranges.push(self.target_range(Target::Tree(""))?);
        }
        let ranges = without_overlaps(ranges);
        let mut later_reads = Vec::new();
        if options.at.is_some() {
            self.require(Capabilities::REVISION_READS)?;
        }
        let pin = if options.at.is_none() { self.backend.pin() } else { None };
        let (revision, base) = match pin {
            Some(pin) => (pin.revision, Base::Pinned { backend: Arc::clone(&self.backend), pin }),
            None => {
                let mut copied = self.copy(&ranges, &options).await?;
                let annotations = copied.annotations;
                let is_unlisted = |entry: &mut Entry| annotations.of(&entry.key) == Some(Annotation::Unlisted);
                let unlisted = copied.entries.extract_if(.., is_unlisted).collect();
                if let Some(listings) = &self.listings {
                    for range in &ranges {
                        let mut names = ListedNames::new(range.clone());
                        names.add_entries(copied.entries.iter().filter(|entry| range.contains(entry.key.as_bytes())));
                        listings.remember(names, copied.revision);
                    }
                }
                later_reads = copied.later_reads;
                (copied.revision, Base::Copied { entries: copied.entries, unlisted, annotations })
            }
        };
        let frozen = Frozen::new(&*self.backend, revision, ranges, base);
        let store = Arc::clone(self);
        let names = if prefixes.is_empty() { &[""] } else { prefixes };
        let directories = (!options.text_prefixes && !options.with_keys)
            .then(|| names.iter().map(|name| directory(&self.domain.slashes.name(name)).into_owned()).collect());
        Ok(Snapshot {
            revision,
            later_reads,
            go_store: GoStore::Other,
            frozen,
            directories,
            store,
            core: Arc::default(),
        })
    }

    /// Copies all ranges at one revision, using reads at a past revision if the store supports them, or else one list
    /// that covers all ranges. Without `consistent`, each range is read at the latest revision, and the first read
    /// determines the snapshot's revision.
    async fn copy(self: &Arc<Self>, ranges: &[KeyRange], options: &SnapshotOptions) -> Result<Copied> {
        let reads_past = self.has(Capabilities::REVISION_READS);
        let cover;
        let listed = if !options.consistent || reads_past || ranges.len() == 1 {
            ranges
        } else {
            self.require(Capabilities::ATOMIC_LIST)?;
            cover = [cover_of(ranges)];
            &cover
        };
        let mut copied = Copied::default();
        for (index, range) in listed.iter().enumerate() {
            let at = options.at.or((options.consistent && reads_past && index > 0).then_some(copied.revision));
            let wanted = if listed.len() == ranges.len() { Vec::new() } else { ranges.to_vec() };
            let read = Read { at, ..Read::default() };
            let annotations = Some(copied.annotations.clone());
            let scan = Scan { read, page_bytes: COPIED_PAGE, wanted, annotations, ..Scan::default() };
            let mut pages = self.raw_pages(range, &scan, self.deadline(options.timeout));
            let mut revision = None;
            while let Some(page) = pages.next().await.transpose()? {
                revision.get_or_insert(page.revision);
                if listed.len() != ranges.len() {
                    copied.entries.extend(page.entries.into_iter().filter(|entry| within(ranges, &entry.key)));
                } else if copied.entries.is_empty() {
                    // Most snapshots are one page, which need not be copied.
                    copied.entries = page.entries;
                } else {
                    copied.entries.extend(page.entries);
                }
            }
            let revision = options.at.or(revision).unwrap_or_default();
            if index == 0 {
                copied.revision = revision;
            } else if revision > copied.revision {
                copied.later_reads.push(LaterRead { range: range.clone(), revision });
            }
        }
        Ok(copied)
    }
}
