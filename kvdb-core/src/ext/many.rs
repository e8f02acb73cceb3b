//! Reads and writes many keys in as few transactions as the store allows (contract 3.14).

use std::collections::BTreeMap;
use std::time::SystemTime;

use super::expiry::{LeasedKeys, Lifetime, Ttls, cannot_expire, commit_copies};
use crate::engine::for_recipes::check_put;
use crate::{Bytes, CallOptions, Error, ErrorKind, KvPair, Kvdb, Result, Txn, TxnOp, TxnResult, txn};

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
    put_sorted(kv, checked(kv, pairs)?, Existing::Overwrite).await
}

/// Returns the last value of each key, by its name in the store. Fails if the store's limits exclude a pair.
fn checked<K: Kvdb + ?Sized, N: AsRef<str>>(
    kv: &K,
    pairs: impl IntoIterator<Item = (N, Bytes)>,
) -> Result<BTreeMap<String, Bytes>> {
    let (info, limits) = (kv.info(), kv.limits());
    let mut last = BTreeMap::new();
    for (key, value) in pairs {
        let key = info.stored_name(key.as_ref()).into_owned();
        check_put(&info.domain, &key, &value, &limits).map_err(|error| error.with_key(&key))?;
        last.insert(key, value);
    }
    Ok(last)
}

async fn put_sorted<K: Kvdb + ?Sized>(kv: &K, mut last: BTreeMap<String, Bytes>, existing: Existing) -> Result<u64> {
    let written = last.len() as u64;
    let mut most = existing.most_keys(kv);
    while !last.is_empty() {
        let count = fitting(kv, last.iter().take(most).map(|(key, value)| existing.size(key, value)));
        let then = last.iter().take(count).map(|(key, value)| txn::put(key, value.clone())).collect();
        if commit(kv, then, existing, &mut most).await? {
            std::iter::from_fn(|| last.pop_first()).take(count).for_each(drop);
        }
    }
    Ok(written)
}

/// What happens if the store already has one of the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Existing {
    Overwrite,
    /// Its transaction fails with `AlreadyExists`. This takes a condition for each key.
    Refuse,
}

impl Existing {
    fn most_keys<K: Kvdb + ?Sized>(self, kv: &K) -> usize {
        match self {
            Self::Overwrite => KEYS_AT_ONCE,
            Self::Refuse => kv.limits().batch_ops / 2,
        }
    }

    fn size(self, key: &str, value: &Bytes) -> usize {
        value.len() + key.len() * if self == Self::Refuse { 2 } else { 1 }
    }
}

/// Commits the puts. If they are too large for one transaction, lowers `most` and returns `false`.
async fn commit<K: Kvdb + ?Sized>(kv: &K, then: Vec<TxnOp>, existing: Existing, most: &mut usize) -> Result<bool> {
    let count = then.len();
    let committed = match existing {
        Existing::Overwrite => kv.txn_opts(Txn { then, ..Txn::default() }, CallOptions::default()).await,
        Existing::Refuse => {
            let when = then.iter().map(|put| txn::absent(put.key())).collect();
            commit_copies(kv, Txn { when, then, ..Txn::default() }).await
        }
    };
    match committed {
        // A store may also limit the total size of the values that a transaction overwrites.
        Err(error) if count > 1 && matches!(error.kind(), ErrorKind::TooLarge { .. }) => {
            *most = count / 2;
            Ok(false)
        }
        Ok(reply) if !reply.succeeded => Err(Error::new(ErrorKind::AlreadyExists, "one of the keys exists")),
        committed => committed.map(|_| true),
    }
}

pub(crate) async fn import<K: Kvdb + ?Sized>(
    kv: &K,
    pairs: &[KvPair],
    leased: LeasedKeys,
    existing: Existing,
) -> Result<u64> {
    let info = kv.info();
    let now = SystemTime::now();
    let mut permanent = Vec::new();
    let mut expiring = Vec::new();
    let last: BTreeMap<_, _> = pairs.iter().map(|pair| (info.stored_name(&pair.key), pair)).collect();
    for pair in last.into_values() {
        match leased.lifetime(pair, kv, now) {
            Lifetime::Permanent => permanent.push((&pair.key, pair.value.clone())),
            Lifetime::Ttl(_) => expiring.push(pair),
            Lifetime::LeftOut => {}
            Lifetime::Impossible(reason) => {
                let cure = "call `import_with`, with `LeasedKeys::Skip` or `LeasedKeys::MakePermanent`";
                return Err(cannot_expire(&pair.key, reason, cure));
            }
        }
    }
    checked(kv, expiring.iter().map(|pair| (&pair.key, pair.value.clone())))?;
    let permanent = checked(kv, permanent)?;
    Ok(put_sorted(kv, permanent, existing).await? + put_expiring(kv, expiring, existing).await?)
}

/// Writes each pair with the time that it has left when its turn comes.
async fn put_expiring<K: Kvdb + ?Sized>(kv: &K, mut pairs: Vec<&KvPair>, existing: Existing) -> Result<u64> {
    // Keys that expire together share a lease.
    pairs.sort_by_key(|pair| pair.expires_at);
    let mut rest = pairs.as_slice();
    let mut most = existing.most_keys(kv);
    let mut written = 0;
    while !rest.is_empty() {
        let now = SystemTime::now();
        let room = fitting(kv, rest.iter().take(most).map(|pair| existing.size(&pair.key, &pair.value)));
        let mut ttls = Ttls::default();
        let mut then = Vec::new();
        let mut taken = 0;
        for pair in rest.iter().take(room) {
            if let Lifetime::Ttl(ttl) = LeasedKeys::Expire.lifetime(pair, kv, now) {
                if !ttls.admit(Some(ttl)) {
                    break;
                }
                then.push(txn::put(&pair.key, pair.value.clone()).ttl(ttl));
            }
            taken += 1;
        }
        let count = then.len() as u64;
        if then.is_empty() || commit(kv, then, existing, &mut most).await? {
            written += count;
            rest = rest.get(taken..).unwrap_or_default();
        }
    }
    Ok(written)
}
