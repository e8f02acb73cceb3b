//! What the clients of one run have seen, and the checks that compare it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Write as _;

use kvdb_core::Revision;
use tokio::time::Instant;

/// A write to a watched key that the store has acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Written {
    pub(crate) revision: Revision,
    pub(crate) key: String,
    pub(crate) value: String,
}

/// What the current watch of a client has delivered.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) values: BTreeMap<String, String>,
    /// The revision of the last `Synced` or `Resynced`, and the puts since then.
    pub(crate) since: Option<Revision>,
    pub(crate) puts: Vec<Written>,
}

#[derive(Debug)]
pub(crate) struct Ledger {
    began: Instant,
    /// No fault of this run lets two holders overlap (contract 8.5).
    pub(crate) excludes: bool,
    /// No fault of this run loses writes.
    pub(crate) is_durable: bool,
    /// The workloads add no more work.
    pub(crate) is_ending: Cell<bool>,
    numbers: Cell<u64>,
    pub(crate) trace: RefCell<String>,
    /// When each workload of each client has last succeeded.
    pub(crate) succeeded: RefCell<BTreeMap<(&'static str, &'static str), Instant>>,
    /// For each lock, the token of each holder that has not released it, and its last `valid_until`.
    promises: RefCell<BTreeMap<&'static str, BTreeMap<Revision, Instant>>>,
    /// The highest token of each lock.
    tokens: RefCell<BTreeMap<&'static str, Revision>>,
    /// For each lock, the token of the fenced write at each revision.
    fenced: RefCell<BTreeMap<&'static str, BTreeMap<Revision, Revision>>>,
    pub(crate) jobs: RefCell<Vec<String>>,
    /// The least and the most transfers that were committed.
    pub(crate) transfers: Cell<(u64, u64)>,
    pub(crate) writes: RefCell<Vec<Written>>,
    pub(crate) views: RefCell<BTreeMap<&'static str, View>>,
}

impl Ledger {
    pub(crate) fn new(excludes: bool, is_durable: bool) -> Self {
        Self {
            began: Instant::now(),
            excludes,
            is_durable,
            is_ending: Cell::default(),
            numbers: Cell::default(),
            trace: RefCell::default(),
            succeeded: RefCell::default(),
            promises: RefCell::default(),
            tokens: RefCell::default(),
            fenced: RefCell::default(),
            jobs: RefCell::default(),
            transfers: Cell::default(),
            writes: RefCell::default(),
            views: RefCell::default(),
        }
    }

    pub(crate) fn note(&self, client: &str, event: std::fmt::Arguments<'_>) {
        writeln!(self.trace.borrow_mut(), "{:10.3} s  {client}: {event}", self.began.elapsed().as_secs_f64()).unwrap();
    }

    /// Returns a text that no other call returns.
    pub(crate) fn unique(&self) -> String {
        self.numbers.replace(self.numbers.get() + 1).to_string()
    }

    /// Checks a new holder of a lock with this many permits against the other holders.
    pub(crate) fn acquired(&self, lock: &'static str, permits: usize, token: Revision) {
        let promises = self.promises.borrow();
        let others: Vec<_> =
            promises.get(lock).into_iter().flatten().filter(|(_, end)| **end > Instant::now()).collect();
        assert!(!self.excludes || others.len() < permits, "{token} got `{lock}` before the valid_until of {others:?}");
        let highest = self.highest_token(lock);
        assert!(!self.excludes || permits > 1 || token > highest, "`{lock}` had the token {highest}, then {token}");
        self.tokens.borrow_mut().insert(lock, highest.max(token));
    }

    pub(crate) fn highest_token(&self, lock: &str) -> Revision {
        self.tokens.borrow().get(lock).copied().unwrap_or_default()
    }

    pub(crate) fn promise(&self, lock: &'static str, token: Revision, until: std::time::Instant) {
        self.promises.borrow_mut().entry(lock).or_default().insert(token, until.into());
    }

    pub(crate) fn released(&self, lock: &'static str, token: Revision) {
        self.promises.borrow_mut().entry(lock).or_default().remove(&token);
    }

    /// Checks that the store has accepted the fenced writes of a lock in the order of their tokens.
    pub(crate) fn fenced_write(&self, lock: &'static str, token: Revision, at: Revision) {
        let mut fenced = self.fenced.borrow_mut();
        let writes = fenced.entry(lock).or_default();
        writes.insert(at, token);
        assert!(!self.is_durable || writes.values().is_sorted(), "`{lock}` accepted an old token: {writes:?}");
    }
}
