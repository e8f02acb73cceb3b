//! Tests `Once`, which lets one of several callers run a job and records its completion (contract 13.22).

use std::fmt::{self, Write as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use kvdb_core::backend::decorator::Decorator;
use kvdb_core::backend::{Fetched, Key, Read};
use kvdb_core::prelude::*;
use kvdb_core::{Backend, Consistency, LockLayout, Retry};
use kvdb_recipes::{Once, OnceOutcome, OnceTurn, Queue};
use kvdb_testsuite::help::{eventually, expect_error, expect_kind, soon};
use kvdb_testsuite::tap::{Call, Tap};
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq, fail};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tracing::instrument::WithSubscriber;
use tracing::span::{Attributes, Id, Record};
use tracing::{Level, Metadata, Subscriber};

use crate::locks::queued;

#[derive(Debug)]
enum AppError {
    NoPaper,
    Store(Error),
}

impl From<Error> for AppError {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

enum End {
    Succeed,
    Fail,
    Panic,
}

/// A call in a task of its own, whose work goes on until the test ends it.
struct Caller {
    call: JoinHandle<Result<OnceOutcome<()>, AppError>>,
    turn: oneshot::Receiver<OnceTurn>,
    end: oneshot::Sender<End>,
}

impl Caller {
    fn start(kv: &Handle, number: u64) -> Self {
        let (begun, turn) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let work = async move |turn| {
            drop(begun.send(turn));
            match ended.await {
                Ok(End::Succeed) => Ok(()),
                Ok(End::Fail) | Err(_) => Err(AppError::NoPaper),
                Ok(End::Panic) => std::panic::resume_unwind(Box::new("the work panics")),
            }
        };
        let once = report(kv);
        Self { call: tokio::spawn(async move { once.run(number, work).await }), turn, end }
    }

    /// Starts a call, and returns when it has this place in the queue of the lock.
    async fn waiting(ctx: &Ctx, kv: &Handle, number: u64, place: usize) -> Proof<Self> {
        let caller = Self::start(kv, number);
        eventually("it waits", async || Ok(queued(ctx, "report").await? == place)).await?;
        Ok(caller)
    }

    async fn works(&mut self) -> Proof<OnceTurn> {
        Ok(soon("its turn", &mut self.turn).await??)
    }

    async fn end(self, end: End) -> Proof<Result<OnceOutcome<()>, AppError>> {
        let _ = self.end.send(end);
        Ok(soon("the end of the call", self.call).await??)
    }

    async fn has_run(self) -> Proof {
        let outcome = self.end(End::Succeed).await?;
        ensure!(matches!(outcome, Ok(OnceOutcome::Ran(()))), "{outcome:?}");
        Ok(())
    }

    /// Returns the recorded number. Work that begins fails, and so does this.
    async fn finds_done(self) -> Proof<u64> {
        match self.end(End::Fail).await? {
            Ok(OnceOutcome::Done(record)) => Ok(record.number),
            other => fail!("{other:?}"),
        }
    }
}

fn report(kv: &Handle) -> Once {
    Once::new(kv, "report")
}

/// Returns whether the work ran.
async fn runs(once: &Once, number: u64) -> Result<bool> {
    Ok(once.run(number, async |_| Ok::<_, Error>(())).await? == OnceOutcome::Ran(()))
}

async fn last(kv: &Handle) -> Proof<Option<u64>> {
    Ok(report(kv).last().await?.map(|record| record.number))
}

pub(super) async fn one_of_several(ctx: Ctx) -> Proof {
    let racers = ctx.racers().await?;
    for number in [0, 7] {
        let call = async |kv| {
            let ran = runs(&report(kv), number).await?;
            ensure_eq!(last(kv).await?, Some(number), "when the call has returned");
            Proof::Ok(ran)
        };
        let [one, two, three] = &racers;
        let ran = soon("all calls", try_join_all([call(one), call(two), call(three)])).await??;
        ensure_eq!(ran.iter().filter(|ran| **ran).count(), 1);
    }
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    tap.faults.refuse_from_now(&[Call::Commit, Call::Grant, Call::Watch]);
    let before = tap.record.reads();
    for number in [7, 3] {
        ensure!(!runs(&report(&kv).wait(Duration::ZERO), number).await?, "{number} ran");
    }
    ensure_eq!(tap.record.reads() - before, 2, "the reads of two calls");
    Ok(())
}

pub(super) async fn after_an_error(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    let mut first = Caller::start(&one, 7);
    let stale = first.works().await?;
    let mut second = Caller::waiting(&ctx, &two, 7, 2).await?;
    let third = Caller::waiting(&ctx, &three, 7, 3).await?;
    ensure!(second.turn.try_recv().is_err(), "two work at once");
    let failed = first.end(End::Fail).await?;
    ensure!(matches!(failed, Err(AppError::NoPaper)), "{failed:?}");

    let turn = second.works().await?;
    ensure_eq!((turn.number(), turn.last()), (7, None));
    expect_kind(one.put("result", "stale").fenced_by(&stale).await, &ErrorKind::LockLost)?;
    expect_kind(stale.finish_with([txn::put("result", "stale")]).await, &ErrorKind::LockLost)?;
    ensure_eq!((one.get("result").await?, last(&one).await?), (None, None));
    turn.clone().finish_with([txn::put("result", "first")]).await?;
    expect_kind(turn.finish_with([txn::put("result", "again")]).await, &ErrorKind::Modified)?;
    second.has_run().await?;
    ensure_eq!(third.finds_done().await?, 7);
    ensure_eq!(one.get("result").await?.map(|pair| pair.value), Some("first".into()));
    Ok(())
}

pub(super) async fn after_a_panic_or_a_drop(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    let mut panicking = Caller::start(&one, 7);
    panicking.works().await?;
    let mut dropped = Caller::waiting(&ctx, &two, 7, 2).await?;
    let mut third = Caller::waiting(&ctx, &three, 7, 3).await?;
    ensure!(panicking.end(End::Panic).await.is_err(), "the panic has not reached the caller");
    dropped.works().await?;
    dropped.call.abort();
    third.works().await?;
    ensure!(dropped.end.is_closed(), "the work of the dropped call goes on");
    third.has_run().await
}

pub(super) async fn cut_runner(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let mut cut = Caller::start(&kv, 7);
    cut.works().await?;
    let mut next = Caller::waiting(&ctx, &ctx.open().await?, 7, 2).await?;
    tap.faults.stall_all();
    next.works().await?;
    ensure!(cut.end.is_closed(), "two work at once");
    let lost = cut.end(End::Succeed).await?;
    ensure!(matches!(&lost, Err(AppError::Store(error)) if *error == ErrorKind::LockLost), "{lost:?}");
    tap.faults.revive();
    next.has_run().await
}

pub(super) async fn low_number(ctx: Ctx) -> Proof {
    let [one, two, three] = ctx.racers().await?;
    let mut first = Caller::start(&one, 1);
    first.works().await?;
    let mut higher = Caller::waiting(&ctx, &two, 2, 2).await?;
    let low = Caller::waiting(&ctx, &three, 1, 3).await?;
    first.has_run().await?;
    ensure_eq!(higher.works().await?.last(), Some(1));
    ensure_eq!(low.finds_done().await?, 1);
    higher.has_run().await
}

pub(super) async fn declines(ctx: Ctx) -> Proof {
    let impatient = report(&ctx.open().await?).wait(Duration::ZERO);
    let mut runner = Caller::start(&ctx.open().await?, 7);
    runner.works().await?;
    let declined = soon("the refusal", runs(&impatient, 7)).await?;
    expect_error(declined, "LockTimeout", |kind| matches!(kind, ErrorKind::LockTimeout { .. }))?;
    runner.has_run().await?;
    ensure_eq!((runs(&impatient, 7).await?, runs(&impatient, 8).await?), (false, true));
    Ok(())
}

/// A store whose plain reads of single keys are so old that they find nothing.
#[derive(Debug)]
struct Stale(Arc<dyn Backend>);

impl Decorator for Stale {
    fn inner(&self) -> &dyn Backend {
        &*self.0
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities() - Capabilities::LINEARIZABLE_READS
    }

    async fn get(&self, key: &Key, read: &Read) -> Result<Fetched> {
        let absent = Key::from("absent");
        self.0.get(if read.consistency == Consistency::Strict { key } else { &absent }, read).await
    }
}

pub(super) async fn stale_reads(ctx: Ctx) -> Proof {
    ensure!(runs(&report(&ctx.open().await?), 7).await?);
    ensure!(!runs(&report(&ctx.open_over(Options::new(), Stale).await?), 7).await?, "the job ran again");
    Ok(())
}

pub(super) async fn record(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let once = report(&kv).id("host-1");
    let began = SystemTime::now() - Duration::from_secs(1);
    ensure_eq!(once.last().await?, None);
    ensure!(runs(&once, u64::MAX).await? && !runs(&once, 8).await?);
    let Some(record) = once.last().await? else { fail!("no record") };
    ensure!(record.number == u64::MAX && record.by == "host-1" && record.at >= Some(began), "{record:?}");

    once.reset(Some(7)).await?;
    ensure_eq!((runs(&once, 7).await?, runs(&once, 8).await?), (false, true));
    for _ in 0..2 {
        once.reset(None).await?;
    }
    ensure!(runs(&once, 0).await?);

    kv.put("once/report", "20\n").await?;
    ensure_eq!(once.last().await?.map(|record| (record.number, record.at)), Some((20, None)));
    ensure_eq!((runs(&once, 20).await?, runs(&once, 21).await?), (false, true));
    for damaged in ["", "-1", "{}", "yesterday"] {
        kv.put("once/report", damaged).await?;
        let error = expect_kind(soon("the error", runs(&once, 22)).await?, &ErrorKind::Serialization)?;
        ensure_eq!(error.key(), Some("once/report"));
    }
    once.reset(Some(21)).await?;
    ensure!(runs(&once, 22).await?);
    expect_kind(soon("the error", runs(&Once::new(&kv, ""), 1)).await?, &ErrorKind::InvalidArgument)?;
    Ok(())
}

pub(super) async fn reset_during_the_work(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let mut runner = Caller::start(&kv, 7);
    runner.works().await?;
    report(&kv).reset(Some(3)).await?;
    runner.has_run().await?;
    ensure_eq!(last(&kv).await?, Some(7));

    let mut runner = Caller::start(&kv, 8);
    runner.works().await?;
    report(&kv).reset(Some(20)).await?;
    let outcome = runner.end(End::Succeed).await?;
    ensure!(matches!(&outcome, Ok(OnceOutcome::Done(record)) if record.number == 20), "{outcome:?}");
    Ok(())
}

pub(super) async fn lost_reply(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let mut runner = Caller::start(&kv, 1);
    runner.works().await?;
    tap.faults.refuse_next(Call::CommitReply, 1);
    runner.has_run().await?;

    let mut runner = Caller::start(&kv, 2);
    let turn = runner.works().await?;
    tap.faults.refuse_next(Call::CommitReply, 1);
    turn.finish_with([Queue::new(&kv, "mails").put_op("mail")]).await?;
    runner.has_run().await?;
    ensure_eq!(Queue::new(&kv, "mails").len().await?, 1);
    Ok(())
}

pub(super) async fn in_doubt(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let operator = report(&ctx.open().await?);
    let mut runner = Caller::start(&kv, 1);
    let turn = runner.works().await?;
    tap.faults.refuse_next(Call::CommitReply, 1);
    tap.faults.refuse_from_now(&[Call::Get]);
    let replace = async {
        // Meanwhile the write is repeated, and its condition fails.
        tokio::time::sleep(Duration::from_secs(60)).await;
        operator.reset(Some(20)).await.inspect(|()| tap.faults.revive())
    };
    let (finished, replaced) = tokio::join!(turn.finish_with([txn::put("result", "sent")]), replace);
    replaced?;
    ensure_eq!(expect_kind(finished, &ErrorKind::Modified)?.retry(), Retry::Ambiguous);
    ensure!(kv.get("result").await?.is_some());
    Ok(())
}

pub(super) async fn finished(ctx: Ctx) -> Proof {
    let (kv, tap) = Tap::open(&ctx, Options::new()).await?;
    let mut runner = Caller::start(&kv, 1);
    runner.works().await?.finish_with([]).await?;
    tap.faults.refuse_from_now(&[Call::Get]);
    runner.has_run().await?;
    tap.faults.revive();
    Ok(())
}

pub(super) async fn etcd_layout(ctx: Ctx) -> Proof {
    in_layout(&ctx, LockLayout::Etcd).await
}

pub(super) async fn portworx_layout(ctx: Ctx) -> Proof {
    in_layout(&ctx, LockLayout::Portworx).await
}

async fn in_layout(ctx: &Ctx, layout: LockLayout) -> Proof {
    let open = || ctx.open_with(Options::new().lock_layout(layout));
    let one = open().await?;
    let other = open().await?;
    for number in [1, 2] {
        let mut runner = Caller::start(&one, number);
        runner.works().await?;
        let refused = other.try_lock("report").await;
        expect_error(refused, "LockTimeout", |kind| matches!(kind, ErrorKind::LockTimeout { .. }))?;
        let waiter = Caller::start(&other, number);
        runner.has_run().await?;
        ensure_eq!(waiter.finds_done().await?, number);
    }
    Ok(())
}

/// Keeps the text of all warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<String>>);

impl Subscriber for Warnings {
    fn enabled(&self, line: &Metadata<'_>) -> bool {
        *line.level() == Level::WARN
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, line: &tracing::Event<'_>) {
        let mut text = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        line.record(&mut |_: &tracing::field::Field, value: &dyn fmt::Debug| {
            let _ = write!(text, "{value:?} ");
        });
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

pub(super) async fn warns(ctx: Ctx) -> Proof {
    let once = report(&ctx.open().await?).id("wrong-clock");
    // The second call registers the warning with `tracing`, so no other thread does that while this test listens.
    ensure!(runs(&once, 9000).await? && !runs(&once, 7).await?);
    let warnings = Warnings::default();
    let text = || warnings.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
    runs(&once, 9000).with_subscriber(warnings.clone()).await?;
    ensure_eq!(text(), "");
    runs(&once, 7).with_subscriber(warnings.clone()).await?;
    ensure!(["9000", "wrong-clock", "once/report"].iter().all(|part| text().contains(part)), "{}", text());
    ensure!(!text().contains("delete"), "without its record, a migration starts from its first step");
    Ok(())
}
