//! Contract chapter 9: snapshots, the updates collector and dumps. Each snapshot test runs against every kind of
//! snapshot: a pin on the store, a copy read at a past revision, and a copy read with a single list.

mod collector;
mod content;
mod onward;
mod prefixes;
mod readonly;
mod writers;

use std::sync::Arc;

use kvdb_core::{Capabilities, Handle, Options};

use crate::decorate::Without;
use crate::{Ctx, Proof};

crate::tests! {
    "9.1 a snapshot under eight writers is the history up to its revision", needs(ATOMIC_LIST) => content::under_writers;
    "9.1 without history a snapshot under eight writers is the history up to its revision", needs(ATOMIC_LIST), lacks(REVISION_READS) => content::under_writers;
    "9.1 a snapshot returns the same whatever happens to the store", needs(ATOMIC_LIST) => content::stays;
    "9.1 every read of a snapshot shows its revision", needs(ATOMIC_LIST) => content::every_read;
    "9.1 without history every read of a snapshot shows its revision", needs(ATOMIC_LIST), lacks(REVISION_READS) => content::every_read;
    "9.1 a snapshot outlives the compaction of its revision", needs(ATOMIC_LIST|COMPACT) => content::compacted;
    "9.1 unsupported: a consistent snapshot of several prefixes without ATOMIC_LIST", lacks(ATOMIC_LIST) => content::unsupported;
    "9.2 overlapping, equal and no prefixes", needs(ATOMIC_LIST) => prefixes::lists;
    "9.2 without history overlapping, equal and no prefixes", needs(ATOMIC_LIST), lacks(REVISION_READS) => prefixes::lists;
    "9.2 prefixes are directories, reserved and impossible ones refused", needs(ATOMIC_LIST) => prefixes::directories;
    "9.3 without consistency a snapshot still has every key that existed all the time" => prefixes::inconsistent;
    "9.4 a snapshot writes nothing" => prefixes::no_marker;
    "9.4 a snapshot never hangs", tags(Timing) => prefixes::never_hangs;
    "9.5 snap_put only changes the snapshot", needs(ATOMIC_LIST) => readonly::snap_put;
    "9.5 every write on a snapshot is ReadOnly", needs(ATOMIC_LIST) => readonly::every_verb;
    "7.3 from a snapshot under writers has no gap and no repeat", needs(ATOMIC_LIST|ORDERED_UPDATES|WATCH_RESUME) => onward::by_history;
    "7.3 from a snapshot without history delivers the differences, then every change", needs(ATOMIC_LIST), lacks(WATCH_RESUME) => onward::by_differences;
    "7.3 from a snapshot whose history is gone is Compacted", needs(ATOMIC_LIST|WATCH_RESUME|COMPACT) => onward::compacted;
    "9.6 a collector keeps every update from its own base on" => collector::from_its_base;
    "9.6 a replay calls each callback with the updates of its prefix after its revision, in order" => collector::filters;
    "9.6 a collector may start in the past", needs(WATCH_RESUME) => collector::from_the_past;
    "9.6 a stopped collector collects no more" => collector::stopped;
    "9.6 a watch error is kept and returned" => collector::watch_error;
    "9.6 a collector whose history is gone returns an error", needs(WATCH_RESUME|COMPACT) => collector::compacted;
    "9.6 without history a collector of the past is an error", lacks(WATCH_RESUME) => collector::no_history;
    "9.6 a collector is bounded, and an overflow is an error", tags(Heavy, NotOnServers) => collector::overflow;
    "9.6 a snapshot and the updates since then are the present state", needs(ATOMIC_LIST) => collector::with_a_snapshot;
}

/// Opens a handle for each kind of snapshot that the store can have.
async fn kinds(ctx: &Ctx) -> Proof<Vec<(&'static str, Handle)>> {
    let listed = Without::new(ctx.backend().await?, Capabilities::REVISION_READS);
    let mut kinds = vec![
        ("as the store does it", ctx.open().await?),
        ("one listing", ctx.handle(Arc::new(listed), ctx.domain(), Options::new())?),
    ];
    if ctx.has(Capabilities::REVISION_READS) {
        let copied = Without::pins(ctx.backend().await?);
        kinds.push(("listings at one revision", ctx.handle(Arc::new(copied), ctx.domain(), Options::new())?));
    }
    Ok(kinds)
}
