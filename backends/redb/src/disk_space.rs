//! Rejects writes before the disk is full.
//!
//! A single failed disk write would make the whole store fail. By rejecting new data early, the store can still delete and
//! compact, and it accepts writes again once space is freed.
//!
//! The *reserve* is an anonymous file that holds disk space for deletions, so that other programs cannot take it. It is
//! shrunk just before a commit that needs the space. Space *inside* the file means free pages that redb can reuse.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redb::Database;

use crate::error::Failure;
use crate::place::Place;

/// Space kept free for a small deletion or one compaction step. Deleting one key writes about 50 KB.
const RESERVE: u64 = 4 << 20;

/// Removing a row copies its page, and perhaps the next one.
const PER_REMOVED_ROW: u64 = 8 << 10;

/// The free bytes that any commit may need for the pages that it copies.
const PER_COMMIT: u64 = 128 << 10;

/// A row's overhead, excluding its key and value.
pub(crate) const ROW_BYTES: usize = 45;

/// Estimates how much deleting these keys grows the log, given that pages are at least half full.
pub(crate) fn deletion_bytes(keys: usize, key_bytes: usize) -> u64 {
    2 * (ROW_BYTES as u64 * keys as u64 + key_bytes as u64)
}

/// A write needs at most this multiple of its key and value bytes. Page sizes are powers of two, and replaced pages are
/// only freed one commit later.
const OVERHEAD: u64 = 3;

/// If at least this much space is free, skip measuring it for [`PLENTY_FOR`].
const PLENTY: u64 = 1 << 30;
const PLENTY_FOR: Duration = Duration::from_millis(10);

pub(crate) struct DiskSpace {
    place: Arc<Place>,
    /// When at least [`PLENTY`] was last found free.
    plenty: Option<Instant>,
    reserve: Option<File>,
    /// The size of `reserve`.
    reserved: u64,
    /// The bytes of the reserve that were released for the current commit.
    released: u64,
    /// Free bytes inside the file; `None` while unknown.
    inside: Option<u64>,
}

impl DiskSpace {
    pub(crate) fn new(place: Arc<Place>) -> Self {
        Self { place, plenty: None, reserve: None, reserved: 0, released: 0, inside: None }
    }

    /// Whether the disk has room to remove this many rows in one transaction, and for writes after that.
    pub(crate) fn can_remove_at_once(&self, rows: usize) -> bool {
        let copied = (rows as u64 * PER_REMOVED_ROW).min(self.place.allocated_bytes());
        // `inside` is only set while writes are relying on free space inside the file.
        self.inside.is_none() && self.place.free_bytes().is_none_or(|free| free >= copied + 2 * RESERVE)
    }

    /// Returns whether a commit fits, either on the disk or inside the file. Pruning can still fail if the old rows are
    /// scattered among live ones, but demanding room for that case would keep most files from freeing their space.
    pub(crate) fn has_room_to_prune(&mut self, database: &Database) -> Result<bool, Failure> {
        let fits_on_disk = self.free(PER_COMMIT).is_none_or(|free| free + self.reserved >= PER_COMMIT);
        Ok(fits_on_disk || self.take_inside(PER_COMMIT, database)?)
    }

    /// Makes room for one step of a compaction, and returns how many rows it may remove.
    pub(crate) fn next_step(&mut self) -> usize {
        self.release(RESERVE / 2);
        let free = self.place.free_bytes().unwrap_or(PLENTY);
        (free.clamp(RESERVE, PLENTY) / 2 / PER_REMOVED_ROW) as usize
    }

    /// Makes room to move `data` bytes within the file, whose free pages may not have disk blocks yet. Returns false if
    /// there is no room, or if shrinking would make the store reject writes that currently fit in its free pages.
    pub(crate) fn make_room_to_shrink(&mut self, data: u64) -> bool {
        let Some(free) = self.place.free_bytes() else { return true };
        let needed = data.saturating_mul(OVERHEAD) + RESERVE / 2;
        let returned = self.place.allocated_bytes().saturating_sub(needed);
        if free + self.reserved < needed || free + returned < 4 * RESERVE {
            return false;
        }
        self.release(needed);
        self.measure_again();
        true
    }

    /// Invalidates the cached free space inside the file. Call this after deleting rows.
    pub(crate) fn measure_again(&mut self) {
        self.inside = None;
    }

    /// Returns the free bytes of the disk, or `None` if there are certainly enough, or if the system does not report them.
    fn free(&mut self, needed: u64) -> Option<u64> {
        if needed < PLENTY / 2 && self.plenty.is_some_and(|since| since.elapsed() < PLENTY_FOR) {
            return None;
        }
        let free = self.place.free_bytes()?;
        self.plenty = (free >= PLENTY).then(Instant::now);
        Some(free)
    }

    /// Returns whether a group that adds `adds` bytes fits. Also tries to reserve `deletion` bytes, enough to delete all
    /// keys.
    pub(crate) fn fits(&mut self, adds: u64, deletion: u64, database: &Database) -> Result<bool, Failure> {
        let needed = adds.saturating_mul(OVERHEAD);
        let Some(free) = self.free(needed) else { return Ok(true) };
        if free >= needed.saturating_add(2 * RESERVE) {
            self.inside = None;
            // In whole MiB, so that few writes have to enlarge the reserve.
            let wanted = (RESERVE + deletion).next_multiple_of(1 << 20);
            let has_room = free - needed - RESERVE >= wanted.saturating_sub(self.reserved);
            self.resize_reserve(if has_room { wanted } else { self.reserved.max(RESERVE) });
            return Ok(true);
        }
        Ok(adds == 0 || self.take_inside(needed, database)?)
    }

    /// Makes room for a commit whose deletions add `deletion` bytes, or returns false. Small commits are always attempted,
    /// because they mostly reuse the previous commit's pages.
    pub(crate) fn make_room(&mut self, deletion: u64, database: &Database) -> Result<bool, Failure> {
        let needed = deletion + PER_COMMIT;
        let Some(free) = self.free(needed).filter(|free| *free < needed) else { return Ok(true) };
        if deletion > PER_COMMIT && free + self.reserved < needed && !self.take_inside(needed, database)? {
            return Ok(false);
        }
        self.release(needed);
        Ok(true)
    }

    /// Counts free bytes inside the file as used. Returns false if there are not enough of them.
    fn take_inside(&mut self, needed: u64, database: &Database) -> Result<bool, Failure> {
        let inside = match self.inside {
            Some(inside) => inside,
            None => self.place.allocated_bytes().saturating_sub(used_bytes(database)?),
        };
        let left = inside.checked_sub(needed).filter(|left| *left >= RESERVE);
        self.inside = Some(left.unwrap_or(inside));
        Ok(left.is_some())
    }

    /// Shrinks the reserve until this many bytes of the disk are free.
    fn release(&mut self, needed: u64) {
        if let Some(free) = self.free(needed) {
            let before = self.reserved;
            self.resize_reserve(before.saturating_sub(needed.saturating_sub(free)));
            self.released += before - self.reserved;
        }
    }

    /// Refills the reserve with the released space that the commit did not use. Otherwise every keep-alive would give up
    /// part of the reserve, and another program that keeps writing would eventually take all of it.
    pub(crate) fn reclaim(&mut self) {
        let released = std::mem::take(&mut self.released);
        if released > 0 {
            self.resize_reserve(self.reserved + released.min(self.place.free_bytes().unwrap_or_default()));
        }
    }

    /// Whether the disk would be nearly full after this many more bytes.
    pub(crate) fn is_short_of(&mut self, bytes: u64) -> bool {
        self.free(bytes).is_some_and(|free| free < bytes.saturating_add(2 * RESERVE))
    }

    /// Resizes the reserve. On failure, the store continues with the existing reserve.
    fn resize_reserve(&mut self, size: u64) {
        if size == self.reserved {
            return;
        }
        // The file is anonymous, so its space is freed however the process exits. Resolve the path first, because it may be
        // a symlink to another disk.
        let create = || tempfile::tempfile_in(self.place.path().canonicalize().ok()?.parent()?).ok();
        self.reserve = self.reserve.take().or_else(create);
        let Some(file) = &self.reserve else { return };
        let resized = if size < self.reserved { file.set_len(size) } else { allocate(file, size) };
        if resized.is_ok() {
            self.reserved = size;
        }
    }
}

/// The bytes of all used pages. This reads the whole file, so call it only when the disk is nearly full.
fn used_bytes(database: &Database) -> Result<u64, Failure> {
    let transaction = database.begin_write()?;
    let stats = transaction.stats()?;
    transaction.abort()?;
    Ok(stats.allocated_pages() * stats.page_size() as u64)
}

/// Allocates disk blocks for a file without writing them.
#[cfg(target_os = "linux")]
fn allocate(file: &File, size: u64) -> io::Result<()> {
    Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, size)?)
}

#[cfg(not(target_os = "linux"))]
fn allocate(_: &File, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
