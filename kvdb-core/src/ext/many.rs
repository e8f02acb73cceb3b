//! Reads and writes many keys in as few transactions as the store allows (contract 3.14).

use std::collections::BTreeMap;
use std::time::SystemTime;

use super::expiry::{LeasedKeys, Lifetime, cannot_expire};
use super::writer::{Change, End, Expected, KEY_OVERHEAD, KEYS_PER_PART, Part, Value, Writer, is_too_large};
use crate::engine::for_recipes::check_put;
use crate::{Bytes, CallOptions, Error, ErrorKind, KvPair, Kvdb, Result, Txn, TxnResult, txn};

/// Returns how many of the leading keys one transaction can read. The result is at least 1.
fn readable<K: Kvdb + ?Sized>(kv: &K, keys: &[String], most: usize) -> usize {
    let limits = kv.limits();
    let each = kv.info().domain.len() + KEY_OVERHEAD;
    let totals = keys.iter().take(limits.batch_ops.min(most)).scan(0, |total, key| {
        *total += key.len() + each;
        Some(*total)
    });
    totals.take_while(|total| *total <= limits.batch_bytes / 2).count().max(1)
}

pub(super) async fn get<K: Kvdb + ?Sized>(kv: &K, keys: Vec<String>) -> Result<Vec<Option<KvPair>>> {
    let mut found = Vec::with_capacity(keys.len());
    let mut most = KEYS_PER_PART;
    while let Some(rest) = keys.get(found.len()..).filter(|rest| !rest.is_empty()) {
        let count = readable(kv, rest, most);
        let reads = Txn { then: rest.iter().take(count).map(txn::get).collect(), ..Txn::default() };
        match kv.txn_opts(reads, CallOptions::default()).await {
            // The reply's size is not known in advance, so retry with half as many keys.
            Err(error) if count > 1 && is_too_large(&error) => most = count / 2,
            reply => found.extend(reply?.results.into_iter().map(|result| match result {
                TxnResult::Get(pair) => pair,
                _ => None,
            })),
        }
    }
    Ok(found)
}

pub(super) async fn put<K: Kvdb + ?Sized>(kv: &K, pairs: Vec<(String, Bytes)>) -> Result<u64> {
    let info = kv.info();
    let named = pairs.into_iter().map(|(key, value)| (info.stored_name(&key).into_owned(), value));
    let last: BTreeMap<String, Bytes> = named.collect();
    let changes =
        last.into_iter().map(|(key, value)| Change::new(key, Some(Value::permanent(value)), Expected::Anything));
    write(kv, changes.collect()).await
}

/// Writes the copies of `pairs`. If a key is not as `expected`, fails with `AlreadyExists`.
pub(crate) async fn import<K: Kvdb + ?Sized>(
    kv: &K,
    pairs: &[KvPair],
    leased: LeasedKeys,
    expected: Expected,
) -> Result<u64> {
    let info = kv.info();
    let now = SystemTime::now();
    let last: BTreeMap<_, _> = pairs.iter().map(|pair| (info.stored_name(&pair.key), pair)).collect();
    let mut changes = Vec::with_capacity(last.len());
    for (key, pair) in last {
        let lifetime = leased.lifetime(pair, kv, now);
        if let Lifetime::Impossible(reason) = lifetime {
            let advice = "call `import_with`, with `LeasedKeys::Skip` or `LeasedKeys::MakePermanent`";
            return Err(cannot_expire(&pair.key, reason, advice));
        }
        changes
            .extend(Value::copy_of(pair, lifetime).map(|value| Change::new(key.into_owned(), Some(value), expected)));
    }
    // The permanent keys come first. Keys that expire together are then adjacent, and share a lease.
    changes.sort_by_key(|change| match change.value {
        Some(Value { end: End::At(time), .. }) => Some(time),
        _ => None,
    });
    write(kv, changes).await
}

/// Checks all puts against the store's limits, and then makes them. Returns the number of written keys.
async fn write<K: Kvdb + ?Sized>(kv: &K, puts: Vec<Change>) -> Result<u64> {
    let domain = kv.info().domain;
    let limits = kv.limits();
    for put in &puts {
        if let Some(value) = &put.value {
            check_put(&domain, &put.key, &value.bytes, &limits).map_err(|error| error.with_key(&put.key))?;
        }
    }
    let mut writer = Writer::new(kv, puts);
    let mut written = 0;
    while let Some(part) = writer.next().await? {
        let Part::Written { changes, .. } = part else {
            return Err(Error::new(ErrorKind::AlreadyExists, "one of the keys exists"));
        };
        written += changes.iter().filter_map(Change::written).count() as u64;
    }
    Ok(written)
}
