//! Counts and lists keys in several directories with a single request.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::write::mismatched_reply;
use crate::engine::Engine;
use crate::engine::lock::waiter_keys;
use crate::{
    Capabilities, Comparison, Key, KeyRange, KvPair, NativeCompare, NativeOp, NativeResult, NativeSubject, NativeTxn,
    Operation, Result, Scan, Target, TxnResult,
};

/// Several directories and a lock at one revision.
#[derive(Debug)]
pub struct DirectoryScan<const N: usize> {
    /// In the order of the directories.
    pub pages: [DirectoryPage; N],
    /// How many clients hold the lock or wait for it.
    pub lock_waiters: usize,
    /// The keys of each span.
    pub span_keys: Vec<Vec<String>>,
}

/// The first `limit` keys in `start..end`.
#[derive(Debug)]
pub struct KeySpan {
    /// The smallest key to return.
    pub start: String,
    /// The first key after the span.
    pub end: String,
    /// The most keys to return.
    pub limit: usize,
}

/// The part of a directory that a scan reads.
#[derive(Debug)]
pub struct ScannedDirectory<'a> {
    /// It ends with a slash.
    pub prefix: String,
    /// The smallest name to count or return.
    pub first: &'a str,
    /// The greatest name to return.
    pub last: &'a str,
}

/// One directory of a scan.
#[derive(Debug, Default)]
pub struct DirectoryPage {
    /// The number of keys up to and including the name `after`.
    pub count_before: u64,
    /// The next names, sorted and relative to the directory.
    pub names: Vec<String>,
    /// Whether the list reached its limit. Hidden keys count toward the limit.
    pub is_full: bool,
}

impl Engine {
    /// For each directory, counts the keys up to `after` and returns at most `limit` names after it. `lock` must use
    /// the `Kvdb` layout.
    ///
    /// # Errors
    /// Fails if the read fails. Returns `Unsupported` without NATIVE_TXN.
    #[doc(hidden)]
    pub async fn scan_directories<const N: usize>(
        &self,
        directories: &[ScannedDirectory<'_>; N],
        after: Option<&str>,
        limit: usize,
        lock: &str,
        spans: &[KeySpan],
    ) -> Result<DirectoryScan<N>> {
        let core = &self.core;
        let count = |range| NativeOp::List { range, scan: Scan { count_only: true, ..Scan::default() } };
        let scanning = async {
            core.require(Capabilities::NATIVE_TXN)?;
            let mut txn = NativeTxn::default();
            // `after` can be any stored name, even one with slashes that the handle would trim.
            let domain = core.domain.untrimmed();
            for ScannedDirectory { prefix, first, last } in directories {
                let key = |name: &str| domain.key(&format!("{prefix}{name}"));
                let all = KeyRange { start: Bound::Included(key(first)?), end: Bound::Included(key(last)?) };
                let mut range = core.checked_range(all)?;
                if let Some(after) = after {
                    let last = key(after)?;
                    txn.then.push(count(KeyRange { start: range.start.clone(), end: Bound::Included(last.clone()) }));
                    range = range.beyond(last, false);
                }
                if limit > 0 {
                    let scan = Scan { keys_only: true, limit: Some(limit), ..Scan::default() };
                    txn.then.push(NativeOp::List { range, scan });
                }
            }
            txn.then.push(count(waiter_keys(&core.domain.lock_directory(lock)?)));
            for span in spans {
                let scan = Scan { keys_only: true, limit: Some(span.limit), ..Scan::default() };
                let range =
                    core.target_range(Target::Range(Bound::Included(&span.start), Bound::Excluded(&span.end)))?;
                txn.then.push(NativeOp::List { range, scan });
            }
            let reply = core.deadline(None).read(|| core.backend.native_txn(&txn)).await?;
            core.saw(reply.revision);
            let mut results = reply.results.into_iter();
            let mut page = || match results.next() {
                Some(NativeResult::List(page)) => Ok(page),
                _ => Err(mismatched_reply()),
            };
            let mut pages = [(); N].map(|()| DirectoryPage::default());
            for (directory, ScannedDirectory { prefix, .. }) in pages.iter_mut().zip(directories) {
                if after.is_some() {
                    directory.count_before = page()?.count.ok_or_else(mismatched_reply)?;
                }
                if limit > 0 {
                    let keys = page()?.names;
                    let name = |key: &Key| Some(core.domain.relative(key)?.strip_prefix(prefix)?.to_owned());
                    directory.names = keys.iter().filter_map(name).collect();
                    directory.is_full = keys.len() >= limit;
                }
            }
            let lock_waiters = page()?.count.and_then(|count| count.try_into().ok()).ok_or_else(mismatched_reply)?;
            let mut span_keys = Vec::new();
            for _ in spans {
                span_keys
                    .push(page()?.names.iter().filter_map(|key| core.domain.relative(key)).map(String::from).collect());
            }
            Ok(DirectoryScan { pages, lock_waiters, span_keys })
        };
        let name = directories.first().map_or("", |directory| &directory.prefix);
        core.call(Operation::List, name, None, scanning).await
    }

    /// Returns the pairs in `start..end`, or only the first one if they all have leases.
    ///
    /// # Errors
    /// Fails if the transaction fails. Returns `Unsupported` without NATIVE_TXN.
    #[doc(hidden)]
    pub async fn list_unless_leased(&self, start: &str, end: &str) -> Result<Vec<KvPair>> {
        let core = &self.core;
        let list = async {
            core.require(Capabilities::NATIVE_TXN)?;
            let range = core.target_range(Target::Range(Bound::Included(start), Bound::Excluded(end)))?;
            let then = vec![NativeOp::List { range: range.clone(), scan: Scan { limit: Some(1), ..Scan::default() } }];
            let otherwise = vec![NativeOp::List { range: range.clone(), scan: Scan::default() }];
            let is_leased =
                NativeCompare { range, comparison: Comparison::NotEqual, subject: NativeSubject::Lease(None) };
            let txn = NativeTxn { compares: vec![is_leased], then, otherwise, ..NativeTxn::default() };
            match core.run_txn(txn, None, &BTreeMap::new(), &mut core.deadline(None)).await?.results.pop() {
                Some(TxnResult::List(pairs)) => Ok(pairs),
                _ => Ok(Vec::new()),
            }
        };
        core.call(Operation::List, start, None, list).await
    }
}
