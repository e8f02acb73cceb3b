//! Tests how `Shards` distributes shards among members and hands them over (contract 13.24 to 13.27).

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kvdb_core::prelude::*;
use kvdb_recipes::{LockInspector, Shard, Shards, shard_of};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::tap::{Call, Tap};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq, fail};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// The work that runs now, in all members.
#[derive(Clone, Default)]
struct Board(Arc<Mutex<Works>>);

#[derive(Default)]
struct Works {
    running: BTreeMap<Revision, Work>,
    last_tokens: BTreeMap<u32, Revision>,
    /// Overlaps, and tokens that did not rise.
    faults: Vec<String>,
}

struct Work {
    member: &'static str,
    shard: Shard,
}

/// Takes its work off the board when it is dropped.
struct Running {
    board: Board,
    token: Revision,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.board.works().running.remove(&self.token);
    }
}

impl Board {
    fn works(&self) -> MutexGuard<'_, Works> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(&self, member: &'static str, shard: &Shard) -> Running {
        let token = shard.fence().token();
        let mut works = self.works();
        let overlaps = works.running.values().any(|work| work.shard.number() == shard.number());
        if overlaps || works.last_tokens.insert(shard.number(), token) >= Some(token) {
            works.faults.push(format!("{member} begins {shard:?}"));
        }
        works.running.insert(token, Work { member, shard: shard.clone() });
        Running { board: self.clone(), token }
    }

    async fn work(self, member: &'static str, shard: Shard) -> Result<()> {
        let _running = self.begin(member, &shard);
        shard.leaving().await;
        Ok(())
    }

    fn shards_of(&self, member: &str) -> Vec<Shard> {
        self.works().running.values().filter(|work| work.member == member).map(|work| work.shard.clone()).collect()
    }

    /// Waits until these members have these counts, in any order.
    async fn settles(&self, members: &[&str], counts: &[usize]) -> Proof {
        eventually(&format!("{members:?} have {counts:?}"), async || {
            let mut now: Vec<_> = members.iter().map(|member| self.shards_of(member).len()).collect();
            now.sort_unstable();
            Ok(now == counts)
        })
        .await?;
        ensure_eq!(self.works().faults, Vec::<String>::new());
        Ok(())
    }

    fn join(&self, set: Shards, name: &'static str) -> Member {
        let board = self.clone();
        Member::start(set.id(name).address(format!("{name}:80")), move |shard| board.clone().work(name, shard))
    }
}

/// A call in a task of its own.
struct Member {
    call: JoinHandle<Result<()>>,
    stop: oneshot::Sender<()>,
}

impl Member {
    fn start<W>(set: Shards, work: impl FnMut(Shard) -> W + Send + 'static) -> Self
    where
        W: Future<Output = Result<()>> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        Self { call: tokio::spawn(async move { set.run_until(stopped, work).await }), stop }
    }

    async fn stop(self) -> Proof {
        drop(self.stop);
        Ok(soon("the end of the call", self.call).await???)
    }
}

fn ingest(kv: &Handle, count: u32) -> Shards {
    Shards::new(kv, "ingest", count)
}

async fn idle_work(shard: Shard) -> Result<()> {
    shard.leaving().await;
    Ok(())
}

async fn next<T: Send>(received: &mut mpsc::UnboundedReceiver<T>) -> Proof<T> {
    match soon("the next report", received.recv()).await? {
        Some(item) => Ok(item),
        None => fail!("the sender is gone"),
    }
}

pub(super) async fn balance(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    let board = Board::default();
    let a = board.join(ingest(&one, 5), "a");
    board.settles(&["a"], &[5]).await?;
    let b = board.join(ingest(&two, 5), "b");
    let c = board.join(ingest(&three, 5), "c");
    board.settles(&["a", "b", "c"], &[1, 2, 2]).await?;
    a.stop().await?;
    ensure!(board.shards_of("a").is_empty(), "work outlives the call");
    board.settles(&["b", "c"], &[2, 3]).await?;
    b.stop().await?;
    c.stop().await?;
    ensure_eq!(LockInspector::new(&one).list().await?, []);
    Ok(())
}

pub(super) async fn broken(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let (begun, mut begins) = mpsc::unbounded_channel();
    let member = Member::start(ingest(&kv, 1).drain(Duration::from_secs(600)), move |shard| {
        let (alive, dropped) = oneshot::channel::<()>();
        drop(begun.send((shard, dropped)));
        async move {
            let _alive = alive;
            pending().await
        }
    });
    let (first, dropped) = next(&mut begins).await?;
    let kinds: Vec<_> = LockInspector::new(&kv).list().await?.iter().map(|lock| lock.kind()).collect();
    ensure_eq!(kinds, ["shard", "shard"]);
    ensure!(LockInspector::new(&kv).break_lock("ingest/0", first.fence().token()).await?, "it is not held");
    expect_kind(kv.put("offset", "1").fenced_by(&first).await, &ErrorKind::LockLost)?;
    let _ = soon("the drop of the work", dropped).await?;
    ensure!(first.is_leaving() && first.valid_until().is_none(), "{first:?}");
    let (second, _) = next(&mut begins).await?;
    ensure!(second.fence().token() > first.fence().token(), "{second:?}");
    kv.put("offset", "2").fenced_by(&second).await?;
    member.call.abort();
    Ok(())
}

/// The lock is taken and broken between two snapshots of the watch, which therefore delivers nothing.
pub(super) async fn broken_unseen(ctx: Ctx) -> Proof {
    let forgets = kvdb_core::Capabilities::WATCH_RESUME | kvdb_core::Capabilities::ORDERED_UPDATES;
    let (kv, tap) = Tap::without(ctx.backend().await?, forgets).serve(&ctx, Options::new())?;
    let other = ctx.open().await?;
    let inspector = LockInspector::new(&other);
    let (begun, mut begins) = mpsc::unbounded_channel();
    let member = Member::start(ingest(&kv, 1), move |shard| {
        drop(begun.send(shard));
        pending()
    });
    let first = next(&mut begins).await?;
    sleep(Duration::from_secs(1)).await;
    tap.faults.stall(&[Call::Commit]);
    // A feed that waits for a change still delivers that one.
    tap.faults.hold_feeds(true);
    ensure!(inspector.break_lock("ingest/0", first.fence().token()).await?, "it is not held");
    soon("the first loss", first.leaving()).await?;
    tap.faults.heal(&[Call::Commit]);

    let second = next(&mut begins).await?;
    sleep(Duration::from_secs(30)).await;
    ensure!(!second.is_leaving(), "a late watch ends a valid shard");
    ensure!(inspector.break_lock("ingest/0", second.fence().token()).await?, "it is not held");
    tap.faults.hold_feeds(false);
    soon("the second loss", second.leaving()).await?;
    let third = next(&mut begins).await?;
    kv.put("offset", "1").fenced_by(&third).await?;
    member.call.abort();
    Ok(())
}

/// Work that is polled after `leaving()` must have a valid shard: a loss has no drain.
fn fail_if_polled(shard: &Shard) -> Result<()> {
    assert!(shard.valid_until().is_some(), "the work is polled after its loss");
    Ok(())
}

pub(super) async fn drains(ctx: Ctx) -> Proof {
    let [one, two, _] = ctx.racers().await?;
    let (seen, mut offsets) = mpsc::unbounded_channel();
    let consume = |kv: Handle| {
        let seen = seen.clone();
        move |shard: Shard| {
            let kv = kv.clone();
            let seen = seen.clone();
            async move {
                let offset: u32 = kv.get_value("offset").await?.unwrap_or(0);
                let _ = seen.send(offset);
                shard.leaving().await;
                sleep(Duration::from_millis(50)).await;
                kv.put_value("offset", &(offset + 1)).fenced_by(&shard).await.map(drop)
            }
        }
    };
    // The hand-over must not wait for this TTL.
    let set = |kv| ingest(kv, 1).ttl(ctx.ttl(Duration::from_secs(120))).drain(Duration::from_secs(120));
    let first = Member::start(set(&one), consume(one.clone()));
    ensure_eq!(next(&mut offsets).await?, 0);
    let standby = Member::start(set(&two), consume(two.clone()));
    eventually("it has joined", async || Ok(members(&one).await? == 2)).await?;
    first.stop().await?;
    ensure_eq!(next(&mut offsets).await?, 1);
    standby.stop().await?;
    ensure_eq!(one.get_value::<u32>("offset").await?, Some(2));
    Ok(())
}

async fn members(kv: &Handle) -> Result<usize> {
    kv.engine().lock_queue("ingest/members", kvdb_core::LockLayout::Kvdb).await
}

pub(super) async fn routers(ctx: Ctx) -> Proof {
    let [one, two, router] = ctx.racers().await?;
    let mut watch = ingest(&router, 2).watch_owners();
    ensure_eq!(soon("the first state", watch.next()).await??, [None, None]);
    let board = Board::default();
    let a = board.join(ingest(&one, 2), "a");
    let b = board.join(ingest(&two, 2), "b");
    loop {
        let owners = soon("the next owners", watch.next()).await??;
        let shown: BTreeSet<_> = owners.iter().flatten().map(|it| format!("{} at {}", it.id, it.address)).collect();
        if shown.iter().eq(["a at a:80", "b at b:80"]) {
            break;
        }
    }
    eventually("a read shows the tokens of the work", async || {
        let tokens: BTreeSet<_> = ingest(&router, 2).owners().await?.iter().flatten().map(|it| it.token).collect();
        Ok(tokens.len() == 2 && tokens.iter().eq(board.works().running.keys()))
    })
    .await?;

    let other = ingest(&router, 3);
    let refused = expect_kind(
        soon("the refusal", other.run_until(std::future::pending::<()>(), idle_work)).await?,
        &ErrorKind::InvalidArgument,
    )?;
    ensure!(refused.to_string().contains("with 2 shards, not 3; to change the number"), "{refused}");
    expect_kind(other.owners().await, &ErrorKind::InvalidArgument)?;
    expect_kind(soon("the refusal", other.watch_owners().next()).await?, &ErrorKind::InvalidArgument)?;
    a.stop().await?;
    b.stop().await?;
    let board = Board::default();
    let c = board.join(other, "c");
    board.settles(&["c"], &[3]).await?;
    c.stop().await
}

pub(super) async fn dropped(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let board = Board::default();
    let set = ingest(&kv, 4).ttl(ctx.ttl(Duration::from_secs(120)));
    let a = board.join(set.clone(), "a");
    let b = board.join(set, "b");
    board.settles(&["a", "b"], &[2, 2]).await?;
    let kept = board.shards_of("a");
    a.call.abort();
    board.settles(&["b"], &[4]).await?;
    ensure!(kept.iter().all(|shard| shard.is_leaving() && shard.valid_until().is_none()), "{kept:?}");
    b.stop().await
}

pub(super) async fn closed(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let board = Board::default();
    let member = board.join(ingest(&kv, 2), "a");
    board.settles(&["a"], &[2]).await?;
    kv.close().await?;
    expect_kind(soon("the end of the call", member.call).await??, &ErrorKind::Closed)?;
    ensure!(board.shards_of("a").is_empty(), "work outlives the call");
    expect_kind(soon("the end of the watch", ingest(&kv, 2).watch_owners().next()).await?, &ErrorKind::Closed)?;
    Ok(())
}

pub(super) async fn etcd_layout(ctx: Ctx) -> Proof {
    let kv = ctx.open_with(Options::new().set("lock_layout", "etcd")).await?;
    let board = Board::default();
    let a = board.join(ingest(&kv, 4), "a");
    let b = board.join(ingest(&ctx.open().await?, 4), "b");
    board.settles(&["a", "b"], &[2, 2]).await?;
    a.stop().await?;
    b.stop().await
}

pub(super) async fn neighbours(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut locks = Vec::new();
    for name in ["ingest", "ingest/01", "ingest/+0", "ingest/eu", "ingest2/0", "ingest/2"] {
        locks.push(kv.lock(name).await?);
    }
    let nested = Board::default();
    let inner = nested.join(Shards::new(&kv, "ingest/1", 2), "inner");
    let board = Board::default();
    let outer = board.join(ingest(&kv, 3), "outer");
    nested.settles(&["inner"], &[2]).await?;
    // A plain lock with the name of a shard keeps that shard.
    board.settles(&["outer"], &[2]).await?;
    locks.pop();
    board.settles(&["outer"], &[3]).await?;
    inner.stop().await?;
    outer.stop().await
}

pub(super) async fn refused(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let sets = [ingest(&kv, 0), ingest(&kv, u32::MAX), Shards::new(&kv, "", 4), Shards::new(&kv, "_kvdb", 4)];
    for set in sets {
        expect_kind(
            soon("the refusal", set.run_until(std::future::pending::<()>(), idle_work)).await?,
            &ErrorKind::InvalidArgument,
        )?;
        expect_kind(set.owners().await, &ErrorKind::InvalidArgument)?;
    }
    Ok(())
}

pub(super) async fn keys(_: Ctx) -> Proof {
    // FNV-1a's published test vectors are cbf29ce484222325, af63dc4c8601ec8c and 85944171f73967e8.
    ensure_eq!(["", "a", "foobar"].map(|key| shard_of(key, u32::MAX)), [465_788_070, 3_636_858_124, 4_165_036_042]);
    ensure_eq!([0, 1].map(|count| shard_of("a", count)), [0, 0]);
    let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
    for tenant in 0..64_000 {
        *counts.entry(shard_of(format!("tenant-{tenant}"), 64)).or_default() += 1;
    }
    ensure!(counts.len() == 64 && counts.values().all(|count| (850..1150).contains(count)), "{counts:?}");
    Ok(())
}

pub(super) async fn cut(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let board = Board::default();
    let (reported, mut reports) = mpsc::unbounded_channel();
    let set = ingest(&kv, 4).on_failure(move |_, failure| drop(reported.send(failure)));
    let cut_board = board.clone();
    let a = Member::start(set, move |shard| {
        let running = cut_board.begin("a", &shard);
        async move {
            let _running = running;
            shard.leaving().await;
            fail_if_polled(&shard)
        }
    });
    let b = board.join(ingest(&ctx.open().await?, 4), "b");
    board.settles(&["a", "b"], &[2, 2]).await?;
    tap.faults.stall_all();
    board.settles(&["a", "b"], &[0, 4]).await?;
    tap.faults.revive();
    board.settles(&["a", "b"], &[2, 2]).await?;
    a.stop().await?;
    ensure!(reports.try_recv().is_err(), "a loss is no failure of the work");
    b.stop().await
}

pub(super) async fn lost_while_not_polled(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let (started, mut shards) = mpsc::unbounded_channel();
    let set = ingest(&kv, 1);
    let mut call = pin!(set.run_until(std::future::pending::<()>(), |shard| {
        drop(started.send(shard.clone()));
        idle_work(shard)
    }));
    let clone = tokio::select! {
        ended = &mut call => fail!("the call has ended: {ended:?}"),
        shard = next(&mut shards) => shard?,
    };
    ensure!(!clone.is_leaving());
    tap.faults.stall_all();
    let board = Board::default();
    let b = board.join(ingest(&ctx.open().await?, 1), "b");
    board.settles(&["b"], &[1]).await?;
    ensure!(clone.is_leaving(), "a task of the old owner would go on");
    b.stop().await
}

pub(super) async fn closed_in_a_drain(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let (started, mut shards) = mpsc::unbounded_channel();
    let Member { call, stop } = Member::start(ingest(&kv, 1).drain(Duration::from_secs(3600)), move |shard| {
        drop(started.send(shard));
        pending()
    });
    let shard = next(&mut shards).await?;
    drop(stop);
    soon("the drain", shard.leaving()).await?;
    kv.close().await?;
    expect_kind(soon("the end of the call", call).await??, &ErrorKind::Closed)?;
    Ok(())
}

pub(super) async fn listed_after_a_crash(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let board = Board::default();
    let _member = board.join(ingest(&kv, 2), "a");
    board.settles(&["a"], &[2]).await?;
    tap.faults.stall_all();
    let inspector = LockInspector::new(&ctx.open().await?);
    let mut kinds = BTreeSet::new();
    // On Consul, the locks are listed until their delay is over.
    for _ in 0..60 {
        kinds.extend(inspector.list().await?.iter().map(|lock| lock.kind()));
        sleep(Duration::from_secs(1)).await;
    }
    ensure!(kinds.iter().eq(&["shard"]), "{kinds:?}");
    Ok(())
}

pub(super) async fn idle(ctx: Ctx) -> Proof {
    let mut keep_alives = Vec::new();
    for count in [1, 40] {
        let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
        let board = Board::default();
        let member = board.join(ingest(&kv, count), "a");
        board.settles(&["a"], &[count as usize]).await?;
        sleep(Duration::from_secs(1)).await;
        let record = &tap.record;
        let before = [record.reads(), record.commits(), record.keep_alives()];
        sleep(Duration::from_secs(60)).await;
        ensure_eq!([record.grants().len(), record.open_feeds(), record.commits()], [1, 1, before[1]]);
        // The engine looks for stray keys of a lease now and then.
        ensure!(record.reads() - before[0] <= 4, "{} reads with {count} shards", record.reads() - before[0]);
        keep_alives.push(record.keep_alives() - before[2]);
        member.stop().await?;
    }
    ensure!(keep_alives.iter().all(|count| (1..=15).contains(count)), "{keep_alives:?}");
    Ok(())
}

pub(super) async fn stuck(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    let board = Board::default();
    let set = ingest(&one, 6);
    let mut stuck = pin!(set.run_until(std::future::pending::<()>(), |shard| board.clone().work("stuck", shard)));
    let b = board.join(ingest(&two, 6), "b");
    let c = board.join(ingest(&three, 6), "c");
    tokio::select! {
        ended = &mut stuck => fail!("{ended:?}"),
        settled = board.settles(&["stuck", "b", "c"], &[2, 2, 2]) => settled?,
    }
    let held = board.shards_of("stuck");
    c.stop().await?;
    board.settles(&["b"], &[4]).await?;
    for shard in &held {
        one.put("offset", "1").fenced_by(shard).await?;
    }
    tokio::select! {
        ended = &mut stuck => fail!("{ended:?}"),
        settled = board.settles(&["stuck", "b"], &[3, 3]) => settled?,
    }
    ensure!(held.iter().all(|shard| !shard.is_leaving()), "{held:?}");
    b.stop().await
}

pub(super) async fn failures(ctx: Ctx) -> Proof {
    let (reported, mut reports) = mpsc::unbounded_channel();
    let set = ingest(&ctx.open().await?, 2).on_failure(move |shard, failure| drop(reported.send((shard, failure))));
    let (begun, mut begins) = mpsc::unbounded_channel();
    let board = Board::default();
    let healthy = board.clone();
    let mut tries = 0;
    let member = Member::start(set, move |shard| {
        let attempt = (shard.number() == 1).then(|| {
            let _ = begun.send((Instant::now(), shard.fence()));
            tries += 1;
            tries
        });
        if attempt == Some(4) {
            std::panic::resume_unwind(Box::new("in the closure"));
        }
        let healthy = healthy.clone();
        async move {
            match attempt {
                Some(1) => Ok(()),
                Some(2) => Err(Error::new(ErrorKind::NotFound, "no stream")),
                Some(3) => std::panic::resume_unwind(Box::new("in the future".to_owned())),
                _ => healthy.work("a", shard).await,
            }
        }
    });
    let (mut last, fence) = next(&mut begins).await?;
    let texts = ["returned before", "no stream", "panicked: in the future", "panicked: in the closure"];
    for (text, longest) in texts.into_iter().zip([1, 2, 4, 8]) {
        let (shard, failure) = next(&mut reports).await?;
        ensure!(shard == 1 && failure.to_string().contains(text), "{shard}: {failure}");
        ensure_eq!(failure.is::<Error>(), text == "no stream");
        let (again, same) = next(&mut begins).await?;
        let longest = Duration::from_secs(longest);
        ensure!((longest / 2..=longest).contains(&(again - last)) && same == fence, "{:?}", again - last);
        last = again;
    }
    board.settles(&["a"], &[2]).await?;
    member.stop().await?;
    ensure!(reports.try_recv().is_err(), "a drain is no failure");
    Ok(())
}

pub(super) async fn overrun(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    for (set, drain) in [(ingest(&kv, 1), 10), (ingest(&kv, 1).drain(Duration::from_secs(40)), 40)] {
        let (reported, mut reports) = mpsc::unbounded_channel();
        let (begun, mut begins) = mpsc::unbounded_channel();
        let member = Member::start(set.on_failure(move |_, failure| drop(reported.send(failure))), move |shard| {
            drop(begun.send(shard));
            pending()
        });
        let shard = next(&mut begins).await?;
        let stopped = Instant::now();
        drop(member.stop);
        sleep(Duration::from_secs(drain - 1)).await;
        kv.put("offset", "1").fenced_by(&shard).await?;
        ensure!(next(&mut reports).await?.to_string().contains("drain time"), "another failure");
        ensure_eq!(stopped.elapsed().as_secs(), drain);
        soon("the end of the call", member.call).await???;
        expect_kind(kv.put("offset", "2").fenced_by(&shard).await, &ErrorKind::LockLost)?;
    }
    Ok(())
}
