//! Surveys: the counts and the next names of several directories, in one request.

use std::ops::Bound;

use super::write::mismatched_reply;
use crate::engine::Engine;
use crate::{Capabilities, Key, KeyRange, NativeOp, NativeResult, NativeTxn, Operation, Result, Scan, Target};

/// Several directories and a lock at one revision.
#[derive(Debug)]
pub(crate) struct Survey<const N: usize> {
    /// In the order of the directories.
    pub(crate) parts: [Part; N],
    /// Whether anybody may hold the lock or wait for it.
    pub(crate) has_waiters: bool,
}

/// One directory of a survey.
#[derive(Debug, Default)]
pub(crate) struct Part {
    /// How many keys it has up to the given name, including that one.
    pub(crate) before: u64,
    /// The next names, sorted and relative to the directory.
    pub(crate) names: Vec<String>,
}

impl Engine {
    /// Counts the keys of each directory up to the name `after`, and returns at most `limit` names behind it. The directories end
    /// with a slash, and `lock` has the layout `Kvdb`.
    ///
    /// # Errors
    /// The errors of a list; `Unsupported` without NATIVE_TXN.
    pub(crate) async fn survey<const N: usize>(
        &self,
        directories: [&str; N],
        after: Option<&str>,
        limit: usize,
        lock: &str,
    ) -> Result<Survey<N>> {
        let core = &self.core;
        let count = |range| NativeOp::List { range, scan: Scan { count_only: true, ..Scan::default() } };
        let survey = async {
            core.ensure_open()?;
            core.require(Capabilities::NATIVE_TXN)?;
            let mut txn = NativeTxn::default();
            for directory in directories {
                let mut range = core.target_range(Target::Tree(directory))?;
                if let Some(after) = after {
                    let last = core.domain.key(&format!("{directory}{after}"))?;
                    txn.then.push(count(KeyRange { start: range.start.clone(), end: Bound::Included(last.clone()) }));
                    range = range.beyond(last, false);
                }
                if limit > 0 {
                    let scan = Scan { keys_only: true, limit: Some(limit), ..Scan::default() };
                    txn.then.push(NativeOp::List { range, scan });
                }
            }
            txn.then.push(count(KeyRange::prefix(core.domain.lock_directory(lock)?.as_bytes())));
            let reply = core.deadline(None).read(|| core.backend.native_txn(&txn)).await?;
            core.saw(reply.revision);
            let mut results = reply.results.into_iter();
            let mut page = || match results.next() {
                Some(NativeResult::List(page)) => Ok(page),
                _ => Err(mismatched_reply()),
            };
            let name = |key: &Key| Some(core.domain.relative(key)?.rsplit('/').next()?.to_owned());
            let mut parts = [(); N].map(|()| Part::default());
            for part in &mut parts {
                if after.is_some() {
                    part.before = page()?.count.ok_or_else(mismatched_reply)?;
                }
                if limit > 0 {
                    part.names = page()?.names.iter().filter_map(name).collect();
                }
            }
            Ok(Survey { parts, has_waiters: page()?.count != Some(0) })
        };
        let name = directories.first().copied().unwrap_or_default();
        core.within(survey).await.map_err(|error| core.explain(Operation::List, name, error))
    }
}
