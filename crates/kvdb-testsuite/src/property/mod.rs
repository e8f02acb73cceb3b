//! Runs random programs on the store and on a model, and compares every result, every revision, every event and the
//! whole history.

mod model;
mod run;
mod step;

use std::time::{Duration, Instant};

use kvdb_core::{Capabilities, KvdbExt};
use run::{Run, Shares, Stop};
use step::{Rng, Step};

use crate::help::DELAY;
use crate::{Ctx, Failure, Proof, ensure};

crate::tests! {
    "property random programs have the results, events and history of the model", tags(NotWrapped) => random_programs;
}

/// The number of steps of one program: enough for some history, and few enough to read.
const STEPS: usize = 150;
/// If `KVDB_SEED` is set, new programs keep starting for this long. Otherwise, the seed and the number of programs are
/// fixed.
const BUDGET: Duration = Duration::from_secs(15);
const LEAST: usize = 4;
/// Replaces `LEAST`, the minimum number of programs, if the store's minimum TTL is several seconds.
const LEAST_OF_LONG_TTLS: usize = 2;
const MOST: usize = 40;
/// The number of programs to run with paused time, where they are CPU-bound.
const WITH_PAUSED_TIME: usize = 3;
/// A TTL that usually leaves time for two more writes.
const FIRST_TTL: Duration = Duration::from_millis(400);
/// The time limit for shrinking a failed program.
const SHRINK: Duration = Duration::from_secs(15);

async fn random_programs(ctx: Ctx) -> Proof {
    let given = std::env::var("KVDB_SEED");
    let explores = given.is_ok();
    let seed = match given {
        Ok(text) => text.parse().map_err(|_| Failure::new(format_args!("KVDB_SEED={text} is no number")))?,
        Err(_) => 1,
    };
    let can = ctx.capabilities();
    let mut rng = Rng::new(seed);
    let mut sum = Shares::default();
    let mut programs = 0;
    let began = Instant::now();
    let quick = ctx.limits().ttl_min < Duration::from_millis(500);
    let least = if quick { LEAST } else { LEAST_OF_LONG_TTLS };
    let (least, most) = if ctx.store().pauses_time() { (WITH_PAUSED_TIME, WITH_PAUSED_TIME) } else { (least, MOST) };
    // By chance, a few programs can have too few steps of one kind. Then more programs run.
    while programs < least
        || explores && programs < most && began.elapsed() < BUDGET
        || programs < MOST && check_mix(&ctx, programs, &sum).is_err()
    {
        let program = step::program(rng.next(), STEPS, can, quick);
        match run(&ctx, &program).await? {
            Ok(shares) => {
                sum.steps += shares.steps;
                sum.conflict += shares.conflict;
                sum.not_found += shares.not_found;
                sum.expired += shares.expired;
                sum.transactions += shares.transactions;
                programs += 1;
            }
            Err((at, Stop::TooSlow)) => crate::fail!("KVDB_SEED={seed}: step {at} outlasted every TTL"),
            Err((at, Stop::Wrong(why))) => {
                eprintln!(
                    "property [{}]: KVDB_SEED={seed}: step {at}: {why}; looking for a shorter program",
                    ctx.store().label()
                );
                let (short, why) = shrink(&ctx, program[..=at.min(program.len() - 1)].to_vec(), why).await?;
                let listing: String = short.iter().map(|step| format!("\n  {step:?}")).collect();
                return Err(Failure::new(format_args!("KVDB_SEED={seed}: {why}\nthe program:{listing}\n")));
            }
        }
    }
    report(&ctx, seed, programs, &sum);
    check_mix(&ctx, programs, &sum)
}

fn report(ctx: &Ctx, seed: u64, programs: usize, sum: &Shares) {
    let share = |count: usize| count as f64 * 100.0 / sum.steps.max(1) as f64;
    let (conflict, not_found, expired) = (share(sum.conflict), share(sum.not_found), share(sum.expired));
    let transactions = share(sum.transactions);
    eprintln!(
        "property [{}]: KVDB_SEED={seed}: {programs} programs, {} steps, Conflict {conflict:.1} %, \
         NotFound {not_found:.1} %, expiry {expired:.1} %, transactions {transactions:.1} %",
        ctx.store().label(),
        sum.steps
    );
}

/// Checks that the programs had enough steps of each kind to prove something.
fn check_mix(ctx: &Ctx, programs: usize, sum: &Shares) -> Proof {
    let steps = sum.steps;
    // With few steps the shares vary more.
    let (twentieth, tenth, hundredth) = if programs < LEAST { (40, 20, 200) } else { (20, 10, 100) };
    ensure!(sum.conflict * twentieth >= steps, "only {} of {steps} steps were conflicts", sum.conflict);
    ensure!(sum.not_found * twentieth >= steps, "only {} of {steps} steps found nothing", sum.not_found);
    ensure!(sum.transactions * tenth >= steps, "only {} of {steps} steps were transactions", sum.transactions);
    let expires = ctx.has(Capabilities::TTL | Capabilities::LEASES);
    ensure!(sum.expired * hundredth >= steps || !expires, "only {} of {steps} steps were expiries", sum.expired);
    Ok(())
}

type Ended = Result<Shares, (usize, Stop)>;

/// Runs a program and reports which step failed, if any. If a TTL expires before the writes that depend on it have
/// finished, the model doesn't apply, so the program is rerun with a longer TTL.
async fn run(ctx: &Ctx, program: &[Step]) -> Proof<Ended> {
    let mut ttl = FIRST_TTL;
    loop {
        match run_with_ttl(ctx, program, ttl).await? {
            Err((_, Stop::TooSlow)) if ttl < DELAY => ttl *= 3,
            ended => return Ok(ended),
        }
    }
}

/// Runs a program in an empty domain.
async fn run_with_ttl(ctx: &Ctx, program: &[Step], ttl: Duration) -> Proof<Ended> {
    let domain = format!("{}/{:08x}", ctx.domain(), rand::random::<u32>());
    let kv = ctx.open_in(&domain).await?;
    let mut run = match Run::begin(&kv, ctx.store(), ttl).await {
        Ok(run) => run,
        Err(stop) => return Ok(Err((0, stop))),
    };
    for (at, step) in program.iter().enumerate() {
        if let Err(stop) = run.step(*step).await {
            // A key that expires later would add a revision to the next program. An error here must not hide `stop`.
            let _ = kv.delete_tree("").await;
            return Ok(Err((at, stop)));
        }
    }
    match run.finish().await {
        Ok(()) => Ok(Ok(run.shares)),
        Err(stop) => Ok(Err((program.len(), stop))),
    }
}

/// Removes steps that the failure does not need, until the time is over.
async fn shrink(ctx: &Ctx, mut program: Vec<Step>, mut why: String) -> Proof<(Vec<Step>, String)> {
    let began = Instant::now();
    let mut chunk = program.len() / 2;
    while chunk > 0 {
        let mut from = 0;
        while from < program.len() {
            if began.elapsed() > SHRINK {
                return Ok((program, why));
            }
            let mut shorter = program.clone();
            shorter.drain(from..(from + chunk).min(program.len()));
            match run(ctx, &shorter).await? {
                Err((_, Stop::Wrong(again))) => (program, why) = (shorter, again),
                _ => from += chunk,
            }
        }
        chunk /= 2;
    }
    Ok((program, why))
}
