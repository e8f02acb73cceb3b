//! Simulates a disk with two images: the data that programs see, and the data that survives a power loss.

use std::io::{Error, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kvdb_redb::Storage;
use rand::RngExt;
use rand::rngs::StdRng;
use redb::{BackendError, StorageBackend};

/// The smallest sector. A disk writes a sector whole or not at all.
pub(crate) const SECTOR: u64 = 512;

/// A disk that can lose its power or fail once. Clones are the same disk.
#[derive(Clone, Debug)]
pub(crate) struct Disk(Arc<Mutex<Platter>>);

#[derive(Debug, Default)]
struct Platter {
    live: Vec<u8>,
    durable: Vec<u8>,
    /// Changes since the last sync, in order. Any subset of their sectors may survive.
    pending: Vec<Change>,
    /// Writes, resizes and syncs so far.
    operations: u64,
    /// The power goes at this operation.
    cut_at: Option<u64>,
    dark: bool,
    fault: Option<Fault>,
    /// The fault that happened.
    failed: Option<Fault>,
    /// Copies of the disk from right before each sync, if they were requested.
    before_syncs: Option<Vec<Disk>>,
}

#[derive(Clone, Debug)]
enum Change {
    Write(u64, Vec<u8>),
    /// It was synced alone, so all of it survives.
    Synced(u64, Vec<u8>),
    Resize(u64),
}

/// An error that the disk returns once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// Not before this operation.
    pub(crate) at: u64,
    pub(crate) on: On,
    pub(crate) kind: Kind,
}

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum On {
    Write,
    Sync,
}

/// How it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The device reports an error; nothing is written.
    Eio,
    /// There is no room; nothing is written.
    Enospc,
    /// Half of it is written, then an error.
    Short,
}

impl Disk {
    /// A disk with this content, all of it durable.
    pub(crate) fn with(image: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(Platter { live: image.clone(), durable: image, ..Platter::default() })))
    }

    /// Loses power at the n-th operation from now.
    pub(crate) fn cut_after(&self, operations: u64) {
        let mut state = self.state();
        state.cut_at = Some(state.operations + operations);
    }

    /// Fails once, not before the n-th operation from now.
    pub(crate) fn fail_after(&self, operations: u64, on: On, kind: Kind) {
        let mut state = self.state();
        state.fault = Some(Fault { at: state.operations + operations, on, kind });
    }

    /// Returns a copy of the disk from right before each sync since the last call.
    pub(crate) fn before_syncs(&self) -> Vec<Self> {
        self.state().before_syncs.replace(Vec::new()).unwrap_or_default()
    }

    /// Whether a change of the length is not synced yet.
    pub(crate) fn is_resizing(&self) -> bool {
        self.state().pending.iter().any(|change| matches!(change, Change::Resize(_)))
    }

    /// The fault that happened.
    pub(crate) fn failed(&self) -> Option<Fault> {
        self.state().failed
    }

    /// Whether the power is gone.
    pub(crate) fn is_dark(&self) -> bool {
        self.state().dark
    }

    /// Writes, resizes and syncs so far.
    pub(crate) fn operations(&self) -> u64 {
        self.state().operations
    }

    /// What programs see: the disk after a crash of the process alone.
    pub(crate) fn live(&self) -> Vec<u8> {
        self.state().live.clone()
    }

    /// What a power cut leaves: what was synced, and any subset of the rest, sector by sector.
    pub(crate) fn after_power_loss(&self, rng: &mut StdRng, sector: u64) -> Vec<u8> {
        // Between "none of it" and "all of it" lie the cuts that tear and reorder.
        let survival = [0.0, 0.1, 0.5, 0.9, 1.0][rng.random_range(0..5)];
        self.image(sector, |_| rng.random_bool(survival))
    }

    /// What a power cut leaves if only the last of the changes without a sync has reached the disk.
    pub(crate) fn with_last_change_only(&self) -> Vec<u8> {
        let changes = self.state().pending.len();
        self.image(SECTOR, |change| change + 1 == changes)
    }

    /// Returns what was synced, and the other sectors that survive. `survives` gets the number of the sector's change.
    fn image(&self, sector: u64, mut survives: impl FnMut(usize) -> bool) -> Vec<u8> {
        let state = self.state();
        let mut image = state.durable.clone();
        for (number, change) in state.pending.iter().enumerate() {
            match change {
                Change::Resize(to) if survives(number) => resize(&mut image, *to as usize),
                Change::Resize(_) => {}
                Change::Synced(offset, data) => put(&mut image, *offset, data),
                Change::Write(offset, data) => {
                    let end = offset + data.len() as u64;
                    let mut begin = *offset;
                    while begin < end {
                        let next = ((begin / sector + 1) * sector).min(end);
                        if survives(number) {
                            put(&mut image, begin, &data[(begin - offset) as usize..(next - offset) as usize]);
                        }
                        begin = next;
                    }
                }
            }
        }
        image
    }

    fn state(&self) -> MutexGuard<'_, Platter> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Platter {
    /// Counts an operation; returns how it fails, if it does.
    fn step(&mut self, on: On) -> Result<Option<Kind>, Error> {
        self.operations += 1;
        if let (On::Sync, Some(copies)) = (on, &mut self.before_syncs) {
            let copy = Self { durable: self.durable.clone(), pending: self.pending.clone(), ..Self::default() };
            copies.push(Disk(Arc::new(Mutex::new(copy))));
        }
        if self.cut_at.is_some_and(|at| self.operations >= at) {
            self.dark = true;
        }
        match self.fault {
            Some(fault) if !self.dark && fault.on == on && self.operations >= fault.at => {
                self.failed = self.fault.take();
                Ok(Some(fault.kind))
            }
            _ => Ok(None),
        }
    }

    /// Returns a write as the system sends it to the disk: the rest of its first and last sector has what programs see there.
    fn whole_sectors(&self, offset: u64, data: &[u8]) -> Change {
        let begin = offset - offset % SECTOR;
        let end = (offset + data.len() as u64).next_multiple_of(SECTOR) as usize;
        let mut sectors = self.live.get(begin as usize..end.min(self.live.len())).unwrap_or_default().to_vec();
        put(&mut sectors, offset - begin, data);
        Change::Write(begin, sectors)
    }

    /// Drops the writes that were not synced. As on Linux, the next sync succeeds without them.
    fn forget(&mut self) {
        self.pending.retain(|change| !matches!(change, Change::Write(..)));
    }

    fn powered(&self) -> Result<(), Error> {
        if self.dark { Err(eio()) } else { Ok(()) }
    }
}

fn eio() -> Error {
    // EIO, as the system reports it.
    Error::from_raw_os_error(5)
}

fn failure(kind: Kind) -> Error {
    match kind {
        Kind::Eio => eio(),
        Kind::Enospc => ErrorKind::StorageFull.into(),
        Kind::Short => ErrorKind::WriteZero.into(),
    }
}

/// Like `Vec::resize`, which writes byte by byte in a debug build.
fn resize(image: &mut Vec<u8>, len: usize) {
    image.truncate(len);
    image.extend_from_slice(&vec![0; len - image.len()]);
}

fn put(image: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let (begin, end) = (offset as usize, offset as usize + data.len());
    if image.len() < end {
        resize(image, end);
    }
    image[begin..end].copy_from_slice(data);
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        let state = self.state();
        state.powered()?;
        Ok(state.live.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.state();
        state.powered()?;
        let begin = offset as usize;
        let found = state.live.get(begin..begin + out.len()).ok_or(Error::from(ErrorKind::UnexpectedEof))?;
        out.copy_from_slice(found);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.state();
        state.powered()?;
        if let Some(kind) = state.step(On::Write)? {
            return Err(failure(kind).into());
        }
        state.pending.push(Change::Resize(len));
        state.powered()?;
        resize(&mut state.live, len as usize);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.state();
        state.powered()?;
        if let Some(kind) = state.step(On::Sync)? {
            state.forget();
            return Err(failure(kind).into());
        }
        state.powered()?;
        let pending = std::mem::take(&mut state.pending);
        for change in pending {
            match change {
                Change::Write(offset, data) | Change::Synced(offset, data) => put(&mut state.durable, offset, &data),
                Change::Resize(to) => resize(&mut state.durable, to as usize),
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.state();
        state.powered()?;
        let failed = state.step(On::Write)?;
        let written = match failed {
            None => data,
            Some(Kind::Short) => &data[..data.len() / 2],
            Some(_) => &[],
        };
        if !written.is_empty() {
            // If the power fails during this write, any of its sectors may still reach the disk.
            let sectors = state.whole_sectors(offset, written);
            state.pending.push(sectors);
            if !state.dark {
                put(&mut state.live, offset, written);
            }
        }
        state.powered()?;
        failed.map_or(Ok(()), |kind| Err(failure(kind).into()))
    }
}

impl Storage for Disk {
    /// Syncs this write alone: what was written before can still be lost.
    fn write_synced(&self, offset: u64, data: &[u8]) -> Result<(), Error> {
        self.write(offset, data)?;
        let mut state = self.state();
        if let Some(kind) = state.step(On::Sync)? {
            state.forget();
            return Err(failure(kind));
        }
        state.powered()?;
        if let Some(last) = state.pending.last_mut() {
            *last = Change::Synced(offset, data.to_vec());
        }
        Ok(())
    }
}
