//! Writes many keys into a store.

use std::path::PathBuf;
use std::time::SystemTime;

use indicatif::ProgressBar;
use kvdb::internal::create_copies;
use kvdb::prelude::*;
use kvdb::recipes::{LeasedKeys, Lifetime};

use super::{Expiry, shown, text_of};
use crate::failure::Failure;
use crate::input;

/// The most keys in one transaction.
const BATCH_KEYS: usize = 1_000;
/// The most bytes in one transaction; this bounds the memory.
const BATCH_BYTES: usize = 8 << 20;

/// A key to write.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: String,
    pub(crate) bytes: u64,
    pub(crate) source: Source,
    pub(crate) expiry: Expiry,
    /// See [`KvPair::flags`].
    pub(crate) flags: Option<u64>,
}

#[derive(Clone, Debug)]
pub(crate) enum Source {
    File(PathBuf),
    Value(Bytes),
}

impl Item {
    pub(crate) fn new(key: String, value: Bytes, expiry: Expiry) -> Self {
        Self { key, bytes: value.len() as u64, source: Source::Value(value), expiry, flags: None }
    }

    /// Returns how the key would be written to `kv` now.
    pub(crate) fn lifetime(&self, kv: &Handle) -> Lifetime {
        match self.expiry {
            Expiry::Never => Lifetime::Permanent,
            Expiry::Unknown => Lifetime::Impossible("the file does not say when it does"),
            Expiry::At(_) => LeasedKeys::Expire.lifetime(&self.pair(Bytes::new()), kv, SystemTime::now()),
        }
    }

    fn pair(&self, value: Bytes) -> KvPair {
        let mut pair = KvPair::new(&self.key, value);
        pair.flags = self.flags;
        if let Expiry::At(time) = self.expiry {
            pair.expires_at = Some(time);
        }
        pair
    }

    /// The name for messages: the path of the file, or the key.
    pub(crate) fn name(&self) -> String {
        match &self.source {
            Source::File(path) => text_of(path),
            Source::Value(_) => self.key.clone(),
        }
    }

    pub(crate) fn value(&self) -> Result<Bytes, Failure> {
        match &self.source {
            Source::Value(value) => Ok(value.clone()),
            Source::File(path) => {
                let value = input::read_value_file(path, usize::try_from(self.bytes).unwrap_or(usize::MAX));
                value.map(Bytes::from).map_err(|error| Failure::Io(format!("cannot read {}", shown(path)), error))
            }
        }
    }
}

/// Writes all items in batched transactions, and returns the number of keys and bytes. Overwrites existing keys only if
/// `replace` is set. The items must be sorted, because ZooKeeper with `layout=plain` creates missing parents.
///
/// # Errors
/// Fails if a file cannot be read or a transaction fails. Earlier transactions are not rolled back.
pub(crate) async fn load(
    kv: &Handle,
    items: impl Iterator<Item = Result<Item, Failure>>,
    replace: bool,
    progress: &ProgressBar,
) -> Result<(u64, u64), Failure> {
    let max_bytes = BATCH_BYTES.min(kv.limits().batch_bytes / 2);
    let (mut keys, mut bytes) = (0, 0);
    let mut batch: Vec<KvPair> = Vec::new();
    let mut size = 0;
    for item in items {
        let item = item?;
        let pair = item.pair(item.value()?);
        let room = pair.value.len() + 2 * pair.key.len();
        if batch.len() == BATCH_KEYS || (size + room > max_bytes && !batch.is_empty()) {
            keys += write(kv, &batch, replace).await?;
            progress.inc(batch.len() as u64);
            batch.clear();
            size = 0;
        }
        size += room;
        bytes += pair.value.len() as u64;
        batch.push(pair);
    }
    keys += write(kv, &batch, replace).await?;
    progress.inc(batch.len() as u64);
    Ok((keys, bytes))
}

async fn write(kv: &Handle, batch: &[KvPair], replace: bool) -> Result<u64, Failure> {
    let written = if replace { kv.import(batch).await } else { create_copies(kv, batch).await };
    match written {
        // The keys did not exist when they were compared, but another process has created one since.
        Err(error) if error == ErrorKind::AlreadyExists && !replace => {
            let message = "another process has written some of these keys since they were compared; keys that were \
                           imported before stay. Run the same command again";
            Err(Failure::Refused { kind: "KeysExist", message: message.to_owned() })
        }
        written => Ok(written?),
    }
}
