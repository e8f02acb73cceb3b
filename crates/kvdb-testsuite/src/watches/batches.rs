//! Tests watches on stores without ORDERED_UPDATES, which deliver each key's latest state in batches.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_core::prelude::*;
use kvdb_core::{Kvdb, Options};

use super::writers::{MARKER, Writers};
use crate::checker::Truth;
use crate::help::next_event;
use crate::tap::Tap;
use crate::{Ctx, Failure, Proof, ensure, ensure_eq};

/// Opens a handle over the store without ordered updates.
async fn unordered(ctx: &Ctx) -> Proof<Handle> {
    let (kv, _) = Tap::without(ctx.backend().await?, Capabilities::ORDERED_UPDATES).serve(ctx, Options::new())?;
    ensure!(!kv.capabilities().contains(Capabilities::ORDERED_UPDATES), "the store still has ORDERED_UPDATES");
    Ok(kv)
}

pub(super) async fn series(ctx: Ctx) -> Proof {
    let kv = unordered(&ctx).await?;
    let mut watch = kv.watch_tree("w").await?;
    let mut batches = Batches::from(watch.revision());
    let truth = Arc::<Truth>::default();
    let racers = ctx.racers_with(&kv).await?;
    // The watch is read during the writes. A slow reader gets many of them in one batch, so the writers go on until there
    // were enough batches.
    while batches.count <= 10 {
        let (racers, truth, marker) = (racers.clone(), Arc::clone(&truth), format!("after {}", batches.count));
        let end = marker.clone();
        let writing = tokio::spawn(async move {
            let truth = Writers::go_on(&racers, 6, 60, truth).finish().await?;
            truth.put(&racers[0].put(MARKER, end).await?);
            Ok::<_, Failure>(())
        });
        while batches.state.get(MARKER).is_none_or(|value| *value != marker) {
            batches.take(next_event(&mut watch).await?)?;
        }
        writing.await??;
    }
    // The last state of every key has arrived, deleted keys included.
    let mut last = BTreeMap::new();
    for write in truth.above(Revision::ZERO, |_| true) {
        last.insert(write.key, write.value);
    }
    for (key, value) in last {
        ensure_eq!(batches.state.get(&key), value.as_ref(), "last state of {key}");
    }
    Ok(())
}

/// Follows a watch without ordered updates, and returns an error for the first batch that breaks a rule of 7.6.
pub(super) struct Batches {
    /// The last `Progress`.
    pub(super) given: Revision,
    /// The state at that revision.
    pub(super) state: BTreeMap<String, Bytes>,
    /// The number of batches with changes.
    pub(super) count: usize,
    batch: Vec<(bool, KvPair)>,
}

impl Batches {
    /// Checks a watch from this revision on, when no key existed.
    pub(super) fn from(given: Revision) -> Self {
        Self { given, state: BTreeMap::new(), count: 0, batch: Vec::new() }
    }

    pub(super) fn take(&mut self, event: Event) -> Proof {
        match event {
            Event::Put(pair) => self.batch.push((false, pair)),
            Event::Delete(pair) | Event::Expire(pair) => self.batch.push((true, pair)),
            Event::Progress(revision) => {
                check_batch(&self.batch, self.given, revision)?;
                self.count += usize::from(!self.batch.is_empty());
                self.given = revision;
                for (gone, pair) in self.batch.drain(..) {
                    match gone {
                        // A key that was created and deleted within a batch is not delivered.
                        true => ensure!(self.state.remove(&pair.key).is_some(), "{} deleted while absent", pair.key),
                        // This is a copy, so that it does not keep the watch's buffers alive.
                        false => drop(self.state.insert(pair.key, Bytes::copy_from_slice(&pair.value))),
                    }
                }
            }
            event => crate::fail!("unasked {event:?}"),
        }
        Ok(())
    }
}

/// Checks one batch: puts come first, ordered by modified revision, then deletions at the batch's revision. Every
/// change must be newer than the previous `Progress` (`given`) and no newer than this one (`revision`).
fn check_batch(batch: &[(bool, KvPair)], given: Revision, revision: Revision) -> Proof {
    ensure!(revision >= given, "Progress({revision}) after Progress({given})");
    ensure!(batch.is_sorted_by_key(|(gone, pair)| (*gone, pair.modified_index)), "not in order: {batch:?}");
    for (gone, pair) in batch {
        ensure!(pair.modified_index > given, "{} at {} after Progress({given})", pair.key, pair.modified_index);
        ensure!(pair.modified_index <= revision, "{} at {} before Progress({revision})", pair.key, pair.modified_index);
        ensure!(!*gone || pair.modified_index == revision, "{} deleted at {}", pair.key, pair.modified_index);
    }
    let mut names: Vec<_> = batch.iter().map(|(_, pair)| &pair.key).collect();
    names.sort();
    names.dedup();
    ensure_eq!(names.len(), batch.len(), "a key is delivered twice in one batch");
    Ok(())
}

/// If a watch starts while a batch is being collected, its initial state already includes part of that batch.
pub(super) async fn joined_within(ctx: Ctx) -> Proof {
    let tap = Tap::without(ctx.backend().await?, Capabilities::ORDERED_UPDATES);
    let (kv, tap) = tap.serve(&ctx, Options::new())?;
    for on_gap in [OnGap::Fail, OnGap::Resync] {
        let other = ctx.open().await?;
        other.delete_tree("").await?;
        other.put("d/a", "1").await?;
        let mut first = kv.watch_tree("d").previous().on_gap(on_gap).await?;
        tap.faults.hold_feeds(true);
        let seen = other.put("d/a", "2").await?;
        other.put("d/fleeting", "1").await?;
        let mut second = kv.watch_tree("d").previous().on_gap(on_gap).await?;
        let mut third = kv.watch_tree("d").previous().on_gap(on_gap).current().await?;
        while !matches!(next_event(&mut third).await?, Event::Synced(_)) {}
        other.delete("d/fleeting").await?;
        let last = other.put("d/b", "1").await?;
        tap.faults.hold_feeds(false);
        for (name, watch) in [("first", &mut first), ("second", &mut second), ("third", &mut third)] {
            let mut delivered = Vec::new();
            loop {
                match next_event(watch).await? {
                    Event::Put(pair) => {
                        let before = pair.previous.as_ref().and_then(|pair| pair.text()).map(str::to_owned);
                        delivered.push((pair.key, before));
                    }
                    Event::Delete(pair) => delivered.push((format!("-{}", pair.key), None)),
                    Event::Progress(revision) if revision >= last.modified_index => break,
                    Event::Progress(_) => {}
                    event => crate::fail!("unasked {event:?}"),
                }
            }
            if name == "first" {
                // The store may have delivered the creation before its feed was held.
                delivered.retain(|(key, _)| !key.ends_with("d/fleeting"));
            }
            let expected = match name {
                "first" => [("d/a", Some("1")), ("d/b", None)],
                _ => [("-d/fleeting", None), ("d/b", None)],
            };
            let expected = expected.map(|(key, before)| (key.to_owned(), before.map(str::to_owned)));
            // The changes can come in one batch or in two. Another test checks their order.
            delivered.sort();
            ensure_eq!(delivered, expected, "what the {name} reader gets above {}", seen.modified_index);
        }
    }
    Ok(())
}

pub(super) async fn last_states(ctx: Ctx) -> Proof {
    let kv = unordered(&ctx).await?;
    let first = kv.put("d/recreated", "1").await?;
    kv.put("d/gone", "1").await?;
    let mut watch = kv.watch_tree("d").await?;
    for n in 0..200 {
        kv.put("d/often", format!("{n}")).await?;
    }
    kv.delete("d/recreated").await?;
    let second = kv.put("d/recreated", "2").await?;
    kv.delete("d/gone").await?;
    let end = kv.put("d/~end", "1").await?;
    let mut last = BTreeMap::new();
    loop {
        match next_event(&mut watch).await? {
            Event::Put(pair) => drop(last.insert(pair.key.clone(), Some(pair))),
            Event::Delete(pair) => drop(last.insert(pair.key, None)),
            Event::Progress(revision) if revision >= end.modified_index => break,
            Event::Progress(_) => {}
            event => crate::fail!("unasked {event:?}"),
        }
    }
    ensure_eq!(last.get("d/often").and_then(|pair| pair.as_ref()?.text()), Some("199"));
    ensure_eq!(last.get("d/gone"), Some(&None));
    let recreated = last.get("d/recreated").cloned().flatten();
    ensure_eq!(recreated.map(|pair| pair.created_index), Some(second.created_index));
    ensure!(second.created_index > first.created_index, "re-created at {}", second.created_index);
    Ok(())
}
