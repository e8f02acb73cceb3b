//! Tests that a key that kvdb knows nothing about is not taken for absent, and that a copy of a pair keeps its expiry.

use std::collections::BTreeSet;
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_core::{CallbackWatch, Capabilities, KvAction, KvFlags, Watch, call_back};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::sync::mpsc;

tests! {
    EveryStore {
        "9.1 a snapshot refuses a read outside its prefixes" => outside_a_snapshot;
        "7.13 a callback gets the changes between a listing and its watch" => after_a_listing;
        "3.10 compare_and_set with the TTL flag keeps the expiry of a pair that was read", needs(TTL) => keeps_expiry;
    }
    EachKind {
        "7.3 a watch that is wider than its snapshot misses no deletion" => wider_watch;
        "7.13 a callback gets a deletion or an error if another handle has made the listing" => foreign_listing;
        "7.13 the portworx callback gets a deletion after enumerate, and ignores keys beside its tree" => after_enumerate;
    }
}

async fn outside_a_snapshot(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put_many([("a/x", "1"), ("b/x", "1")]).await?;
    let snapshot = kv.snapshot(&["a"]).await?;
    let of_snapshot = snapshot.snapshot(&[]).await?;
    for snapshot in [&snapshot, &of_snapshot] {
        expect_kind(snapshot.get("b/x").await, &ErrorKind::InvalidArgument)?;
        expect_kind(snapshot.list("b").await, &ErrorKind::InvalidArgument)?;
        expect_kind(snapshot.count("b").await, &ErrorKind::InvalidArgument)?;
        expect_kind(snapshot.txn().when(txn::absent("b/x")).await, &ErrorKind::InvalidArgument)?;
        ensure_eq!(snapshot.get("a/y").await?, None);
        ensure_eq!(snapshot.list("").names().await?, ["a/x"]);
    }
    snapshot.snap_put(&KvPair::new("b/y", "1"))?;
    ensure!(snapshot.get("b/y").await?.is_some());
    let (go_snapshot, _) = kvdb_core::portworx::Portworx::snapshot(&kv, &["a"], true).await?;
    ensure_eq!(go_snapshot.get("b/x").await?, None);
    Ok(())
}

async fn wider_watch(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put_many([("a/x", "1"), ("b/x", "1")]).await?;
    let snapshot = kv.snapshot(&["a"]).await?;
    kv.delete("b/x").await?;
    let watch = kv.watch_tree("").from(&snapshot).await;
    if !ctx.has(Capabilities::WATCH_RESUME) {
        return expect_kind(watch, &ErrorKind::InvalidArgument).map(drop);
    }
    let event = soon("the deletion", watch?.next()).await?.transpose()?;
    ensure!(matches!(&event, Some(Event::Delete(pair)) if pair.key == "b/x"), "{event:?}");
    Ok(())
}

/// What a callback has received.
struct Calls {
    received: mpsc::UnboundedReceiver<Result<KvPair>>,
    watch: CallbackWatch,
}

impl Calls {
    fn of(watch: Watch) -> Proof<Self> {
        let (calls, received) = mpsc::unbounded_channel();
        let watch = call_back(watch, move |change| {
            let _ = calls.send(change);
            Ok(())
        })?;
        Ok(Self { received, watch })
    }

    /// Returns the changes before the put of `last`, with a `-` before each deleted key.
    async fn until(mut self, last: &str) -> Proof<Result<BTreeSet<String>>> {
        let mut changes = BTreeSet::new();
        loop {
            match soon("a call", self.received.recv()).await? {
                Some(Ok(pair)) if pair.key == last => break,
                Some(Ok(pair)) if pair.action == KvAction::Delete => changes.insert(format!("-{}", pair.key)),
                Some(Ok(pair)) => changes.insert(pair.key),
                Some(Err(error)) => return Ok(Err(error)),
                None => break,
            };
        }
        drop(self.watch);
        Ok(Ok(changes))
    }
}

async fn after_a_listing(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let other = ctx.open().await?;
    // A directory that changes after every listing never makes the watch fail.
    for round in 0..3 {
        let key = |name| format!("d/{name}{round}");
        other.put_many([(key("gone"), "1"), (key("kept"), "1")]).await?;
        let listing = kv.list("d").listing().await?;
        other.delete(&key("gone")).await?;
        other.put(&key("new"), "1").await?;
        // A later listing of another task must not replace the first one.
        kv.list("d").await?;
        let calls = Calls::of(kv.watch_tree("d").after(listing.revision).await?)?;
        other.put(&key("last"), "1").await?;
        let changes = calls.until(&key("last")).await??;
        ensure!(changes.contains(&key("new")), "{changes:?}");
        let deletions = Vec::from_iter(changes.iter().filter_map(|change| change.strip_prefix('-')));
        ensure_eq!(deletions, [key("gone")]);
    }
    Ok(())
}

async fn foreign_listing(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let other = ctx.open().await?;
    other.put_many([("d/gone", "1"), ("d/kept", "1")]).await?;
    let index = other.list("d").listing().await?.revision;
    other.delete("d/gone").await?;
    other.put("d/kept", "2").await?;
    // A later listing of this handle says nothing about that index.
    kv.list("d").await?;
    let directory = Calls::of(kv.watch_tree("d").after(index).await?)?;
    let gone = Calls::of(kv.watch_key("d/gone").after(index).await?)?;
    let mut kept = Calls::of(kv.watch_key("d/kept").after(index).await?)?;
    other.put_many([("d/gone", "2"), ("d/last", "1")]).await?;
    if ctx.has(Capabilities::WATCH_RESUME) {
        ensure!(directory.until("d/last").await??.contains("-d/gone"));
    } else {
        for ended in [directory.until("d/last").await?, gone.until("d/gone").await?] {
            ensure!(
                ended.as_ref().is_err_and(|error| matches!(error.kind(), ErrorKind::Compacted { .. })),
                "{ended:?}"
            );
        }
    }
    // A single key that exists has no deletion to miss.
    for value in ["2", "3"] {
        ensure_eq!(
            soon("the put", kept.received.recv()).await?.transpose()?.map(|pair| pair.value),
            Some(value.into())
        );
        other.put("d/kept", "3").await?;
    }
    Ok(())
}

async fn after_enumerate(ctx: Ctx) -> Proof {
    use kvdb_core::portworx::Portworx as Go;

    let watch_tree = async |kv: &Handle, index: Revision| -> Proof<Calls> {
        let (calls, received) = mpsc::unbounded_channel();
        let callback = move |_: &str, (): &(), change| {
            let _ = calls.send(change);
            Ok(())
        };
        Ok(Calls { received, watch: Go::watch_tree(kv, "d", index, (), callback).await? })
    };
    let kv = ctx.open().await?;
    let other = ctx.open().await?;
    other.put_many((0..20).map(|number| (format!("d/.{number}"), "1"))).await?;
    let mut pairs = Vec::new();
    for key in ["d/gone", "d/kept"] {
        pairs.push(KvdbExt::put(&other, key, "1").await?);
    }
    KvdbExt::put(&other, "d-beside", "1").await?;
    let unlisted = watch_tree(&other, pairs[1].modified_index).await?;
    let index = Go::enumerate(&kv, "d").await?.iter().map(|pair| pair.modified_index).max().unwrap_or_default();
    KvdbExt::delete(&other, "d/gone").await?;
    // Later listings have the same index, and must not push out the first one.
    for number in 0..20 {
        KvdbExt::delete(&other, &format!("d/.{number}")).await?;
        Go::enumerate(&kv, "d").await?;
    }
    let listed = watch_tree(&kv, index).await?;
    for mut calls in [listed, unlisted] {
        let mut deleted = BTreeSet::new();
        while deleted.len() < 21 {
            let change = soon("a deletion", calls.received.recv()).await?.transpose()?;
            ensure!(change.as_ref().is_some_and(|pair| pair.action == KvAction::Delete), "{change:?}");
            deleted.extend(change.map(|pair| pair.key));
        }
        ensure!(deleted.contains("d/gone"), "{deleted:?}");
    }
    Ok(())
}

async fn keeps_expiry(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let other = ctx.open().await?;
    kv.put("session", "1").ttl(ctx.ttl(Duration::from_secs(600))).await?;
    let mut pair = kv.get("session").await?.unwrap_or_else(|| KvPair::new("session", ""));
    pair.value = "2".into();
    kv.compare_and_set(&pair, KvFlags::MODIFIED_INDEX | KvFlags::TTL, None).await?;
    let Some(lease) = other.get("session").await?.filter(|pair| pair.value == "2").and_then(|pair| pair.lease) else {
        return Err(kvdb_testsuite::Failure::new(format_args!("the key has become permanent")));
    };
    kv.lease_revoke(&lease, kvdb_core::CallOptions::default()).await?;
    eventually("the key ends with its lease", async || Ok(other.get("session").await?.is_none())).await
}
