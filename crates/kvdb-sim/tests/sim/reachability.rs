//! Checks the guarantees that depend on whether a client can reach the store (contract 8.3, 8.16).
//!
//! A run records the outcomes of its calls, and compares them with the simulation's timeline at the end.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use kvdb_core::prelude::*;
use tokio::time::Instant;

use crate::ledger::Ledger;

/// A request that was delayed can still be on its way for this time after its link is healed.
const LONGEST_DELAY: Duration = Duration::from_secs(16);

/// A lock call with a limit that has returned an error.
#[derive(Debug)]
pub(crate) struct FailedWait {
    pub(crate) client: &'static str,
    pub(crate) call: Range<Instant>,
    pub(crate) wait: Duration,
    pub(crate) error: ErrorKind,
}

/// A lock that was still held when its release was due.
#[derive(Debug)]
pub(crate) struct LateRelease {
    pub(crate) client: &'static str,
    pub(crate) name: String,
    /// The time that the release had.
    pub(crate) time: Range<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct Calls {
    pub(crate) failed_waits: RefCell<Vec<FailedWait>>,
    pub(crate) late_releases: RefCell<Vec<LateRelease>>,
}

#[derive(Debug, Default)]
struct Faults {
    outages: Vec<Range<Instant>>,
    /// When the link of each client was cut or slow, or held writes back.
    links: BTreeMap<String, Vec<Range<Instant>>>,
}

impl Faults {
    /// Reads the faults that have ended. At the end of a run, these are all.
    fn read(timeline: &str, began: Instant) -> Self {
        let mut faults = Self::default();
        let mut down_since = None;
        let mut bad_since = BTreeMap::new();
        for line in timeline.lines() {
            let (seconds, event) = line.split_once(" s  ").unwrap();
            let at = began + Duration::from_millis(seconds.trim().replace('.', "").parse().unwrap());
            let client = event.split('"').nth(1).unwrap_or_default();
            match event.split('(').next().unwrap() {
                "outage" => down_since = down_since.or(Some(at)),
                "recover" => faults.outages.extend(down_since.take().map(|since| since..at)),
                "cut" | "delay" | "hold_writes" => {
                    bad_since.entry(client).or_insert(at);
                }
                "heal" => {
                    let bad = bad_since.remove(client).map(|since| since..at);
                    faults.links.entry(client.to_owned()).or_default().extend(bad);
                }
                _ => {}
            }
        }
        faults
    }

    fn is_down_throughout(&self, time: &Range<Instant>) -> bool {
        self.outages.iter().any(|outage| outage.start < time.start && time.end < outage.end)
    }

    fn has_bad_link(&self, client: &str, time: &Range<Instant>) -> bool {
        let mut faults = self.links.get(client).into_iter().flatten();
        faults.any(|fault| fault.start <= time.end && time.start <= fault.end + LONGEST_DELAY)
    }

    fn has_outage(&self, time: &Range<Instant>) -> bool {
        self.outages.iter().any(|outage| outage.start <= time.end && time.start <= outage.end)
    }
}

/// Checks the calls of a whole run. `timeline` is asked for only if there is such a call.
pub(crate) fn check(ledger: &Ledger, timeline: impl FnOnce() -> String) {
    let failed_waits = ledger.calls.failed_waits.borrow();
    let late_releases = ledger.calls.late_releases.borrow();
    if failed_waits.is_empty() && late_releases.is_empty() {
        return;
    }
    let faults = Faults::read(&timeline(), ledger.began);
    for FailedWait { client, call, wait, error } in failed_waits.iter() {
        if !faults.is_down_throughout(&((call.start + *wait).min(call.end)..call.end)) {
            continue;
        }
        let is_right = match error {
            ErrorKind::Unavailable => true,
            // The refusal of the store did not arrive in time.
            ErrorKind::Timeout => faults.has_bad_link(client, call),
            // It had entered the queue before the outage, and the store had ended its lease or lost its key.
            ErrorKind::LockLost => !faults.is_down_throughout(call),
            _ => false,
        };
        let at = call.end - ledger.began;
        assert!(is_right, "the store was down, but a wait of {client} for {wait:?} ended with {error:?} at {at:?}");
    }
    for LateRelease { client, name, time } in late_releases.iter() {
        let at = time.start - ledger.began;
        let has_cause = faults.has_outage(time) || faults.has_bad_link(client, time);
        assert!(has_cause, "{client} could reach the store, but has not released `{name}` after its panic at {at:?}");
    }
}
