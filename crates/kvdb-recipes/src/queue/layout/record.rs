//! The keys that outlive a job or stand for it: its record, the entry for its key, and the mark of a cancelled attempt.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_core::for_recipes::{is_job_id, unix_microseconds};
use kvdb_core::{Bytes, KvPair, Revision, TxnOp, txn};
use serde_json::{Value, json};

use super::{Directory, Layout, id, kept_for, name_after, split_time};

/// How a job with [`kept_for`] has ended. The value of `finished/ID` or `cancelled/ID` is JSON with `at` in Unix milliseconds
/// and `attempts`. If there is a result, it follows after a newline.
#[derive(Clone, Debug)]
pub(in crate::queue) struct Record {
    pub(in crate::queue) at: SystemTime,
    pub(in crate::queue) attempts: u32,
    pub(in crate::queue) result: Option<Bytes>,
}

impl Record {
    /// Returns `None` if the record's period is over, even if no worker has deleted it yet.
    pub(in crate::queue) fn read(pair: &KvPair, now: SystemTime) -> Option<Self> {
        let mut parts = pair.value.splitn(2, |byte| *byte == b'\n');
        let fields: Value = serde_json::from_slice(parts.next()?).ok()?;
        let at = UNIX_EPOCH.checked_add(Duration::from_millis(fields.get("at")?.as_u64()?))?;
        let attempts = fields.get("attempts")?.as_u64()?.try_into().ok()?;
        let expiry = at.checked_add(kept_for(pair.key.rsplit('/').next()?)?)?;
        (now < expiry).then(|| Self { at, attempts, result: parts.next().map(|result| pair.value.slice_ref(result)) })
    }

    fn value(&self) -> Vec<u8> {
        let fields = json!({ "at": unix_microseconds(self.at).div_ceil(1000), "attempts": self.attempts });
        let mut value = fields.to_string().into_bytes();
        if let Some(result) = &self.result {
            value.push(b'\n');
            value.extend_from_slice(result);
        }
        value
    }
}

/// The name of a key in `expiry/`: `TIME.DIRECTORY.ID`. It says when the key `DIRECTORY/ID` is deleted.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct Expiry<'a> {
    pub(in crate::queue) at: SystemTime,
    pub(in crate::queue) directory: Directory,
    pub(in crate::queue) id: &'a str,
}

impl<'a> Expiry<'a> {
    /// Returns `None` for a foreign name.
    pub(in crate::queue) fn parse(name: &'a str) -> Option<Self> {
        let (at, rest) = split_time(name)?;
        let (directory, id) = rest.strip_prefix('.')?.split_once('.')?;
        let mut expiring = [Directory::Finished, Directory::Cancelled, Directory::Tries].into_iter();
        let directory = expiring.find(|known| known.name() == directory)?;
        is_job_id(id).then_some(Self { at, directory, id })
    }

    fn format(directory: Directory, id: &str, now: SystemTime, period: Duration) -> String {
        format!("{}.{}.{id}", name_after(now, period), directory.name())
    }
}

/// The value of `keys/HASH`: the id of the job that has the key, a space, and the key.
#[derive(Clone, Copy, Debug)]
pub(in crate::queue) struct KeyEntry<'a> {
    pub(in crate::queue) id: &'a str,
    pub(in crate::queue) key: &'a str,
}

impl<'a> KeyEntry<'a> {
    pub(in crate::queue) fn read(pair: &'a KvPair) -> Option<Self> {
        pair.text()?.split_once(' ').map(|(id, key)| Self { id, key })
    }
}

/// The value of `tries/ID` after a running job was cancelled: `cancelled TOKEN NAME`, with the fencing token of the attempt
/// and the name of its entry in `expiry/`.
///
/// If the reply to a finish is lost, the worker concludes from a missing `tries/ID` that the finish was applied. So a
/// cancellation leaves that key until the worker has seen it. It cannot use the worker's lease, because on ZooKeeper only a
/// lease's owner can attach keys.
#[derive(Debug)]
pub(in crate::queue) struct Tombstone {
    pub(in crate::queue) token: Revision,
    expiry: String,
}

impl Tombstone {
    /// How long a tombstone stays if its worker never sees it.
    pub(in crate::queue) const KEPT_FOR: Duration = Duration::from_hours(24);

    pub(in crate::queue) fn read(tries: &KvPair) -> Option<Self> {
        let (token, expiry) = tries.text()?.strip_prefix("cancelled ")?.split_once(' ')?;
        Expiry::parse(expiry)?;
        Some(Self { token: Revision::new(token.parse().ok()?), expiry: expiry.to_owned() })
    }
}

impl Layout<'_> {
    /// Reads the name of a key in `expiry/`.
    pub(in crate::queue) fn expiry(self, key: &str) -> Option<Expiry<'_>> {
        Expiry::parse(self.name_in(Directory::Expiry, key)?)
    }

    /// Returns the key that expires with an entry of `expiry/`, but that a later job or attempt may have written again.
    pub(in crate::queue) fn shared_key(self, expiry: Expiry<'_>) -> Option<String> {
        let Expiry { directory, id, .. } = expiry;
        if directory == Directory::Tries { Some(self.key(directory, id)) } else { self.key_entry_of(id) }
    }

    /// Returns where the entry for a job key is stored.
    pub(in crate::queue) fn key_entry(self, key: &str) -> String {
        self.key(Directory::Keys, &id::hash(key))
    }

    /// Like [`Layout::key_entry`], but for a job's id. Returns `None` if the job has no key.
    pub(in crate::queue) fn key_entry_of(self, id: &str) -> Option<String> {
        id::key_hash(id).map(|hash| self.key(Directory::Keys, hash))
    }

    pub(in crate::queue) fn put_key_entry(self, KeyEntry { id, key }: KeyEntry<'_>) -> TxnOp {
        txn::put(self.key_entry(key), format!("{id} {key}"))
    }

    /// Returns the writes that leave a job's record in `directory`, or that free its key if it leaves none.
    pub(super) fn record(self, directory: Directory, id: &str, record: &Record) -> Vec<TxnOp> {
        let Some(period) = kept_for(id) else { return Vec::from_iter(self.key_entry_of(id).map(txn::delete)) };
        let expiry = self.key(Directory::Expiry, &Expiry::format(directory, id, record.at, period));
        vec![txn::put(self.key(directory, id), record.value()), txn::put(expiry, "")]
    }

    pub(super) fn put_tombstone(self, id: &str, token: Revision, now: SystemTime) -> [TxnOp; 2] {
        let expiry = Expiry::format(Directory::Tries, id, now, Tombstone::KEPT_FOR);
        let tries = txn::put(self.key(Directory::Tries, id), format!("cancelled {token} {expiry}"));
        [tries, txn::put(self.key(Directory::Expiry, &expiry), "")]
    }

    pub(in crate::queue) fn delete_tombstone(self, id: &str, tombstone: &Tombstone) -> Vec<TxnOp> {
        vec![txn::delete(self.key(Directory::Tries, id)), txn::delete(self.key(Directory::Expiry, &tombstone.expiry))]
    }
}
