//! Tests that a copy of a leased key does not outlive its original (contract 9.11).

use std::time::{Duration, SystemTime};

use kvdb_copy::{Mirror, Restore};
use kvdb_core::prelude::*;
use kvdb_core::{Capabilities, Dump, LeasedKeys, read_expiries};
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::time::sleep;

tests! {
    EveryStore {
        "9.11 a dump records when a leased key expires", needs(LEASES) => recorded;
        "9.11 an import, a restore and a mirror write the time that is left, or refuse", needs(LEASES) => written;
        "9.11 keys with many different TTLs are copied, and copied again", needs(TTL) => many_ttls;
    }
    Simulator {
        "9.11 each one-shot mirror renews the copies, even those that have expired", needs(TTL) => renewed;
        "9.11 a copy follows a key that gains or loses its TTL", needs(TTL) => changing_lease;
        "9.11 a key that a mirror has skipped is no proof of a loss", needs(TTL) => skipped_before;
        "9.11 a mirror leaves the target's own leased keys alone", needs(TTL) => own_keys;
    }
}

const HOUR: Duration = Duration::from_secs(3_600);

/// The time that a test may take.
const SLACK: Duration = Duration::from_secs(120);

async fn time_left(kv: &Handle, key: &str) -> Proof<Option<Duration>> {
    let mut pairs = Vec::from_iter(kv.get(key).await?);
    ensure!(!pairs.is_empty(), "{key} is missing");
    read_expiries(kv, &mut pairs).await?;
    Ok(pairs.pop().and_then(|pair| pair.expires_at?.duration_since(SystemTime::now()).ok()))
}

async fn expect_time_left(kv: &Handle, key: &str, most: Duration) -> Proof {
    let left = time_left(kv, key).await?;
    ensure!(left.is_some_and(|left| left <= most && left + SLACK > most), "{key}: {left:?}");
    Ok(())
}

fn once(from: &Handle, to: &Handle) -> Mirror {
    Mirror::new(from, to).prefix("m").ttl(to.limits().nearest_ttl(SLACK)).once()
}

async fn recorded(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let to = kvdb::connect("mem:").await?;
    let lease = kv.lease(ctx.ttl(HOUR)).await?;
    kv.put("m/leased", "1").lease(&lease.id).await?;
    kv.put("m/permanent", "1").await?;
    let dump = Dump::parse(&kv.serialize().await?)?;
    let imported = to.import(&dump.pairs).await;
    if ctx.has(Capabilities::TTL) {
        ensure_eq!(imported?, 2);
        expect_time_left(&to, "m/leased", lease.ttl).await?;
        ensure_eq!(time_left(&to, "m/permanent").await?, None);
    } else if dump.pairs.iter().all(|pair| pair.expires_at.is_none()) {
        expect_kind(imported, &ErrorKind::InvalidArgument)?;
        ensure_eq!(to.count("").await?, 0);
        expect_kind(once(&kv, &to).run().await, &ErrorKind::InvalidArgument)?;
    }
    kv.revoke(&lease.id).await?;
    Ok(())
}

async fn written(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/leased", "1").ttl(HOUR).await?;
    from.put("m/permanent", "1").await?;
    let mut dump = Dump::parse(&from.serialize().await?)?;
    let mut expired = KvPair::new("m/expired", "1");
    expired.expires_at = Some(SystemTime::now() - HOUR);
    dump.pairs.push(expired);
    let restore = Restore::new(&to, dump.clone()).from_domain("");
    if !ctx.has(Capabilities::TTL) {
        expect_kind(to.import(&dump.pairs).await, &ErrorKind::InvalidArgument)?;
        ensure_eq!((to.count("").await?, restore.preview().await?.check().is_err()), (0, true));
        expect_kind(once(&from, &to).preview().await, &ErrorKind::InvalidArgument)?;
        let error = expect_kind(once(&from, &to).run().await, &ErrorKind::InvalidArgument)?;
        ensure!(error.message().contains("`make_permanent()`"), "{error}");
        ensure_eq!(to.import_with(&dump.pairs, LeasedKeys::Skip).await?, 1);
        once(&from, &to).make_permanent().run().await?;
        ensure!(to.get("m/leased").await?.is_some_and(|pair| !pair.is_leased()));
        return Ok(());
    }
    for way in ["import", "restore", "mirror"] {
        match way {
            "import" => drop(to.import(&dump.pairs).await?),
            "restore" => drop(restore.run().await?),
            _ => drop(once(&from, &to).run().await?),
        }
        ensure_eq!(to.list("m").names().await?, ["m/leased", "m/permanent"], "{way}");
        expect_time_left(&to, "m/leased", HOUR).await?;
        to.delete_tree("m").await?;
    }
    Ok(())
}

async fn many_ttls(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    let ttl = |number: u32| HOUR + SLACK * number;
    for number in 0..40 {
        from.put(&format!("m/{number}"), "1").ttl(ttl(number)).await?;
    }
    for _ in 0..2 {
        ensure_eq!(once(&from, &to).run().await?.copied, 40);
        for number in 0..40 {
            expect_time_left(&to, &format!("m/{number}"), ttl(number)).await?;
        }
    }
    Ok(())
}

async fn renewed(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    let ttl = 2 * SLACK;
    let lease = from.lease(ttl).await?;
    from.put("m/member", "1").lease(&lease.id).await?;
    from.put_many([("m/permanent", "1"), ("m/obsolete", "1")]).await?;
    once(&from, &to).run().await?;
    for is_compacted in [false, true] {
        for _ in 0..5 {
            sleep(ttl / 2).await;
            from.keep_alive(&lease.id).await?;
        }
        ensure_eq!(to.get("m/member").await?, None);
        if is_compacted {
            from.delete("m/obsolete").await?;
            from.compact(from.put("m/permanent", "2").await?.modified_index).await?;
        }
        once(&from, &to).run().await?;
        expect_time_left(&to, "m/member", ttl).await?;
    }
    ensure_eq!(to.list("m").names().await?, ["m/member", "m/permanent"]);
    Ok(())
}

async fn changing_lease(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put_many([("m/a", "1"), ("m/other", "1")]).await?;
    once(&from, &to).run().await?;
    ensure_eq!(once(&from, &to).run().await?.copied, 0);
    from.put("m/a", "1").ttl(HOUR).await?;
    once(&from, &to).run().await?;
    expect_time_left(&to, "m/a", HOUR).await?;
    once(&from, &to).make_permanent().run().await?;
    ensure_eq!(time_left(&to, "m/a").await?, None);
    once(&from, &to).run().await?;
    expect_time_left(&to, "m/a", HOUR).await?;
    from.put("m/a", "1").await?;
    once(&from, &to).run().await?;
    ensure_eq!(time_left(&to, "m/a").await?, None);
    Ok(())
}

async fn skipped_before(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/skipped", "1").ttl(HOUR).await?;
    from.put("m/obsolete", "1").await?;
    once(&from, &to).skip_leased().run().await?;
    from.put("m/skipped", "2").await?;
    from.delete("m/obsolete").await?;
    from.compact(from.put("m/z", "1").await?.modified_index).await?;
    once(&from, &to).make_permanent().run().await?;
    ensure_eq!(to.list("m").names().await?, ["m/skipped", "m/z"]);
    Ok(())
}

async fn own_keys(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/permanent", "1").await?;
    from.put("m/both", "source").ttl(HOUR).await?;
    for key in ["m/both", "m/later", "m/theirs"] {
        to.put(key, "target").ttl(HOUR).await?;
    }
    expect_kind(once(&from, &to).run().await, &ErrorKind::NotEmpty)?;
    once(&from, &to).skip_leased().run().await?;
    once(&from, &to).skip_leased().compare().delete().run().await?;
    from.put("m/later", "source").ttl(HOUR).await?;
    from.delete("m/both").await?;
    once(&from, &to).skip_leased().delete().run().await?;
    ensure_eq!(to.list("m").await?.iter().filter(|pair| pair.value == "target").count(), 3);
    Ok(())
}
