//! Shrinks the file after a compaction to return free space to the disk.
//!
//! redb moves pages to the front of the file and truncates it. It uses ordinary commits, so a crash loses nothing. The file
//! keeps its inode, and therefore its lock and socket. Reads and writes are blocked in the meantime.

use std::time::{Duration, Instant};

use kvdb_core::backend::ErrorKind;
use redb::{CompactionError, CompactionMode, Database};

use crate::disk_space::{DiskSpace, ROW_BYTES};
use crate::error::Failure;
use crate::file::Opened;
use crate::group;
use crate::store::{FileStore, Phase};

/// Free space that is not worth reclaiming. A new file and its journal take up to 2 MiB.
const SLACK: u64 = 4 << 20;

/// With more data than this, shrinking is postponed until close, because moving the data would delay keep-alives too long.
const WHILE_OPEN: u64 = 32 << 20;

/// How long to wait for reads that are under way. They take microseconds; a backup takes longer.
const READERS: Duration = Duration::from_millis(250);

/// Decides when the file shrinks.
#[derive(Debug, Default)]
pub(crate) struct Shrinker {
    /// The data size and file length after the last shrink. Pages are never full, so the data size alone does not show
    /// whether the file can shrink further.
    last: Option<(u64, u64)>,
    /// Whether a shrink is due but could not run while the store was open.
    is_postponed: bool,
}

impl Shrinker {
    /// Shrinks the file of an open store if its data takes less than half of it. An error ends the store.
    pub(crate) fn after_compaction(
        &mut self,
        store: &FileStore,
        opened: &mut Opened,
        space: Option<&mut DiskSpace>,
    ) -> Result<(), Failure> {
        let data = data_bytes(store);
        self.is_postponed = self.is_worthwhile(data, opened);
        if !self.is_postponed || data > WHILE_OPEN || !space.is_none_or(|space| space.make_room_to_shrink(data)) {
            return Ok(());
        }
        let mut published = store.exclusive();
        if !matches!(published.phase, Phase::Open(_)) {
            return Ok(());
        }
        // Replacing the phase drops the log view. Readers only see this placeholder if shrinking panics.
        let broke_off = "shrinking the file broke off: report this, and open the file again";
        published.phase = Phase::Failed(Failure::new(ErrorKind::Internal, broke_off));
        match shrink(opened).and_then(|has_shrunk| Ok((has_shrunk, group::view(&opened.database)?))) {
            Ok((has_shrunk, view)) => {
                published.phase = Phase::Open(view);
                if has_shrunk {
                    *self = Self { last: length(opened).map(|length| (data, length)), is_postponed: false };
                }
                Ok(())
            }
            Err(failure) => {
                published.phase = Phase::Failed(failure.clone());
                Err(failure)
            }
        }
    }

    /// Whether to call [`shrink`] once the store has ended.
    pub(crate) fn is_due_at_close(&self, store: &FileStore, opened: &Opened, space: Option<&mut DiskSpace>) -> bool {
        self.is_postponed && {
            let data = data_bytes(store);
            self.is_worthwhile(data, opened) && space.is_none_or(|space| space.make_room_to_shrink(data))
        }
    }

    fn is_worthwhile(&self, data: u64, opened: &Opened) -> bool {
        let Some(length) = length(opened) else { return true };
        // The first write after a shrink doubles the file's length.
        let is_as_before = self.last.is_some_and(|(had, was)| data > had / 2 && length <= 2 * was + SLACK);
        length > 2 * data + SLACK && !is_as_before
    }
}

fn data_bytes(store: &FileStore) -> u64 {
    store.shared().index.mvcc.known_bytes(ROW_BYTES)
}

/// `None` for a storage that is not a file.
fn length(opened: &Opened) -> Option<u64> {
    opened.place.as_ref()?.length()
}

/// Shrinks the file. The store must have dropped its log view. Returns false if a reader still holds one.
pub(crate) fn shrink(opened: &mut Opened) -> Result<bool, Failure> {
    let has_shrunk = compact(&mut opened.database)?;
    opened.seal()?;
    Ok(has_shrunk)
}

fn compact(database: &mut Database) -> Result<bool, Failure> {
    let until = Instant::now() + READERS;
    loop {
        match database.compact(CompactionMode::Balanced) {
            Ok(_) => return Ok(true),
            // Poll, because a completion signal would slow down every read.
            Err(CompactionError::TransactionInProgress) if Instant::now() < until => {
                std::thread::sleep(Duration::from_millis(1));
            }
            Err(CompactionError::Storage(error)) => return Err(Failure::from(error)),
            Err(_) => return Ok(false),
        }
    }
}
