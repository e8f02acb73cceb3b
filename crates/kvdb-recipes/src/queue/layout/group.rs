//! The keys that limit how many jobs of a group run at once (contract 13.47).
//!
//! | key | meaning |
//! |---|---|
//! | `claims/slot-N-gGROUP` | One of the group's slots is taken. It is written and deleted with a claim, and is on the same lease. |
//! | `job-groups/LINE/ID` | The job is *blocked*: it is due, but waits outside `jobs/` for a slot. |
//! | `jobs-waiting/LINE` | The line's *marker*. It exists while the line has jobs, and names the last job that joined. |
//!
//! A *line* has the blocked jobs of one group and priority, and its name is `[high-|low-]gGROUP`.
//!
//! A job's ending only frees its slot, as a crash does. A search compares the markers with the slots, and claims jobs straight from
//! the lines that have a free one. So no ending has to know about the line, and none can strand it.
//!
//! Joining a line and closing it conflict on the marker, because Consul and ZooKeeper can't test that a range is empty.

use std::collections::BTreeMap;

use kvdb_core::for_recipes::{is_group_slot, is_job_id, with};
use kvdb_core::{KvPair, Limits, Txn, txn};

use super::transitions::transition;
use super::{Directory, Layout, Priority, Span, group_of};

/// The bounds of the slots' names in `claims/`.
const FIRST_SLOT: &str = "slot-";
pub(in crate::queue) const AFTER_ALL_SLOTS: &str = "slot.";

/// The conditions and operations that block one job, without its line's marker.
pub(in crate::queue) const OPS_TO_BLOCK: usize = 4;

/// The blocked jobs of one group and priority.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::queue) struct Line(String);

impl Line {
    /// Returns the line that a job would join, or `None` if it has no group.
    pub(in crate::queue) fn of(id: &str) -> Option<Self> {
        Some(Self([Priority::of(id).prefix(), "g", group_of(id)?].concat()))
    }

    pub(super) fn is_name(name: &str) -> bool {
        name.strip_prefix(Priority::of(name).prefix())
            .is_some_and(|group| is_group_slot(&format!("{FIRST_SLOT}0-{group}")))
    }

    /// Returns the id in `LINE/ID`, or `None` for a foreign name.
    pub(super) fn id_in(name: &str) -> Option<&str> {
        let (line, id) = name.split_once('/')?;
        (is_job_id(id) && Self::of(id)?.0 == line).then_some(id)
    }

    pub(in crate::queue) fn priority(&self) -> Priority {
        Priority::of(&self.0)
    }

    pub(in crate::queue) fn group(&self) -> &str {
        self.0.split_at(self.priority().prefix().len() + 1).1
    }
}

/// One of the places in which a group's jobs run.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::queue) struct Slot(String);

impl Slot {
    pub(in crate::queue) fn new(group: &str, number: u32) -> Self {
        Self(format!("{FIRST_SLOT}{number}-g{group}"))
    }

    /// Returns its name in `claims/`.
    pub(in crate::queue) fn name(&self) -> &str {
        &self.0
    }

    pub(in crate::queue) fn group(&self) -> &str {
        group_of(&self.0).unwrap_or_default()
    }

    pub(in crate::queue) fn number(&self) -> u32 {
        self.0.split('-').nth(1).and_then(|number| number.parse().ok()).unwrap_or(u32::MAX)
    }
}

impl<'a> Layout<'a> {
    pub(in crate::queue) fn slot_key(self, slot: &Slot) -> String {
        self.key(Directory::Claims, slot.name())
    }

    pub(in crate::queue) fn slot_of(self, key: &str) -> Option<Slot> {
        self.any_name_in(Directory::Claims, key).filter(|name| is_group_slot(name)).map(|name| Slot(name.to_owned()))
    }

    pub(in crate::queue) fn all_slots(self) -> Span<'a> {
        self.span(Directory::Claims, FIRST_SLOT, AFTER_ALL_SLOTS)
    }

    pub(in crate::queue) fn marker(self, line: &Line) -> String {
        self.key(Directory::Markers, &line.0)
    }

    pub(in crate::queue) fn line_of_marker(self, key: &str) -> Option<Line> {
        self.name_in(Directory::Markers, key).map(|name| Line(name.to_owned()))
    }

    pub(in crate::queue) fn jobs_in(self, Line(line): &Line) -> Span<'a> {
        self.span(
            Directory::Blocked,
            &format!("{line}/{}", super::FIRST_NAME),
            &format!("{line}/{}", super::AFTER_ALL_NAMES),
        )
    }

    /// Returns where a job is stored while it is blocked, or `None` if it has no group.
    pub(in crate::queue) fn blocked_key(self, id: &str) -> Option<String> {
        Some(self.key(Directory::Blocked, &format!("{}/{id}", Line::of(id)?.0)))
    }

    pub(in crate::queue) fn is_blocked(self, key: &str) -> bool {
        self.name_in(Directory::Blocked, key).is_some()
    }

    /// Waiting → blocked, for these stored jobs, whose ids must differ. Returns as few transactions as the limits allow.
    pub(in crate::queue) fn block(self, jobs: &[KvPair], limits: &Limits) -> Vec<Txn> {
        let mut txns = Vec::new();
        let mut jobs = jobs.iter().filter_map(|job| Some((job, self.id_of(&job.key)?))).peekable();
        while jobs.peek().is_some() {
            let mut block = transition();
            let mut markers = BTreeMap::new();
            let mut bytes = 0;
            while let Some((job, id)) = jobs.next_if(|(job, _)| {
                // A job's name occurs in each of its operations, and twice in its line's key.
                bytes += job.value.len() + 2 * OPS_TO_BLOCK * job.key.len();
                let ops = block.when.len() + block.then.len() + markers.len() + OPS_TO_BLOCK + 1;
                markers.is_empty() || (ops <= limits.batch_ops && bytes <= limits.batch_bytes / 2)
            }) {
                let Some((line, key)) = Line::of(id).zip(self.blocked_key(id)) else { continue };
                block.when.push(txn::modified(&job.key).eq(job.modified_index));
                if self.name_in(Directory::Jobs, &job.key).is_some() {
                    block.when.push(txn::absent(self.key(Directory::Claims, id)));
                }
                block.then.extend([txn::delete(&job.key), txn::put(key, job.value.clone())]);
                markers.insert(self.marker(&line), id.to_owned());
            }
            block.then.extend(markers.into_iter().map(|(marker, id)| txn::put(marker, id)));
            txns.push(block);
        }
        txns
    }

    /// Deletes a line's marker, unless a job has joined the line since `marker` was read.
    pub(in crate::queue) fn close_line(marker: &KvPair) -> Txn {
        let when = vec![txn::modified(&marker.key).eq(marker.modified_index)];
        with!(transition(), when, then = vec![txn::delete(&marker.key)])
    }

    /// Writes the missing marker of a line, if the job under `key` is still in it.
    pub(in crate::queue) fn reopen_line(self, line: &Line, key: &str) -> Txn {
        with!(transition(), when = vec![txn::present(key)], then = vec![txn::put(self.marker(line), "")])
    }
}
