//! Decides how much history the file keeps.
//!
//! The file records each limit that a handle sets, so that a handle without limits, such as a plain command, does not
//! delete the history of an app. A higher limit takes effect when its handle opens the file. A lower one takes effect with
//! that handle's first write, so that a process that only reads deletes nothing. If handles that share the file disagree,
//! the highest limit applies until the owner closes the file.

use std::time::Duration;

use kvdb_mvcc::Retention;
use redb::{ReadableTable as _, Table};
use serde::{Deserialize, Serialize};

use crate::error::Failure;
use crate::format::{META_HISTORY_AGE, META_HISTORY_BYTES, META_HISTORY_REVISIONS};

/// The limits that are set explicitly. In each of them, 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct HistoryLimits {
    pub(crate) revisions: Option<u64>,
    pub(crate) bytes: Option<u64>,
    pub(crate) age_millis: Option<u64>,
}

const DEFAULTS: HistoryLimits = HistoryLimits { revisions: Some(10_000), bytes: Some(64 << 20), age_millis: Some(0) };

/// Orders the values of a limit by how much history they keep.
fn kept(limit: Option<u64>) -> Option<u64> {
    limit.map(|limit| if limit == 0 { u64::MAX } else { limit })
}

impl HistoryLimits {
    pub(crate) fn read(meta: &Table<'_, &str, u128>) -> Result<Self, Failure> {
        let limit = |name| -> Result<_, Failure> {
            let number = meta.get(name)?;
            Ok(number.map(|number| u64::try_from(number.value()).unwrap_or(u64::MAX)))
        };
        Ok(Self {
            revisions: limit(META_HISTORY_REVISIONS)?,
            bytes: limit(META_HISTORY_BYTES)?,
            age_millis: limit(META_HISTORY_AGE)?,
        })
    }

    pub(crate) fn write(self, meta: &mut Table<'_, &str, u128>) -> Result<(), Failure> {
        let limits = [
            (META_HISTORY_REVISIONS, self.revisions),
            (META_HISTORY_BYTES, self.bytes),
            (META_HISTORY_AGE, self.age_millis),
        ];
        for (name, limit) in limits {
            if let Some(limit) = limit {
                meta.insert(name, u128::from(limit))?;
            }
        }
        Ok(())
    }

    fn combine(self, other: Self, choose: impl Fn(Option<u64>, Option<u64>) -> Option<u64>) -> Self {
        Self {
            revisions: choose(self.revisions, other.revisions),
            bytes: choose(self.bytes, other.bytes),
            age_millis: choose(self.age_millis, other.age_millis),
        }
    }

    /// Takes the limits that are not set from `other`.
    fn or(self, other: Self) -> Self {
        self.combine(other, Option::or)
    }

    fn highest(self, other: Self) -> Self {
        self.combine(other, |own, other| if kept(other) > kept(own) { other } else { own })
    }

    /// Takes those limits from `other` that keep more history than the present ones or their defaults.
    pub(crate) fn raised_to(self, other: Self) -> Self {
        other.combine(self.or(DEFAULTS), |new, old| new.filter(|_| kept(new) > kept(old))).or(self)
    }

    fn retention(self) -> Retention {
        let Self { revisions, bytes, age_millis } = self.or(DEFAULTS);
        let age = age_millis.filter(|age| *age > 0).map(Duration::from_millis);
        Retention::new(revisions.unwrap_or_default(), age, bytes.unwrap_or_default())
    }
}

/// The limits of an open file, which the writer thread owns.
#[derive(Debug)]
pub(crate) struct History {
    limits: HistoryLimits,
    /// The limits in the file.
    recorded: HistoryLimits,
    /// The highest limits of the handles that have used the file since it was opened.
    highest: HistoryLimits,
    /// The limits that take effect at the next write.
    deferred: Option<HistoryLimits>,
    /// `None` until the first write.
    retention: Option<Retention>,
}

impl History {
    pub(crate) fn new(recorded: HistoryLimits, own: HistoryLimits) -> Self {
        // Any handle's first write starts pruning, by default with the recorded limits.
        Self { limits: recorded, recorded, highest: own, deferred: Some(HistoryLimits::default()), retention: None }
    }

    /// Raises the limits to those of a peer that has connected.
    pub(crate) fn raise(&mut self, peer: HistoryLimits) {
        self.highest = self.highest.highest(peer);
        let limits = self.limits.raised_to(peer);
        if limits != self.limits && self.retention.is_some() {
            self.retention = Some(limits.retention());
        }
        self.limits = limits;
    }

    /// Lets the next write apply the limits of a handle that is about to write.
    pub(crate) fn defer(&mut self, limits: HistoryLimits) {
        self.deferred = Some(limits.or(self.deferred.unwrap_or_default()));
    }

    pub(crate) const fn has_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Applies the deferred limits, and starts pruning.
    pub(crate) fn apply_deferred(&mut self) {
        let Some(deferred) = self.deferred.take() else { return };
        let limits = deferred.combine(self.highest, Option::and).or(self.limits);
        // A new `Retention` has no samples of the history's age.
        if limits != self.limits || self.retention.is_none() {
            self.retention = Some(limits.retention());
        }
        self.limits = limits;
    }

    pub(crate) const fn retention(&mut self) -> Option<&mut Retention> {
        self.retention.as_mut()
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.limits == self.recorded
    }

    /// Returns the limits, which the caller must write to the file.
    pub(crate) const fn record(&mut self) -> HistoryLimits {
        self.recorded = self.limits;
        self.limits
    }
}
