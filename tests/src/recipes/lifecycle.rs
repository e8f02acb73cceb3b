//! Tests the lifecycle of the four `run_until` calls (contract 13.28 to 13.34, 13.39).

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, try_join_all};
use kvdb::sim::inject::{Call, Injected, Transport};
use kvdb_core::prelude::*;
use kvdb_recipes::{Election, Once, Queue, Shards};
use kvdb_testsuite::help::{eventually, expect_kind, soon};
use kvdb_testsuite::tap::Tap;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq, fail};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::sleep;

const RECIPES: [&str; 4] = ["leader", "periodic", "queue", "shards"];
const LONG: Duration = Duration::from_secs(600);

/// One run of the work. The test decides how it ends.
struct Run {
    fence: Fence,
    leaving: BoxFuture<'static, ()>,
    end: oneshot::Sender<fn() -> Result<()>>,
}

struct Replica {
    call: JoinHandle<Result<()>>,
    stop: Option<oneshot::Sender<()>>,
    runs: mpsc::UnboundedReceiver<Run>,
    failures: mpsc::UnboundedReceiver<String>,
}

impl Replica {
    fn start(kv: &Handle, recipe: &str, ttl: Duration, drain: Duration) -> Self {
        let (stop, stopped) = oneshot::channel();
        let (began, runs) = mpsc::unbounded_channel();
        let (failed, failures) = mpsc::unbounded_channel();
        macro_rules! spawn {
            ($recipe:expr) => {{
                let recipe = $recipe.id("me").ttl(ttl).drain(drain);
                let recipe = recipe.on_failure(move |_, failure| drop(failed.send(failure.to_string())));
                tokio::spawn(async move {
                    let running = recipe.run_until(stopped, |held| {
                        let (end, ended) = oneshot::channel();
                        let fence = Fence::from(&held);
                        let _ = began.send(Run { fence, leaving: async move { held.leaving().await }.boxed(), end });
                        async { if let Ok(result) = ended.await { result() } else { pending().await } }
                    });
                    running.await
                })
            }};
        }
        let call = match recipe {
            "leader" => spawn!(Election::new(kv, recipe).address("here")),
            // The period does not end during a test.
            "periodic" => spawn!(Once::new(kv, recipe).every(Duration::from_secs(1 << 40)).offset(LONG)),
            "queue" => spawn!(Queue::new(kv, recipe).backoff(Duration::ZERO, Duration::ZERO)),
            _ => spawn!(Shards::new(kv, recipe, 1)),
        };
        Self { call, stop: Some(stop), runs, failures }
    }

    async fn next_run(&mut self) -> Proof<Run> {
        match soon("the next run", self.runs.recv()).await? {
            Some(run) => Ok(run),
            None => fail!("the call has ended: {:?}", (&mut self.call).await),
        }
    }

    async fn next_failure(&mut self) -> Proof<String> {
        Ok(soon("the next failure", self.failures.recv()).await?.unwrap_or_default())
    }

    async fn stop(&mut self) -> Proof {
        self.stop = None;
        Ok(soon("the end of the call", &mut self.call).await???)
    }
}

async fn with_a_job(ctx: &Ctx) -> Result<Handle> {
    let kv = ctx.open().await?;
    Queue::new(&kv, "queue").put("job").await.map(|_| kv)
}

pub(super) async fn holds_a_lock(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    for recipe in ["leader", "periodic", "shards"] {
        let mut replica = Replica::start(&kv, recipe, ctx.ttl(LONG), Duration::ZERO);
        let run = replica.next_run().await?;
        let holder = kv.lock_holder(if recipe == "shards" { "shards/0" } else { recipe }).await?;
        ensure_eq!(holder.map(|holder| holder.id), Some("me".to_owned()));
        kv.put("result", recipe).fenced_by(&run.fence).await?;
        replica.stop().await?;
    }
    Ok(())
}

pub(super) async fn leads_again(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut replica = Replica::start(&kv, "leader", ctx.ttl(LONG), Duration::ZERO);
    let first = replica.next_run().await?;
    let leader = Election::new(&kv, "leader").leader().await?;
    ensure!(leader.as_ref().is_some_and(|leader| leader.value == "here"), "{leader:?}");
    let _ = first.end.send(|| Ok(()));
    replica.next_failure().await?;
    ensure!(replica.next_run().await?.fence.token() > first.fence.token(), "it has not resigned");
    replica.stop().await
}

pub(super) async fn numbers_periods(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut replica = Replica::start(&kv, "periodic", ctx.ttl(LONG), LONG);
    let _ = replica.next_run().await?.end.send(|| Ok(()));
    replica.stop().await?;
    ensure_eq!(Once::new(&kv, "periodic").last().await?.map(|record| record.number), Some(LONG.as_secs()));
    Ok(())
}

pub(super) async fn first_tick(ctx: Ctx) -> Proof {
    let replica_at = async |second: u64| {
        let kv = ctx.open().await?;
        kvdb_core::internal::set_clock(&kv, move || UNIX_EPOCH + Duration::from_secs(second));
        let ticks = [3600, 7200].map(|tick| UNIX_EPOCH + Duration::from_secs(tick));
        let job = Once::new(&kv, "periodic").ttl(ctx.ttl(LONG));
        Proof::Ok(job.schedule(move |after| ticks.into_iter().find(|tick| *tick > after)))
    };
    let kv = ctx.open().await?;
    let key = kv.engine().note_key("first-seen", "periodic")?;
    let is_seen = async || Ok(kv.engine().peek(&key).await?.is_some());
    let work = |_| std::future::ready(Ok::<_, Error>(()));

    replica_at(1000).await?.run_until(eventually("the schedule is seen", is_seen), work).await?;
    ensure!(is_seen().await? && kv.count("").await? == 0);

    let is_forgotten = async || Ok(kv.engine().peek(&key).await?.is_none());
    replica_at(4000).await?.run_until(eventually("the hidden key is deleted", is_forgotten), work).await?;
    ensure!(is_forgotten().await?);
    let record: serde_json::Value = kv.get_value("once/periodic").await?.unwrap_or_default();
    ensure!(record["number"] == 3600 && record["next"] == "1970-01-01T02:00:00Z", "{record}");
    Ok(())
}

pub(super) async fn gives_back(ctx: Ctx) -> Proof {
    let kv = with_a_job(&ctx).await?;
    let mut replica = Replica::start(&kv, "queue", ctx.ttl(LONG), LONG);
    let run = replica.next_run().await?;
    replica.stop = None;
    soon("leaving", run.leaving).await?;
    let _ = run.end.send(|| Err(Error::invalid("interrupted")));
    replica.stop().await?;
    ensure_eq!(soon("the job", Queue::new(&kv, "queue").next()).await??.attempt, 1);
    Ok(())
}

pub(super) async fn drains(ctx: Ctx) -> Proof {
    let kv = &with_a_job(&ctx).await?;
    let ttl = ctx.ttl(LONG);
    let case = |recipe| async move {
        let mut hasty = Replica::start(kv, recipe, ttl, Duration::ZERO);
        let cut_off = hasty.next_run().await?;
        let mut patient = Replica::start(kv, recipe, ttl, LONG);
        hasty.stop().await?;
        ensure!(cut_off.end.is_closed() && hasty.next_failure().await?.contains("drain time"), "{recipe}");

        let run = patient.next_run().await?;
        expect_kind(kv.put("late", "1").fenced_by(&cut_off.fence).await, &ErrorKind::LockLost)?;
        patient.stop = None;
        soon("leaving", run.leaving).await?;
        kv.put(&format!("results/{recipe}"), "1").fenced_by(&run.fence).await?;
        ensure!(run.end.send(|| Ok(())).is_ok(), "{recipe} was dropped in its drain time");
        patient.stop().await?;
        ensure!(patient.runs.is_empty() && patient.failures.is_empty(), "{recipe}");
        Proof::Ok(())
    };
    try_join_all(RECIPES.map(case)).await?;
    ensure!(
        Queue::new(kv, "queue").is_empty().await? && Once::new(kv, "periodic").last().await?.is_some(),
        "not recorded"
    );
    Ok(())
}

pub(super) async fn retries(ctx: Ctx) -> Proof {
    let kv = &with_a_job(&ctx).await?;
    let ttl = ctx.ttl(LONG);
    let case = |recipe| async move {
        let mut replica = Replica::start(kv, recipe, ttl, Duration::ZERO);
        let failures: [fn() -> Result<()>; 2] =
            [|| Err(Error::invalid("no mail server")), || std::panic::resume_unwind(Box::new("no mail server"))];
        for failure in failures {
            let _ = replica.next_run().await?.end.send(failure);
            ensure!(replica.next_failure().await?.contains("no mail server"), "{recipe}");
        }
        replica.next_run().await?;
        replica.stop().await
    };
    try_join_all(RECIPES.map(case)).await.map(drop)
}

pub(super) async fn loses(ctx: Ctx) -> Proof {
    with_a_job(&ctx).await?;
    for recipe in RECIPES {
        let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
        let ttl = ctx.ttl(Duration::from_secs(10));
        let mut replica = Replica::start(&kv, recipe, ttl, Duration::ZERO);
        let run = replica.next_run().await?;
        tap.faults.die();
        sleep(ttl + Duration::from_millis(2)).await;
        ensure!(run.end.is_closed(), "{recipe} runs after its TTL");
        tap.faults.revive();
        ensure!(replica.next_run().await?.fence.token() > run.fence.token(), "{recipe}");
        replica.stop().await?;
    }
    Ok(())
}

/// Refuses calls with one kind of error.
#[derive(Debug, Default)]
struct Refusal {
    kind: std::sync::Mutex<Option<ErrorKind>>,
    allows_reads: bool,
    has_refused: tokio::sync::Notify,
}

impl Refusal {
    fn set(&self, kind: Option<ErrorKind>) {
        *self.kind.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = kind;
    }

    async fn open(self: &Arc<Self>, ctx: &Ctx) -> Result<Handle> {
        let backend = Injected::new(ctx.backend().await?, Arc::<Self>::clone(self));
        ctx.handle(Arc::new(backend), ctx.domain(), Options::new())
    }
}

impl Transport for Refusal {
    fn carry(&self, call: Call, request: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        let kind = self.kind.lock().ok().and_then(|kind| kind.clone());
        match kind.filter(|_| !self.allows_reads || matches!(call, Call::Grant { .. })) {
            Some(kind) => {
                self.has_refused.notify_one();
                std::future::ready(Err(Error::new(kind, "refused"))).boxed()
            }
            None => request.map(Ok).boxed(),
        }
    }
}

pub(super) async fn misconfigured(ctx: Ctx) -> Proof {
    let kv = with_a_job(&ctx).await?;
    for recipe in RECIPES {
        let error = soon(recipe, Replica::start(&kv, recipe, Duration::ZERO, LONG).call).await??.err();
        ensure!(matches!(error.as_ref().map(Error::kind), Some(ErrorKind::TtlNotSupported { .. })), "{error:?}");
        for (kind, allows_reads) in [(ErrorKind::Unauthenticated, false), (ErrorKind::PermissionDenied, true)] {
            let kv = Arc::new(Refusal { kind: Some(kind.clone()).into(), allows_reads, ..Refusal::default() })
                .open(&ctx)
                .await?;
            let mut replica = Replica::start(&kv, recipe, ctx.ttl(LONG), LONG);
            expect_kind(soon(recipe, &mut replica.call).await??, &kind)?;
        }
    }
    Ok(())
}

pub(super) async fn outlasts_refusals(ctx: Ctx) -> Proof {
    use ErrorKind::{Corrupt, Internal, InvalidConfig, PermissionDenied, StorageFull, Unauthenticated};
    with_a_job(&ctx).await?;
    for recipe in RECIPES {
        let refusal = Arc::new(Refusal::default());
        let ttl = ctx.ttl(Duration::from_secs(10));
        let mut replica = Replica::start(&refusal.open(&ctx).await?, recipe, ttl, LONG);
        replica.next_run().await?;
        for kind in [StorageFull, Unauthenticated, PermissionDenied, InvalidConfig, Internal] {
            refusal.set(Some(kind));
            sleep(2 * ttl).await;
            refusal.set(None);
            replica.next_run().await?;
        }
        refusal.set(Some(Corrupt));
        expect_kind(soon(recipe, &mut replica.call).await??, &Corrupt)?;
    }
    Ok(())
}

pub(super) async fn records_after_a_refusal(ctx: Ctx) -> Proof {
    with_a_job(&ctx).await?;
    for recipe in ["periodic", "queue"] {
        let refusal = Arc::new(Refusal::default());
        let mut replica = Replica::start(&refusal.open(&ctx).await?, recipe, ctx.ttl(LONG), LONG);
        let run = replica.next_run().await?;
        refusal.set(Some(ErrorKind::StorageFull));
        let _ = run.end.send(|| Ok(()));
        soon("a refusal", refusal.has_refused.notified()).await?;
        refusal.set(None);
        replica.stop().await?;
        ensure_eq!([replica.runs.len(), replica.failures.len()], [0, 0]);
    }
    let kv = ctx.open().await?;
    ensure!(
        Queue::new(&kv, "queue").is_empty().await? && Once::new(&kv, "periodic").last().await?.is_some(),
        "not recorded"
    );
    Ok(())
}
