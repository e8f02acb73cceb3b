//! Tests a mirror whose target has other writers (contract 13.40).

use std::sync::Arc;
use std::time::Duration;

use kvdb_copy::Mirror;
use kvdb_core::Backend;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::details;
use kvdb_core::prelude::*;
use kvdb_testsuite::help::{drop_after, expect_kind};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use tokio::time::{sleep, timeout};

tests! {
    EveryStore {
        "13.40 a mirror neither deletes another writer's key nor stops because of it", needs(LEASES) => harmless_key;
        "13.40 a repeated move does not overwrite the newer values", needs(LEASES) => repeated_move;
        "13.40 a mirror reports success only if the target has every key", needs(LEASES) => deleted_copy;
    }
    Simulator {
        "13.40 a conflict ends when the source deletes its key", needs(LEASES) => past_conflict;
        "13.40 an interrupted run with delete does not license the next run to delete", needs(LEASES) => aborted_delete;
        "13.40 a deleted copy is written again while the source keeps changing", needs(LEASES) => changing_source;
        "13.40 a mirror that is stopped at any moment keeps its copies apart from other keys", needs(LEASES) => stopped;
        "13.40 a replica follows for long in a busy store, and spares a key among its copies", needs(LEASES) => busy_target;
        "13.40 two mirrors in opposite directions put no old value back", needs(LEASES) => opposite_mirrors;
    }
}

const SECOND: Duration = Duration::from_secs(1);

async fn contents(kv: &Handle, directory: &str) -> Proof<Vec<String>> {
    let pairs = kv.list(directory).await?;
    Ok(pairs.iter().map(|pair| format!("{}={}", pair.key, pair.text().unwrap_or_default())).collect())
}

async fn once(from: &Handle, to: &Handle) -> Result<()> {
    Mirror::new(from, to).prefix("m").ttl(to.limits().nearest_ttl(60 * SECOND)).once().run().await.map(drop)
}

async fn harmless_key(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put_many([("m/a", "1"), ("m/obsolete", "1")]).await?;
    once(&from, &to).await?;
    to.put("m/theirs", "precious").await?;
    from.put("m/b", "1").await?;
    once(&from, &to).await?;
    // The mirror has to compare, because the source's history is gone.
    from.delete("m/obsolete").await?;
    from.compact(from.put("m/a", "2").await?.modified_index).await?;
    once(&from, &to).await?;
    let expected = ["m/a=2", "m/b=1", "m/theirs=precious"];
    ensure_eq!(contents(&to, "m").await?, expected);
    expect_kind(Mirror::new(&from, &to).prefix("m").compare().once().run().await, &ErrorKind::NotEmpty)?;
    ensure_eq!(contents(&to, "m").await?, expected);
    Mirror::new(&from, &to).prefix("m").compare().delete().once().run().await?;
    ensure_eq!(contents(&to, "m").await?, ["m/a=2", "m/b=1"]);
    Ok(())
}

async fn repeated_move(ctx: Ctx) -> Proof {
    let old = kvdb::connect("mem:").await?;
    let new = ctx.open().await?;
    old.put_many([("m/a", "1"), ("m/b", "1"), ("m/c", "1")]).await?;
    once(&old, &new).await?;
    new.put_many([("m/a", "newer"), ("m/b", "newer")]).await?;
    old.put("m/a", "forgotten").await?;
    old.delete("m/b").await?;
    for _ in 0..2 {
        let error = expect_kind(once(&old, &new).await, &ErrorKind::NotEmpty)?;
        ensure!(error.message().contains("`m/a`"), "{error}");
        ensure_eq!(contents(&new, "m").await?, ["m/a=newer", "m/b=newer", "m/c=1"]);
    }
    Ok(())
}

async fn deleted_copy(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put_many([("m/a", "1"), ("m/b", "1")]).await?;
    once(&from, &to).await?;
    to.delete("m/a").await?;
    once(&from, &to).await?;
    ensure_eq!(contents(&to, "m").await?, ["m/a=1", "m/b=1"]);
    to.put("m/b", "theirs").await?;
    expect_kind(once(&from, &to).await, &ErrorKind::NotEmpty)?;
    ensure_eq!(contents(&to, "m").await?, ["m/a=1", "m/b=theirs"]);
    Ok(())
}

async fn past_conflict(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/a", "1").await?;
    once(&from, &to).await?;
    to.put("m/k", "theirs").await?;
    let follow = async || timeout(20 * SECOND, Mirror::new(&from, &to).prefix("m").run()).await;
    from.put("m/k", "ours").await?;
    ensure!(follow().await.is_ok_and(|ended| ended.is_err_and(|error| error == ErrorKind::NotEmpty)));
    for number in 0..600 {
        from.put(&format!("m/more/{number}"), "1").await?;
    }
    from.delete("m/k").await?;
    let ended = follow().await;
    ensure!(ended.is_err(), "{ended:?}");
    ensure_eq!((to.count("m/more").await?, to.get("m/k").await?.is_some()), (600, true));
    Ok(())
}

async fn aborted_delete(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put_many((0..1200).map(|number| (format!("m/{number}"), "1"))).await?;
    to.put("m/zz", "theirs").await?;
    let (report, mut copied) = tokio::sync::watch::channel(0);
    let mirror = Mirror::new(&from, &to).prefix("m").delete().once();
    tokio::select! {
        biased;
        _ = copied.wait_for(|copied| *copied > 0) => {}
        ended = mirror.on_progress(move |now| { report.send_replace(now.copied); }).run() => drop(ended?),
    }
    // An in-process store may have finished without yielding.
    if to.get("m/zz").await?.is_some() {
        expect_kind(once(&from, &to).await, &ErrorKind::NotEmpty)?;
        ensure!(to.get("m/zz").await?.is_some());
    } else {
        ensure_eq!(to.count("m").await?, 1200);
    }
    Ok(())
}

async fn changing_source(ctx: Ctx) -> Proof {
    let from = ctx.open_over(Options::new(), Identified).await?;
    let to = kvdb::sim::Sim::like(kvdb::sim::Profile::Consul).client("target")?;
    from.put("m/a", "1").await?;
    from.put("m/hot", "1").await?;
    once(&from, &to).await?;
    to.delete("m/a").await?;
    from.put("m/hot", "2").await?;
    once(&from, &to).await?;
    ensure_eq!(contents(&to, "m").await?, ["m/a=1", "m/hot=2"]);
    Ok(())
}

async fn stopped(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/first", "1").await?;
    once(&from, &to).await?;
    for polls in 0..60 {
        from.put_many([("m/a", polls.to_string()), ("m/b", polls.to_string())]).await?;
        to.put(&format!("m/theirs/{polls:02}"), "1").await?;
        drop_after(once(&from, &to), polls).await.transpose()?;
        from.delete("m/b").await?;
        once(&from, &to).await?;
        ensure_eq!(to.get("m/a").await?.map(|pair| pair.value), Some(polls.to_string().into()));
        ensure_eq!((to.get("m/b").await?, to.count("m/theirs").await?), (None, polls as u64 + 1));
    }
    Ok(())
}

/// Every commit of the mirror is followed by a write elsewhere in the store.
async fn busy_target(ctx: Ctx) -> Proof {
    let from = kvdb::connect("mem:").await?;
    let to = ctx.open().await?;
    from.put("m/first", "1").await?;
    let writes = async {
        for round in 0..1500 {
            sleep(SECOND).await;
            from.put(&format!("m/{}", round % 7), round.to_string()).await?;
            to.put(if round == 100 { "m/theirs" } else { "elsewhere" }, "1").await?;
        }
        sleep(SECOND).await;
        Ok::<_, Error>(())
    };
    tokio::select! {
        ended = Mirror::new(&from, &to).prefix("m").run() => ended.map(drop)?,
        written = writes => written?,
    }
    let position = to.engine().peek(&to.engine().note_key("mirror", "m")?).await?;
    ensure!(position.as_ref().is_some_and(|(value, _)| value.len() < 6000), "{position:?}");
    from.delete_tree("m").await?;
    from.compact(from.put("m/last", "1").await?.modified_index).await?;
    once(&from, &to).await?;
    ensure_eq!(contents(&to, "m").await?, ["m/last=1", "m/theirs=1"]);
    Ok(())
}

/// A store with an id, without which a mirror doesn't trust its earlier position.
#[derive(Debug)]
struct Identified(Arc<dyn Backend>);

impl Decorator for Identified {
    fn inner(&self) -> &dyn Backend {
        &*self.0
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![(details::STORE, "other".to_owned())]
    }
}

async fn opposite_mirrors(ctx: Ctx) -> Proof {
    let one = kvdb::connect("mem:").await?;
    let other = ctx.open_over(Options::new(), Identified).await?;
    for kv in [&one, &other] {
        kv.put("m/counter", "start").await?;
    }
    let mirror = async |from, to| timeout(60 * SECOND, Mirror::new(from, to).prefix("m").run()).await;
    let puts = async {
        sleep(SECOND).await;
        let mut last = None;
        for number in 0..30 {
            last = Some(one.put("m/counter", number.to_string()).await?.modified_index);
            sleep(Duration::from_millis(1)).await;
        }
        Ok::<_, Error>(last)
    };
    let (_, back, last) = tokio::join!(mirror(&one, &other), mirror(&other, &one), puts);
    ensure_eq!(
        one.get("m/counter").await?.map(|pair| pair.modified_index),
        last?,
        "the application's put was replaced"
    );
    ensure!(
        back.as_ref().is_ok_and(|ended| ended.as_ref().is_err_and(|error| *error == ErrorKind::NotEmpty)),
        "{back:?}"
    );
    Ok(())
}
