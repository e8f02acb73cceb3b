//! Reads and writes many keys in as few transactions as the store allows (contract 3.14).

use std::collections::BTreeMap;

use crate::engine::for_recipes::check_put;
use crate::{Bytes, CallOptions, ErrorKind, KvPair, Kvdb, Result, Txn, TxnResult, txn};

/// The maximum number of keys in a transaction. The store's own limits may reduce it.
const KEYS_AT_ONCE: usize = 1_000;

/// An allowance in bytes for the store's per-key overhead, such as protocol framing.
const OVERHEAD: usize = 64;

/// Returns how many of the leading items fit into one transaction. The result is at least 1.
fn fitting<K: Kvdb + ?Sized>(kv: &K, sizes: impl Iterator<Item = usize>) -> usize {
    let (limits, each) = (kv.limits(), kv.info().domain.len() + OVERHEAD);
    let totals = sizes.take(limits.batch_ops.min(KEYS_AT_ONCE)).scan(0, |total, size| {
        *total += size + each;
        Some(*total)
    });
    totals.take_while(|total| *total <= limits.batch_bytes / 2).count().max(1)
}

pub(super) async fn get<K: Kvdb + ?Sized>(kv: &K, keys: Vec<String>) -> Result<Vec<Option<KvPair>>> {
    let (mut found, mut most) = (Vec::with_capacity(keys.len()), KEYS_AT_ONCE);
    while let Some(rest) = keys.get(found.len()..).filter(|rest| !rest.is_empty()) {
        let count = fitting(kv, rest.iter().take(most).map(String::len));
        let reads = Txn { then: rest.iter().take(count).map(txn::get).collect(), ..Txn::default() };
        match kv.txn_opts(reads, CallOptions::default()).await {
            // The reply's size is not known in advance, so retry with half as many keys.
            Err(error) if count > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => most = count / 2,
            reply => found.extend(reply?.results.into_iter().map(|result| match result {
                TxnResult::Get(pair) => pair,
                _ => None,
            })),
        }
    }
    Ok(found)
}

pub(super) async fn put<K: Kvdb + ?Sized>(kv: &K, pairs: Vec<(String, Bytes)>) -> Result<u64> {
    let (info, limits) = (kv.info(), kv.limits());
    let mut last = BTreeMap::new();
    for (key, value) in pairs {
        let key = info.stored_name(&key).into_owned();
        check_put(&info.domain, &key, &value, &limits).map_err(|error| error.with_key(&key))?;
        last.insert(key, value);
    }
    let written = last.len() as u64;
    let mut most = KEYS_AT_ONCE;
    while !last.is_empty() {
        let count = fitting(kv, last.iter().take(most).map(|(key, value)| key.len() + value.len()));
        let then = last.iter().take(count).map(|(key, value)| txn::put(key, value.clone())).collect();
        match kv.txn_opts(Txn { then, ..Txn::default() }, CallOptions::default()).await {
            // A store may also limit the total size of the values that a transaction overwrites.
            Err(error) if count > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => most = count / 2,
            reply => {
                reply?.or_err()?;
                std::iter::from_fn(|| last.pop_first()).take(count).for_each(drop);
            }
        }
    }
    Ok(written)
}
