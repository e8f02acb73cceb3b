//! Implements the Go library's watches, where watching a tree also covers the key with the tree's name.

use std::future::ready;
use std::ops::Bound;

use futures_util::{StreamExt, TryStreamExt};

use super::dialect::Dialect;
use super::key::stored;
use crate::{
    CallbackWatch, Capabilities, ErrorKind, Event, KvAction, KvPair, Kvdb, OnGap, Result, Revision, Target, Watch,
    WatchOptions, WatchStart, call_back,
};

pub(super) async fn watch<K: Kvdb + ?Sized, O: Send + 'static>(
    kv: &K,
    target: Target<'_>,
    wait_index: Revision,
    opaque: O,
    mut callback: impl FnMut(&str, &O, Result<KvPair>) -> Result<()> + Send + 'static,
) -> Result<CallbackWatch> {
    let dialect = Dialect::of(kv);
    let watched = dialect.watched(target.name());
    let watch = match target {
        Target::Key(key) => open(kv, Target::Key(&stored(kv, key)), wait_index).await?,
        _ => {
            let prefix = dialect.prefix(target.name());
            let tree = dialect.target(&prefix);
            let watch = open(kv, tree, wait_index).await?;
            if watch.missed_deletions.is_some() { watch } else { without_gap_beside(kv, tree, wait_index, watch).await }
        }
    };
    call_back(watch, move |change| callback(&watched, &opaque, change))
}

/// Opens a collector's watch, which delivers the same events as `watch_tree`.
pub(super) async fn collected<K: Kvdb + ?Sized>(kv: &K, target: Target<'_>, start_index: Revision) -> Result<Watch> {
    let watch = match open(kv, target, start_index).await {
        // The user may have access to the directory but not to the key with the same name, so watch only the directory.
        Err(error) if error == ErrorKind::PermissionDenied => return kv.watch_opts(target, after(start_index)).await,
        watch => watch?,
    };
    Ok(without_gap_beside(kv, target, start_index, watch).await)
}

/// A store without history reports a gap if any key in the watched range has changed, even one outside the tree. If a
/// watch on just the directory finds no gap, no deletion in the directory was missed, so the gap can be hidden.
async fn without_gap_beside<K: Kvdb + ?Sized>(kv: &K, target: Target<'_>, index: Revision, watch: Watch) -> Watch {
    // A watch that begins with a gap starts at a later revision than it was asked to.
    if index == Revision::ZERO || watch.revision() == index || kv.capabilities().contains(Capabilities::WATCH_RESUME) {
        return watch;
    }
    let directory = WatchOptions { on_gap: Some(OnGap::Fail), ..after(index) };
    if kv.watch_opts(target, directory).await.is_err() {
        return watch;
    }
    let revision = watch.revision();
    let events = watch.map_ok(|event| match event {
        Event::Resynced { revision, complete: true } => Event::Progress(revision),
        event => event,
    });
    Watch::new(events.boxed(), revision)
}

fn after(index: Revision) -> WatchOptions {
    let start = if index == Revision::ZERO { WatchStart::Now } else { WatchStart::After(index) };
    WatchOptions { start, ..WatchOptions::default() }
}

/// Watches a target after an index, or from now on if the index is 0.
async fn open<K: Kvdb + ?Sized>(kv: &K, target: Target<'_>, index: Revision) -> Result<Watch> {
    let dialect = Dialect::of(kv);
    let name = target.name().to_owned();
    // `0` follows `/` in byte order, so this is the exclusive upper bound of the keys below `name`.
    let end = format!("{name}0");
    let range = match target {
        Target::Tree(tree) if !tree.is_empty() && !tree.ends_with('/') => {
            Target::Range(Bound::Included(tree), Bound::Excluded(&end))
        }
        target => target,
    };
    let mut watch = kv.watch_opts(range, after(index)).await?;
    let revision = watch.revision();
    // Filter out two kinds of event. The range includes keys outside the tree, such as `a-b`, which sorts between `a` and
    // `a/b`. And a store without history delivers unchanged keys too if anything has changed since `index`.
    let is_change = move |pair: &KvPair| pair.modified_index > index && dialect.covers(&name, &pair.key);
    let missed_deletions = watch.missed_deletions.take().map(|pairs| pairs.into_iter().filter(&is_change).collect());
    let events = watch.try_filter(move |event| ready(event.pair().is_none_or(&is_change)));
    let mut watch = Watch::new(events.map_ok(with_action_of_write).boxed(), revision);
    watch.missed_deletions = missed_deletions;
    Ok(watch)
}

/// Replaces the `Get` action of a listed pair with `Create` or `Set`, because the Go library's watches never deliver `KVGet`.
fn with_action_of_write(mut event: Event) -> Event {
    if let Event::Put(pair) = &mut event
        && pair.action == KvAction::Get
    {
        pair.action = if pair.created_index == pair.modified_index { KvAction::Create } else { KvAction::Set };
    }
    event
}
