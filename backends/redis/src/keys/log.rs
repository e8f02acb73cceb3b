//! The log of the store: one entry for each revision, with the old and the new record of each changed key.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use kvdb_core::{Change, Error, ErrorKind, Key, Result, Revision};
use kvdb_net::compacted;

use crate::connection::client::Client;
use crate::error::unexpected;
use crate::record::entry;
use crate::script::{ScriptRequest, Values, argument};

/// The maximum number of entries per read.
pub(crate) const ENTRIES: usize = 256;

const EXPIRED: u8 = 1;
const NEW_EPOCH: u8 = 2;

/// One revision.
#[derive(Debug)]
pub(crate) struct LogEntry {
    pub(crate) revision: Revision,
    /// The revision of the entry before this one.
    pub(crate) previous: Revision,
    /// Whether the store may have lost revisions between `previous` and `revision`.
    begins_epoch: bool,
    /// Each change includes the key's previous entry.
    pub(crate) changes: Vec<Change>,
    pub(crate) bytes: usize,
}

impl LogEntry {
    fn read(mut values: Values) -> Result<Self> {
        let id = values.text()?;
        let revision =
            id.strip_suffix("-0").and_then(|number| number.parse().ok()).map(Revision::new).ok_or_else(unexpected)?;
        let mut rest = Bytes::from(values.array()?.read_all(Values::bytes)?.concat());
        let bytes = rest.len();
        let previous = Revision::new(take(&mut rest, 8)?.get_u64());
        let kind = take(&mut rest, 1)?.get_u8();
        let mut changes = Vec::new();
        while !rest.is_empty() {
            let mut lengths = take(&mut rest, 12)?;
            // Copy the bytes, so that an app that keeps a small entry does not pin the whole revision in memory.
            let mut next = || take(&mut rest, lengths.get_u32() as usize).map(|part| Bytes::copy_from_slice(&part));
            let key = Key::new(next()?);
            let previous = entry(&key, next()?)?;
            changes.push(match entry(&key, next()?)? {
                Some(entry) => Change::Put { entry, previous },
                None => Change::Delete { key, revision, expired: kind == EXPIRED, previous },
            });
        }
        Ok(Self { revision, previous, begins_epoch: kind == NEW_EPOCH, changes, bytes })
    }

    /// Checks that a reader at `position` misses nothing before this entry, and has seen nothing that the store has lost.
    ///
    /// During a split brain, the old primary issues revisions that fall between those in the log. A position up to `doubted`
    /// is therefore only trusted if it is a revision in the log, or immediately precedes one.
    pub(crate) fn check_follows(&self, position: Revision, doubted: Revision) -> Result<()> {
        let is_foreign = position <= doubted && position.next() != self.revision;
        if position < self.previous {
            Err(compacted(self.previous))
        } else if position > self.previous && (self.begins_epoch || is_foreign) {
            Err(after_loss(self.revision))
        } else {
            Ok(())
        }
    }
}

/// Returns the error of a reader whose position the store has lost.
pub(crate) fn after_loss(oldest: Revision) -> Error {
    let message = format!("the server has lost writes; the history goes on at revision {oldest}");
    Error::new(ErrorKind::Compacted { oldest }, message)
}

fn take(bytes: &mut Bytes, length: usize) -> Result<Bytes> {
    if bytes.len() < length { Err(unexpected()) } else { Ok(bytes.split_to(length)) }
}

/// Reads the entries in a reply to XRANGE or XREAD.
pub(crate) fn entries(values: Values) -> Result<Vec<Arc<LogEntry>>> {
    values.read_all(|values| LogEntry::read(values.array()?).map(Arc::new))
}

/// Reads the next entries after `position`. The caller must have seen a higher revision, so that at least one entry exists.
pub(crate) async fn after(client: &Arc<Client>, position: Revision) -> Result<Vec<Arc<LogEntry>>> {
    let request = ScriptRequest::new("log", vec![argument(position.next().get()), argument(ENTRIES)]);
    let found = entries(client.run(&request).await?.values)?;
    if found.is_empty() {
        return Err(Error::new(ErrorKind::Unavailable, "the server has just lost its data"));
    }
    Ok(found)
}
