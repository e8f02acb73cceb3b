//! Tests calls that combine several conditions and fences.

use kvdb_core::prelude::*;
use kvdb_core::{CallOptions, Fence, Txn};
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const CALLS: usize = 120;
const KEY: &str = "data/key";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Put,
    Delete,
    DeleteTree,
    DeleteEmptyTree,
    Txn,
    TxnThatReads,
    TxnWithFencesAsConditions,
    Tx,
    RunTransaction,
}

const ALL_CALLS: [Call; 9] = [
    Call::Put,
    Call::Delete,
    Call::DeleteTree,
    Call::DeleteEmptyTree,
    Call::Txn,
    Call::TxnThatReads,
    Call::TxnWithFencesAsConditions,
    Call::Tx,
    Call::RunTransaction,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Revision,
    Created,
    Value,
}

#[derive(Clone, Copy, Debug)]
struct Condition {
    subject: Subject,
    holds: bool,
}

#[derive(Clone, Debug)]
struct KnownFence {
    fence: Fence,
    holds: bool,
}

/// Returns fences that hold and fences that do not. Two of them are on the same key, as those of a job's attempts are.
async fn fences(kv: &Handle, leader: &LockGuard) -> Proof<Vec<KnownFence>> {
    let released = kv.lock("released").await?;
    released.release().await?;
    let first_attempt = kv.engine().fence(&kv.put("claim", "1").await?)?;
    let second_attempt = kv.engine().fence(&kv.put("claim", "2").await?)?;
    let account = kv.engine().fence(&kv.put("account", "").await?)?;
    let held = [leader.fence(), second_attempt, account].map(|fence| KnownFence { fence, holds: true });
    let lost = [released.fence(), first_attempt].map(|fence| KnownFence { fence, holds: false });
    Ok([&held[..], &held, &lost].concat())
}

async fn send(kv: &Handle, call: Call, pair: &KvPair, conditions: &[Condition], fences: &[Fence]) -> kvdb::Result<()> {
    macro_rules! fenced {
        ($builder:expr) => {
            fences.iter().fold($builder, |builder, fence| builder.fenced_by(fence))
        };
    }
    macro_rules! conditional {
        ($builder:expr) => {
            conditions.iter().fold($builder, |builder, condition| {
                let offset = u64::from(!condition.holds);
                match condition.subject {
                    Subject::Revision => builder.if_revision(pair.modified_index.get() + offset),
                    Subject::Created => builder.if_created(pair.created_index.get() + offset),
                    Subject::Value => builder.if_value(if condition.holds { "old" } else { "other" }),
                }
            })
        };
    }
    match call {
        Call::Put => conditional!(fenced!(kv.put(KEY, "new"))).await.map(drop),
        Call::Delete => conditional!(fenced!(kv.delete(KEY))).await.map(drop),
        Call::DeleteTree => fenced!(kv.delete_tree("data")).await.map(drop),
        Call::DeleteEmptyTree => fenced!(kv.delete_tree("empty")).await.map(drop),
        Call::Txn => fenced!(kv.txn()).then(txn::put(KEY, "new")).await.map(drop),
        Call::TxnThatReads => {
            fenced!(kv.txn()).when(txn::value(KEY).ne("old")).otherwise(txn::put(KEY, "new")).await.map(drop)
        }
        Call::TxnWithFencesAsConditions => {
            let txn = fences.iter().fold(kv.txn(), |txn, fence| txn.when(fence.clone()));
            let reply = txn.then(txn::put(KEY, "new")).await?;
            if reply.succeeded { Ok(()) } else { Err(kvdb::Error::new(ErrorKind::LockLost, "")) }
        }
        Call::Tx => {
            let tx = kv.tx();
            fences.iter().try_for_each(|fence| tx.fenced_by(fence))?;
            tx.put(KEY, "new")?;
            let prepared = tx.prepare().await;
            let committed = tx.commit().await;
            assert_eq!(prepared.is_ok(), committed.is_ok(), "{prepared:?}, and then {committed:?}");
            committed.map(drop)
        }
        Call::RunTransaction => {
            let (outer, inner) = fences.split_at(fences.len().div_ceil(2));
            let transaction = kv.run_transaction(async |tx| {
                inner.iter().try_for_each(|fence| tx.fenced_by(fence))?;
                tx.put(KEY, "new").map(drop)
            });
            outer.iter().fold(transaction, |transaction, fence| transaction.fenced_by(fence)).await
        }
    }
}

pub(super) async fn all_are_checked(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let leader = kv.lock("leader").ttl(ctx.ttl(super::LONG)).await?;
    let known = fences(&kv, &leader).await?;
    let seed = crate::seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut pair = kv.put(KEY, "old").await?;
    for call in ALL_CALLS.into_iter().cycle().take(CALLS) {
        let chosen: Vec<_> = (0..random.random_range(0..4)).map(|_| known.choose(&mut random).unwrap()).collect();
        let count = if matches!(call, Call::Put | Call::Delete) { random.random_range(0..5) } else { 0 };
        let conditions: Vec<_> = (0..count)
            .map(|_| Condition {
                subject: *[Subject::Revision, Subject::Created, Subject::Value].choose(&mut random).unwrap(),
                holds: random.random_bool(0.7),
            })
            .collect();
        let fences: Vec<_> = chosen.iter().map(|known| known.fence.clone()).collect();
        let result = send(&kv, call, &pair, &conditions, &fences).await;

        let what = format!("KVDB_SEED={seed}: {call:?} with {conditions:?} and {chosen:?} returned {result:?}");
        let conditions_hold = conditions.iter().all(|condition| condition.holds);
        let fences_hold = chosen.iter().all(|known| known.holds);
        ensure_eq!(result.is_ok(), conditions_hold && fences_hold, "{what}");
        if conditions_hold && !fences_hold {
            ensure!(result.as_ref().is_err_and(|error| *error == ErrorKind::LockLost), "{what}");
        }
        let is_written = kv.get(KEY).await?.is_none_or(|now| now.modified_index != pair.modified_index);
        ensure_eq!(is_written, result.is_ok() && call != Call::DeleteEmptyTree, "{what}");
        if is_written {
            pair = kv.put(KEY, "old").await?;
        }
    }
    Ok(())
}

pub(super) async fn contradictions(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let old = kv.put(KEY, "1").await?;
    let new = kv.put(KEY, "2").await?;
    let invalid = &ErrorKind::InvalidArgument;
    expect_kind(kv.put(KEY, "3").if_unchanged(&old).if_unchanged(&new).await, invalid)?;
    expect_kind(kv.put(KEY, "3").if_value("1").if_value("2").await, invalid)?;
    expect_kind(kv.delete(KEY).if_created(new.modified_index).if_created(new.created_index).await, invalid)?;
    expect_kind(kv.compare_and_set(&old, KvFlags::MODIFIED_INDEX, None).if_unchanged(&new).await, invalid)?;
    expect_kind(kv.compare_and_delete(&old, KvFlags::empty()).if_value("2").await, invalid)?;
    kv.put(KEY, "3").if_value("2").if_value("2").if_unchanged(&new).if_revision(new.modified_index).await?;
    Ok(())
}

pub(super) async fn empty_directory(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let lock = kv.lock("cleanup").await?;
    ensure_eq!(kv.delete_tree("empty").fenced_by(&lock).await?, 0);
    lock.release().await?;
    expect_kind(kv.delete_tree("empty").fenced_by(&lock).await, &ErrorKind::LockLost)?;
    Ok(())
}

/// A fence that is given again takes no room in a batch.
pub(super) async fn repeated_fence(ctx: Ctx) -> Proof {
    let narrow = kvdb_testsuite::decorate::Limited::new(ctx.backend().await?, |limits| limits.batch_ops = 3);
    let kv = ctx.handle(std::sync::Arc::new(narrow), ctx.domain(), kvdb::Options::new())?;
    let fence = kv.engine().fence(&kv.put("claim", "").await?)?;
    let txn = (0..300).fold(kv.txn(), |txn, _| txn.fenced_by(&fence));
    txn.then(txn::put("a", "")).then(txn::put("b", "")).await?.or_err()?;
    Ok(())
}

/// A wrapper can take the fence out of a call's options, and send it on as text or as a condition.
pub(super) async fn fences_as_text(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let first = kv.engine().fence(&kv.put("a:\"1\"", "").await?)?;
    let second = kv.engine().fence(&kv.put("b", "").await?)?;
    let text = format!(r#"[{:?},{:?}]"#, first.to_string(), second.to_string());
    let both: Fence = text.parse()?;
    ensure_eq!(both.to_string(), text);
    ensure_eq!(both.token(), first.token());
    ensure!(kv.txn().when(both.clone()).await?.succeeded);
    kv.delete("b").await?;
    ensure!(!kv.txn().when(both.clone()).await?.succeeded);
    let mut txn = Txn::default();
    txn.fence = Some(both);
    expect_kind(kv.txn_opts(txn, CallOptions::default()).await, &ErrorKind::LockLost)?;
    for invalid in ["[]", "[1]", r#"["[]"]"#, r#"["1:1:a","b"]"#] {
        expect_kind(invalid.parse::<Fence>(), &ErrorKind::InvalidArgument)?;
    }
    Ok(())
}
