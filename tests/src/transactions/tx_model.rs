//! Runs random operations in a [`Tx`] and on a map, and compares every read and the committed state.

use std::collections::BTreeMap;

use kvdb_core::TxnOp;
use kvdb_core::prelude::*;
use kvdb_core::txn::Span;
use kvdb_testsuite::help::expect_kind;
use kvdb_testsuite::{Ctx, Proof, ensure, ensure_eq};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const TRANSACTIONS: usize = 25;
const STEPS: usize = 10;
const KEYS: [&str; 7] = ["a", "cart", "cart/1", "cart/old/1", "cart/old/2", "carts", "z"];
const DIRECTORIES: [&str; 3] = ["", "cart", "cart/old"];

type Contents = BTreeMap<String, String>;

/// Returns spans that contain each other or are disjoint, because etcd rejects two deletions that overlap in part.
fn spans() -> [Span; 7] {
    let prefix = |text: &str| Span::TextPrefix(text.to_owned());
    let range = |start: &str, end: Option<&str>| Span::Range(start.to_owned(), end.map(str::to_owned));
    [
        prefix(""),
        prefix("cart"),
        prefix("cart/"),
        prefix("cart/old/"),
        range("cart", Some("cart0")),
        range("cart/old/1", Some("cart/old/2")),
        range("y", None),
    ]
}

fn covers(span: &Span, key: &str) -> bool {
    match span {
        Span::TextPrefix(text) => key.starts_with(text),
        Span::Range(start, end) => start.as_str() <= key && end.as_deref().is_none_or(|end| key < end),
        _ => unreachable!("{span:?}"),
    }
}

fn contents(pairs: Vec<KvPair>) -> Contents {
    pairs.iter().map(|pair| (pair.key.clone(), pair.text().unwrap().to_owned())).collect()
}

#[derive(Debug)]
enum Step {
    Write(TxnOp),
    Get(&'static str),
    List(&'static str),
}

fn random_step(random: &mut StdRng, has_ranges: bool) -> Step {
    let key = *KEYS.choose(random).unwrap();
    let span = spans().choose(random).unwrap().clone();
    match random.random_range(0..if has_ranges { 12 } else { 8 }) {
        0..=2 => Step::Write(txn::put(key, random.random::<u16>().to_string())),
        3 => Step::Write(txn::delete(key)),
        4 => Step::Write(txn::get(key)),
        5 => Step::Write(txn::list(span)),
        6 | 7 => Step::Get(key),
        8 | 9 => Step::Write(txn::delete_all(span)),
        _ => Step::List(DIRECTORIES.choose(random).unwrap()),
    }
}

pub(super) async fn random_operations(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    let seed = crate::seed();
    let mut random = StdRng::seed_from_u64(seed);
    for _ in 0..TRANSACTIONS {
        KEYS.iter().fold(kv.txn(), |txn, key| txn.then(txn::put(*key, "old"))).await?.or_err()?;
        let mut model: Contents = KEYS.iter().map(|key| ((*key).to_owned(), "old".to_owned())).collect();
        let mut deleted: Vec<Span> = Vec::new();
        let steps: Vec<_> = (0..STEPS).map(|_| random_step(&mut random, ctx.has(Capabilities::NATIVE_TXN))).collect();
        let tx = kv.tx();
        for step in &steps {
            let what = format!("KVDB_SEED={seed}: {step:?} of {steps:?}");
            match step {
                Step::Get(key) => {
                    let found = tx.get(key).await?;
                    ensure_eq!(found.as_ref().and_then(KvPair::text), model.get(*key).map(String::as_str), "{what}");
                }
                Step::List(directory) => {
                    let mut expected = model.clone();
                    expected.retain(|key, _| directory.is_empty() || key.starts_with(&format!("{directory}/")));
                    ensure_eq!(contents(tx.list(directory).await?), expected, "{what}");
                }
                Step::Write(op) => {
                    let is_accepted = match op {
                        TxnOp::Put { key, .. } if deleted.iter().any(|span| covers(span, key)) => false,
                        TxnOp::Put { key, value, .. } => {
                            model.insert(key.clone(), String::from_utf8_lossy(value).into_owned());
                            true
                        }
                        TxnOp::Delete { key } => {
                            model.remove(key);
                            true
                        }
                        TxnOp::DeleteAll(span) => {
                            model.retain(|key, _| !covers(span, key));
                            deleted.push(span.clone());
                            true
                        }
                        _ => false,
                    };
                    ensure_eq!(tx.write(op.clone()).is_ok(), is_accepted, "{what}");
                }
            }
        }
        tx.prepare().await?;
        ensure!(kv.list("").await?.iter().map(KvPair::text).eq([Some("old"); KEYS.len()]), "prepare has written");
        tx.commit().await?;
        ensure_eq!(contents(kv.list("").await?), model, "KVDB_SEED={seed}: after {steps:?}");
    }
    Ok(())
}

pub(super) async fn put_of_a_deleted_prefix(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    kv.put("cart/1", "apples").await?;
    let tx = kv.tx();
    tx.write(txn::delete_all(Span::TextPrefix("cart/".into())))?;
    expect_kind(tx.put("cart/", "empty"), &ErrorKind::InvalidArgument)?;
    tx.commit().await?;
    ensure_eq!(kv.count("").await?, 0);

    let trimming = ctx.open_with(kvdb::Options::new().set("trim_slashes", true)).await?;
    trimming.put("cart/1", "apples").await?;
    let tx = trimming.tx();
    tx.put("cart", "kept")?;
    tx.write(txn::delete_all(Span::TextPrefix("//cart//".into())))?;
    ensure_eq!(tx.get("/cart/1/").await?, None);
    tx.commit().await?;
    ensure_eq!(trimming.list("").names().await?, ["cart"]);
    Ok(())
}

pub(super) async fn overlapping_lists(ctx: Ctx) -> Proof {
    let kv = ctx.open().await?;
    for (first, second) in [("d", "d/inner"), ("d/inner", "d"), ("d", ""), ("", "d")] {
        kv.delete_tree("d").await?;
        kv.put("d/inner/old", "1").await?;
        let tx = kv.tx();
        let listed = tx.list(first).await?;
        kv.put("d/inner/new", "1").await?;
        ensure_eq!(tx.list(second).await?, listed, "`{second}` after `{first}`");
        ensure_eq!(tx.list(first).await?, listed, "`{first}` again after `{second}`");
        ensure_eq!(tx.get("d/inner/new").await?, None);
        expect_kind(tx.commit().await, &ErrorKind::Modified)?;
    }
    Ok(())
}
