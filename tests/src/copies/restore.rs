//! Tests restoring a domain from a dump (contract 13.41), and snapshots of a past revision.

use std::time::{Duration, SystemTime};

use kvdb_copy::Restore;
use kvdb_core::prelude::*;
use kvdb_core::{Bytes, Capabilities, Dump, DumpWriter, SnapshotOptions};
use kvdb_testsuite::help::{drop_after, expect_kind};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};

tests! {
    EveryStore {
        "13.41 a restore undoes a bulk change, can itself be undone, and spares the next domain" => bulk_change;
        "13.41 a restore changes only the directories of its dump" => directories;
        "13.41 a dump of another domain, or with a key that is too long, changes nothing" => refused_dumps;
        "13.41 a restore refuses beside a lock's holder, and a live one spares it", needs(LEASES) => running_service;
        "13.41 a restore never replaces a write that its plan has not seen" => concurrent_write;
        "13.41 a restore that is stopped at any moment is completed by the next" => stopped;
        "13.41 a restore writes the largest values" => large_values;
        "9.12 a snapshot of a past revision undoes a change without a backup" => past_revision;
    }
    Simulator {
        "13.41 a dump that records no directories deletes only in those that the caller names" => version_1;
        "13.41 a key that is kept alive does not fail a restore during which it expires in the dump", needs(TTL) => kept_alive;
    }
}

/// More keys than one transaction has room for on etcd and Consul.
const KEYS: usize = 150;

async fn contents(kv: &Handle) -> Proof<Vec<(String, Bytes)>> {
    Ok(kv.list("").await?.into_iter().map(|pair| (pair.key, pair.value)).collect())
}

async fn dump(kv: &Handle) -> Proof<Dump> {
    Ok(Dump::parse(&kv.serialize().await?)?)
}

async fn dump_snapshot(kv: &Handle, directories: &[&str], options: SnapshotOptions) -> Proof<Dump> {
    let snapshot = kv.snapshot_opts(directories, options).await?;
    Ok(Dump::parse(&snapshot.serialize().await?)?)
}

async fn fill(kv: &Handle, directory: &str, value: &str) -> Proof {
    kv.put_many((0..KEYS).map(|number| (format!("{directory}/{number:03}"), value.to_owned()))).await?;
    Ok(())
}

/// Overwrites, deletes and creates [`KEYS`] keys each.
async fn damage(kv: &Handle) -> Proof {
    fill(kv, "changed", "bad").await?;
    kv.delete_tree("removed").await?;
    fill(kv, "added", "bad").await
}

async fn bulk_change(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let neighbour = ctx.open_in(&format!("{}2", ctx.domain())).await?;
    fill(&kv, "changed", "good").await?;
    fill(&kv, "removed", "good").await?;
    let untouched = kv.put("same", "good").await?;
    let good = contents(&kv).await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    damage(&kv).await?;
    let theirs = neighbour.put("added/1", "theirs").await?;
    let bad = contents(&kv).await?;

    let plan = restore.preview().await?;
    let mut undo = Vec::new();
    ensure!(plan.save(&mut undo).is_ok());
    ensure_eq!((plan.changes().len(), &contents(&kv).await?), (3 * KEYS, &bad));
    let restored = plan.run().await?;
    ensure_eq!([restored.created, restored.overwritten, restored.deleted], [KEYS as u64; 3]);
    ensure_eq!(contents(&kv).await?, good);
    ensure_eq!(kv.get("same").await?.map(|pair| pair.modified_index), Some(untouched.modified_index));
    ensure_eq!(neighbour.get("added/1").await?.map(|pair| pair.modified_index), Some(theirs.modified_index));

    Restore::new(&kv, Dump::parse(&undo)?).run().await?;
    ensure_eq!(contents(&kv).await?, bad);
    neighbour.delete("added/1").await?;
    Ok(())
}

async fn directories(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put_many([("a/1", "good"), ("b/1", "good"), ("ab/1", "good")]).await?;
    let backup = dump_snapshot(&kv, &["a", "b"], SnapshotOptions::default()).await?;
    kv.put_many(["a/1", "a/2", "b/1", "ab/1", "ab/2"].map(|key| (key, "bad"))).await?;
    expect_kind(Restore::new(&kv, backup.clone()).directory("ab").run().await, &ErrorKind::InvalidArgument)?;
    let restored = Restore::new(&kv, backup.clone()).directory("b").run().await?;
    ensure_eq!([restored.overwritten, restored.deleted], [1, 0]);
    Restore::new(&kv, backup).run().await?;
    let expected = [("a/1", "good"), ("ab/1", "bad"), ("ab/2", "bad"), ("b/1", "good")];
    ensure_eq!(contents(&kv).await?, expected.map(|(key, value)| (key.to_owned(), Bytes::from(value))));
    // A change that fits into one transaction is atomic.
    kv.put_many([("a/1", "1"), ("b/1", "1")]).await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    kv.put_many([("a/1", "2"), ("b/1", "2")]).await?;
    restore.run().await?;
    let revision = async |key| kv.get(key).await.map(|pair| pair.map(|pair| pair.modified_index));
    ensure_eq!(revision("a/1").await?, revision("b/1").await?);
    Ok(())
}

async fn refused_dumps(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let other = kvdb::connect("mem:?domain=other").await?;
    kv.put("mine", "1").await?;
    other.put("theirs", "1").await?;
    let before = contents(&kv).await?;
    let mut backup = dump(&other).await?;
    let error = expect_kind(Restore::new(&kv, backup.clone()).run().await, &ErrorKind::InvalidArgument)?;
    ensure!(error.message().contains("from_domain(other)"), "{error}");
    backup.pairs.push(KvPair::new("z".repeat(ctx.limits().key_bytes + 1), "1"));
    ensure!(Restore::new(&kv, backup.clone()).from_domain("other").run().await.is_err());
    ensure_eq!(contents(&kv).await?, before);
    backup.pairs.pop();
    Restore::new(&kv, backup).from_domain("other").run().await?;
    ensure_eq!(contents(&kv).await?, contents(&other).await?);
    Ok(())
}

async fn running_service(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let service = ctx.open().await?;
    fill(&kv, "changed", "good").await?;
    fill(&kv, "removed", "good").await?;
    kv.put("member", "old").await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    damage(&kv).await?;
    kv.delete("member").await?;
    let ttl = ctx.ttl(Duration::from_secs(20));
    let lock = service.lock("leader").id("host-7").ttl(ttl).await?;
    let lease = service.lease(ttl).await?;
    service.put("member", "alive").lease(&lease.id).await?;

    let error = expect_kind(restore.run().await, &ErrorKind::NotEmpty)?;
    ensure!(error.message().contains("`host-7` holds `leader`"), "{error}");
    ensure_eq!(kv.count("added").await?, KEYS as u64);

    let restore = restore.live();
    let plan = restore.preview().await?;
    ensure_eq!(plan.spared(), ["member"]);
    service.put("changed/007", "the service's").await?;
    ensure_eq!(plan.run().await?.changed_by_others, ["changed/007"]);
    let good = contents(&kv).await?.iter().filter(|(_, value)| value == "good").count();
    ensure_eq!((good, kv.count("").await?), (2 * KEYS - 1, 2 * KEYS as u64 + 1));
    ensure!(kv.get("member").await?.is_some_and(|pair| pair.value == "alive") && lock.is_held());
    let token = lock.fence().token();
    lock.release().await?;
    let lock = kv.lock("leader").ttl(ttl).await?;
    ensure!(lock.fence().token() > token);
    lock.release().await?;
    Ok(())
}

async fn concurrent_write(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put_many([("overwritten", "good"), ("created", "good"), ("same", "good")]).await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    for key in ["overwritten", "created", "deleted", "same", "new"] {
        kv.put_many([("overwritten", "bad"), ("deleted", "bad")]).await?;
        kv.delete("created").await?;
        let plan = restore.preview().await?;
        kv.put(key, "unsaved").await?;
        let error = expect_kind(plan.run().await, &ErrorKind::Modified)?;
        ensure!(error.message().contains(key), "{error}");
        ensure!(kv.get(key).await?.is_some_and(|pair| pair.value == "unsaved"));
        restore.run().await?;
    }
    Ok(())
}

async fn stopped(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    fill(&kv, "changed", "good").await?;
    fill(&kv, "removed", "good").await?;
    let good = contents(&kv).await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    damage(&kv).await?;
    for polls in [1, 2, 3, 5, 8, 13, 21] {
        // A write that the last attempt has sent can still arrive, and then counts as another process's.
        if let Some(Err(error)) = drop_after(restore.preview().await?.run(), polls).await {
            ensure_eq!(error, ErrorKind::Modified);
        }
        let is_deleting = kv.count("added").await? < KEYS as u64;
        ensure!(!is_deleting || kv.count("removed").await? == KEYS as u64, "a deletion came before a put");
    }
    restore.live().run().await?;
    ensure_eq!(contents(&kv).await?, good);
    Ok(())
}

async fn large_values(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let size = ctx.limits().value_bytes.min(2 << 20).saturating_sub(ctx.absolute("a").len() + 1024);
    for key in ["a", "b", "c"] {
        kv.put(key, vec![1; size]).await?;
    }
    let good = contents(&kv).await?;
    let restore = Restore::new(&kv, dump(&kv).await?);
    kv.delete("a").await?;
    for key in ["b", "c", "d", "e"] {
        kv.put(key, vec![2; size]).await?;
    }
    restore.run().await?;
    ensure!(contents(&kv).await? == good);
    Ok(())
}

async fn past_revision(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut options = SnapshotOptions::default();
    options.at = Some(kv.put("a", "good").await?.modified_index);
    let good = contents(&kv).await?;
    kv.put_many([("a", "bad"), ("b", "bad")]).await?;
    if !ctx.has(Capabilities::REVISION_READS) {
        ensure!(
            kv.snapshot_opts(&[], options).await.is_err_and(|error| matches!(error.kind(), ErrorKind::Unsupported(_)))
        );
        return Ok(());
    }
    Restore::new(&kv, dump_snapshot(&kv, &[], options).await?).run().await?;
    ensure_eq!(contents(&kv).await?, good);
    Ok(())
}

async fn version_1(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let pair = kv.put("a/1", "good").await?;
    let written = DumpWriter::new(Vec::new(), pair.modified_index).and_then(|mut dump| {
        dump.write(pair)?;
        dump.finish()
    });
    let backup = Dump::parse(&written.unwrap_or_default())?;
    kv.put_many(["a/1", "a/2", "b/1"].map(|key| (key, "bad"))).await?;
    let restored = Restore::new(&kv, backup.clone()).run().await?;
    ensure_eq!([restored.overwritten, restored.deleted], [1, 0]);
    Restore::new(&kv, backup.clone()).directory("a").run().await?;
    ensure_eq!(kv.list("").names().await?, ["a/1", "b/1"]);
    Restore::new(&kv, backup).directory("").run().await?;
    ensure_eq!(kv.list("").names().await?, ["a/1"]);
    Ok(())
}

async fn kept_alive(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put("member", "alive").ttl(Duration::from_secs(3_600)).await?;
    let mut backup = dump(&kv).await?;
    kv.put("added", "bad").await?;
    // Expiries are on the wall clock. If the machine stalls until then, the plan is refused, and the wait is doubled.
    for wait in (0..10).map(|round| Duration::from_millis(50 << round)) {
        backup.pairs[0].expires_at = Some(SystemTime::now() + wait);
        let restore = Restore::new(&kv, backup.clone());
        let plan = restore.preview().await?;
        if plan.check().is_ok() {
            std::thread::sleep(wait);
            plan.run().await?;
            break;
        }
    }
    ensure_eq!(kv.list("").names().await?, ["member"]);
    Ok(())
}
