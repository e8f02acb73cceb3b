//! Tests watches that start from a snapshot, with and without the store's history.

use std::collections::BTreeMap;

use kvdb_core::Options;
use kvdb_core::prelude::*;

use super::writers::{Writers, expect_state, state_at};
use crate::checker::Checker;
use crate::decorate::Without;
use crate::help::{expect_error, expect_next_key, next_event, soon};
use crate::tap::Tap;
use crate::{Ctx, Failure, Proof, ensure, ensure_eq};

const ROUNDS: usize = 40;
const END: &str = "w/~end";

pub(super) async fn by_history(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let copied = ctx.open_over(Options::new(), Without::pins).await?;
    let writers = Writers::start(&ctx.racers_with(&kv).await?, ROUNDS);
    let mut watches = Vec::new();
    for at in [1, 60, 160] {
        writers.have_done(at).await?;
        for reader in [&kv, &copied] {
            let snapshot = reader.snapshot(&["w"]).await?;
            // Some watches begin at once, some after many further writes.
            let begun = if at == 60 { None } else { Some(reader.watch_tree("w").from(&snapshot).await?) };
            watches.push((snapshot, begun));
        }
    }
    let truth = writers.finish().await?;
    let end = kv.put(END, "end").await?;
    for (snapshot, begun) in watches {
        let start = snapshot.revision();
        let mut watch = match begun {
            Some(watch) => watch,
            None => kv.watch_tree("w").from(&snapshot).await?,
        };
        let mut checker = Checker::from_the_middle("w/", start);
        loop {
            let event = next_event(&mut watch).await?;
            if event.pair().is_some_and(|pair| pair.modified_index == end.modified_index) {
                break;
            }
            checker.take(&event).map_err(Failure::new)?;
        }
        checker.finish(&truth).map_err(Failure::new)?;
        // The snapshot and the changes together are the present state.
        let mut state: BTreeMap<_, _> =
            snapshot.list("w").await?.into_iter().map(|pair| (pair.key, pair.value)).collect();
        for delivered in checker.delivered() {
            match &delivered.value {
                Some(value) => drop(state.insert(delivered.key.clone(), value.clone())),
                None => drop(state.remove(&delivered.key)),
            }
        }
        let present = kv.list("w").await?.into_iter().filter(|pair| pair.key != END);
        ensure_eq!(state, present.map(|pair| (pair.key, pair.value)).collect(), "from the snapshot at {start} on");
    }
    // A pair that snap_put has set is not in the store.
    let snapshot = kv.snapshot(&["w"]).await?;
    snapshot.snap_put(&KvPair::new("w/laid/over", "x"))?;
    let mut watch = kv.watch_tree("w").from(&snapshot).await?;
    kv.put("w/next", "1").await?;
    expect_next_key(&mut watch, "w/next").await?;
    Ok(())
}

pub(super) async fn by_differences(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::without(ctx.backend().await?, Capabilities::WATCH_RESUME).serve(&ctx, Options::new())?;
    let other = ctx.open().await?;
    let writers = Writers::start(&ctx.racers_with(&other).await?, ROUNDS);
    let mut watches = Vec::new();
    for at in [1, 60, 160] {
        writers.have_done(at).await?;
        let snapshot = kv.snapshot(&["w"]).await?;
        let begun = if at == 60 { None } else { Some(kv.watch_tree("w").previous().from(&snapshot).await?) };
        watches.push((snapshot, begun));
    }
    let truth = writers.finish().await?;
    for (snapshot, begun) in watches {
        let start = snapshot.revision();
        expect_state(&snapshot.list("w").await?, &state_at(&truth, start, "w/"), "a snapshot without history")?;
        let late = begun.is_none();
        let mut watch = match begun {
            Some(watch) => watch,
            None => kv.watch_tree("w").previous().from(&snapshot).await?,
        };
        // Write the end marker only now, so that it arrives after the differences, which end with the deletions.
        let end = other.put(END, format!("{start}")).await?;
        let mut state: BTreeMap<_, _> =
            snapshot.list("w").await?.into_iter().map(|pair| (pair.key, (pair.value, pair.modified_index))).collect();
        let mut delivered = 0;
        loop {
            match next_event(&mut watch).await? {
                Event::Put(pair) => {
                    ensure!(pair.modified_index > start, "{} of {} comes again", pair.key, pair.modified_index);
                    let before = pair.previous.map(|pair| (pair.value, pair.modified_index));
                    ensure_eq!(before, state.get(&pair.key).cloned(), "what was there before {}", pair.key);
                    let known = state.insert(pair.key.clone(), (pair.value, pair.modified_index));
                    ensure!(known.is_none_or(|known| known.1 < pair.modified_index), "{} comes again", pair.key);
                    delivered += 1;
                    if pair.modified_index == end.modified_index && ctx.has(Capabilities::ORDERED_UPDATES) {
                        break;
                    }
                }
                // Deletions come last in a batch.
                Event::Progress(revision) if revision >= end.modified_index => break,
                Event::Delete(pair) => {
                    ensure!(pair.modified_index > start, "the deletion of {} lies before the snapshot", pair.key);
                    ensure!(state.remove(&pair.key).is_some(), "{} is deleted and was not there", pair.key);
                    delivered += 1;
                }
                Event::Progress(revision) => ensure!(revision >= start, "Progress({revision}) before {start}"),
                event => return Err(Failure::new(format_args!("unasked {event:?}"))),
            }
        }
        ensure!(!late || delivered < 60, "{delivered} events are no differences");
        let present = other.list("w").await?.into_iter().map(|pair| (pair.key, (pair.value, pair.modified_index)));
        ensure_eq!(state, present.collect(), "from the snapshot at {start} on");
    }
    // A pair that snap_put has set is not in the store, so its absence is not a deletion.
    let snapshot = kv.snapshot(&["w"]).await?;
    snapshot.snap_put(&KvPair::new("w/laid/over", "x"))?;
    let mut watch = kv.watch_tree("w").from(&snapshot).await?;
    other.put("w/next", "1").await?;
    expect_next_key(&mut watch, "w/next").await?;
    // The watch continues after its feed breaks.
    tap.faults.break_feeds();
    other.put("w/last", "1").await?;
    expect_next_key(&mut watch, "w/last").await?;
    Ok(())
}

pub(super) async fn compacted(ctx: Ctx) -> Proof {
    let (kv, other) = (ctx.open().await?, ctx.open().await?);
    other.put("d/a", "1").await?;
    other.put("d/b", "1").await?;
    let snapshot = kv.snapshot(&["d"]).await?;
    let present = kv.snapshot(&["d"]).await?;
    ensure_eq!(present.revision(), snapshot.revision());
    // Nothing has changed since, so a compaction of earlier history does not matter.
    let mut open = kv.watch_tree("d").from(&snapshot).await?;
    let mut last = snapshot.revision();
    for n in 0..5 {
        last = other.put("d/a", format!("{n}")).await?.modified_index;
        expect_next_key(&mut open, "d/a").await?;
    }
    other.delete("d/b").await?;
    last = last.max(other.put("d/end", "1").await?.modified_index);
    expect_next_key(&mut open, "d/b").await?;
    expect_next_key(&mut open, "d/end").await?;
    other.compact(last).await?;
    let gone = |kind: &ErrorKind| matches!(kind, ErrorKind::Compacted { oldest } if *oldest >= last);
    // The call fails, or the first item is the error.
    match kv.watch_tree("d").from(&snapshot).await {
        Err(error) => drop(expect_error(Err::<(), _>(error), "Compacted", gone)?),
        Ok(mut watch) => {
            let first = soon("the end of the watch", watch.next()).await?;
            expect_error(first.transpose(), "Compacted", gone)?;
            ensure!(watch.next().await.is_none(), "something comes after the end");
        }
    }
    // With `on_gap(Resync)`, the watch delivers either the differences or the whole state. In the second case, any key
    // that it doesn't deliver no longer exists.
    let mut watch = kv.watch_tree("d").on_gap(OnGap::Resync).from(&snapshot).await?;
    let mut state: BTreeMap<_, _> = snapshot.list("d").await?.into_iter().map(|pair| (pair.key, pair.value)).collect();
    let mut sent = Vec::new();
    loop {
        match next_event(&mut watch).await? {
            Event::Put(pair) => {
                sent.push(pair.key.clone());
                state.insert(pair.key, pair.value);
            }
            Event::Delete(pair) => drop(state.remove(&pair.key)),
            Event::Progress(_) => {}
            Event::Resynced { complete, .. } => {
                state.retain(|key, _| !complete || sent.contains(key));
                break;
            }
            event => return Err(Failure::new(format_args!("unasked {event:?}"))),
        }
    }
    let present = other.list("d").await?.into_iter().map(|pair| (pair.key, pair.value));
    ensure_eq!(state, present.collect(), "the snapshot and what came instead of its history");
    // The watch that was open all the time continues.
    other.put("d/later", "1").await?;
    expect_next_key(&mut open, "d/later").await?;
    Ok(())
}
