//! Records what a [`Tx`](super::Tx) has read and written so far.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::txn::{self, Span};
use crate::{
    Compare, Comparison, Error, Fence, KeyRange, KvAction, KvPair, Listing, Result, Revision, Txn, TxnOp, key_text,
};

/// The reads and writes of a transaction. All keys are stored names, relative to the domain.
///
/// Only the first read of a key is recorded, whether it came from a get or a list.
///
/// Stores reject a transaction that writes a key twice. Therefore no key in `writes` lies in a deleted span, and no deleted
/// span lies inside another.
#[derive(Debug, Default)]
pub(super) struct Buffer {
    pub(super) reads: BTreeMap<String, Option<KvPair>>,
    /// The directories that have been listed, each with the revision of its listing.
    lists: BTreeMap<String, Revision>,
    /// Puts and deletions of single keys.
    pub(super) writes: BTreeMap<String, TxnOp>,
    deleted_spans: Vec<DeletedSpan>,
    pub(super) fence: Option<Fence>,
    pub(super) ended: bool,
    /// Whether the commit failed because of a conflict with another writer.
    pub(super) conflicted: bool,
}

#[derive(Debug)]
struct DeletedSpan {
    span: Span,
    range: KeyRange,
}

fn contains(range: &KeyRange, key: &str) -> bool {
    key_text::to_bytes(key).is_ok_and(|key| range.contains(&key))
}

impl Buffer {
    /// Returns whether `name` lies in a directory that has been listed, in which case its contents or absence are known.
    pub(super) fn is_listed(&self, name: &str) -> bool {
        self.lists.keys().any(|directory| name.starts_with(directory))
    }

    fn is_in_deleted_span(&self, key: &str) -> bool {
        self.deleted_spans.iter().any(|deleted| contains(&deleted.range, key))
    }

    pub(super) fn record_read(&mut self, key: &str, found: Option<KvPair>) {
        if !self.is_listed(key) {
            self.reads.entry(key.to_owned()).or_insert(found);
        }
    }

    pub(super) fn record_list(&mut self, directory: &str, listing: Listing) {
        if self.is_listed(directory) {
            return;
        }
        for pair in listing.pairs {
            self.record_read(&pair.key.clone(), Some(pair));
        }
        self.lists.insert(directory.to_owned(), listing.revision);
    }

    /// Buffers a put or deletion of one key, replacing any earlier write to that key.
    pub(super) fn write_key(&mut self, key: String, op: TxnOp) -> Result<()> {
        if !self.is_in_deleted_span(&key) {
            self.writes.insert(key, op);
        } else if matches!(op, TxnOp::Put { .. }) {
            let message = "a transaction cannot put a key into a prefix or range that it deletes; delete the other keys \
                           one by one instead";
            return Err(Error::invalid(message).with_key(key));
        }
        Ok(())
    }

    /// Buffers the deletion of a span, replacing any earlier writes inside it.
    pub(super) fn delete_span(&mut self, span: Span, range: KeyRange) {
        if self.deleted_spans.iter().any(|earlier| range.is_inside(&earlier.range)) {
            return;
        }
        self.deleted_spans.retain(|earlier| !earlier.range.is_inside(&range));
        self.writes.retain(|key, _| !contains(&range, key));
        self.deleted_spans.push(DeletedSpan { span, range });
    }

    /// Returns what the transaction knows about a key. The outer `None` means that it has neither read nor written it.
    pub(super) fn known(&self, key: &str) -> Option<Option<KvPair>> {
        let read = self.reads.get(key);
        if let Some(TxnOp::Put { value, ttl, lease, .. }) = self.writes.get(key) {
            let mut pair = read.cloned().flatten().unwrap_or_else(|| KvPair::new(key, Bytes::new()));
            pair.value = value.clone();
            pair.ttl = *ttl;
            pair.lease = lease.clone();
            pair.action = KvAction::Unknown;
            return Some(Some(pair));
        }
        let is_deleted = self.writes.contains_key(key) || self.is_in_deleted_span(key);
        if is_deleted || (read.is_none() && self.is_listed(key)) {
            return Some(None);
        }
        read.cloned()
    }

    /// Returns the pairs in a listed directory, with the transaction's own writes applied.
    pub(super) fn listed_pairs(&self, directory: &str) -> Vec<KvPair> {
        let known = self.reads.keys().chain(self.writes.keys());
        let mut keys: Vec<&String> = known.filter(|key| key.starts_with(directory)).collect();
        keys.sort_by(|one, other| key_text::order(one, other));
        keys.dedup();
        keys.into_iter().filter_map(|key| self.known(key).flatten()).collect()
    }

    /// Returns the keys and directories that were read. If `written` is set, returns only those that the transaction also
    /// writes to.
    pub(super) fn read_names(&self, written: bool) -> BTreeSet<String> {
        let is_written = |key: &str| self.writes.contains_key(key) || self.is_in_deleted_span(key);
        let keys = self.reads.keys().filter(|key| !written || is_written(key));
        let has_write = |directory: &str| {
            self.writes.keys().chain(self.reads.keys()).any(|key| key.starts_with(directory) && is_written(key))
        };
        keys.chain(self.lists.keys().filter(|directory| !written || has_write(directory))).cloned().collect()
    }

    /// Builds the transaction that checks the reads and the fences, and writes nothing.
    pub(super) fn checks(&self) -> Txn {
        let when = self.reads.iter().map(|(key, pair)| match pair {
            Some(pair) => Compare::Modified(key.clone(), Comparison::Equal, pair.modified_index),
            None => Compare::Exists(key.clone(), false),
        });
        let lists = self.lists.iter().map(|(directory, revision)| txn::unwritten_since(directory, *revision));
        Txn { when: when.chain(lists).collect(), fence: self.fence.clone(), ..Txn::default() }
    }

    /// Builds the transaction that `commit` sends, which consists of the checks and the buffered writes.
    pub(super) fn commit(&self) -> Txn {
        let spans = self.deleted_spans.iter().map(|deleted| txn::delete_all(deleted.span.clone()));
        Txn { then: spans.chain(self.writes.values().cloned()).collect(), ..self.checks() }
    }

    /// Builds a transaction that is as large as the commit but never writes: its conditions always hold, and the writes are
    /// in `otherwise`. The engine and the store still check both branches against their limits and the user's permissions.
    pub(super) fn dry_run(&self) -> Txn {
        /// No store reaches this revision, and every store can represent it.
        const UNREACHED: Revision = Revision::new(1 << 62);

        let reads = self.reads.keys().map(|key| txn::modified(key).ne(UNREACHED));
        let lists = self.lists.keys().map(|directory| txn::unwritten_since(directory, UNREACHED));
        let Txn { then, fence, .. } = self.commit();
        Txn { when: reads.chain(lists).collect(), otherwise: then, fence, ..Txn::default() }
    }
}
