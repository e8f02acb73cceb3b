//! Checks whether the file's newest commit is complete, without changing the file.
//!
//! redb's checksums cover every page of a commit. It verifies them when it repairs a database, so a trial starts a repair on
//! a read-only view of the file, and aborts it after that step.

use std::io;
use std::sync::Arc;

use redb::{Builder, DatabaseError, StorageBackend, StorageError};

use crate::journal::Write;
use crate::rollback::Header;

/// A repair reports a progress of 0.3 if the checksums do not match, and of 0.6 once they do.
const VERIFIED: f64 = 0.5;

/// A trial reads each page once.
const CACHE_BYTES: usize = 1 << 20;

/// The first `length` bytes of a storage, as they would be after `writes`.
#[derive(Debug)]
pub(crate) struct Trial<S> {
    pub(crate) storage: Arc<S>,
    pub(crate) length: u64,
    pub(crate) writes: Vec<Write>,
}

impl<S: StorageBackend> Trial<S> {
    /// Returns whether all pages of the current commit in `header` are intact.
    pub(crate) fn verify(mut self, header: Header<'_>) -> io::Result<bool> {
        let Some(data) = header.without_fallback() else { return Ok(false) };
        self.writes.push(Write { offset: 0, data });
        let mut builder = Builder::new();
        builder.set_cache_size(CACHE_BYTES).set_repair_callback(|repair| {
            if repair.progress() > VERIFIED {
                repair.abort();
            }
        });
        match builder.create_with_backend(self) {
            Err(DatabaseError::RepairAborted) => Ok(true),
            // A failed read says nothing about the commit.
            Err(DatabaseError::Storage(StorageError::Io(error)))
                if !matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData) =>
            {
                Err(error)
            }
            _ => Ok(false),
        }
    }
}

impl<S: StorageBackend> StorageBackend for Trial<S> {
    fn len(&self) -> io::Result<u64> {
        Ok(self.length)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.storage.read(offset, out)?;
        for write in &self.writes {
            let start = offset.max(write.offset);
            let from = usize::try_from(start - write.offset).ok().and_then(|at| write.data.get(at..));
            let to = usize::try_from(start - offset).ok().and_then(|at| out.get_mut(at..));
            if let (Some(from), Some(to)) = (from, to) {
                to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
            }
        }
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}
