//! Backs up and copies a store that is in use. A plain `cp` could mix pages from different commits.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use kvdb_core::backend::{Error, ErrorKind, Result};
use kvdb_mvcc::{LeaseUpdate, Store as _};
use redb::ReadableTable as _;
use tempfile::NamedTempFile;

use crate::error::{Failure, failed_at};
use crate::file::Opened;
use crate::format::{FORMAT, LOG, META, META_COMPACTED, META_EPOCH, META_FORMAT, META_REVISION, META_STORE};
use crate::store::FileStore;
use crate::{config, file, group};

const CACHE_BYTES: usize = 16 << 20;

/// Writes the store as it is now to a new file, including its history, history limits and leases.
pub(crate) fn write(store: &FileStore, to: &Path) -> Result<()> {
    let target = Target::new(to)?;
    let file = target.file.reopen().map_err(|source| failed_at(to, source))?;
    write_into(store, file).map_err(|failure| failed_at(to, failure))?;
    target.finish()
}

/// Like [`write`], but writes to an anonymous file and returns it rewound.
#[cfg(unix)]
pub(crate) fn to_scratch(store: &FileStore) -> Result<File> {
    let mut file = scratch(0).map_err(in_scratch)?;
    write_into(store, file.try_clone().map_err(in_scratch)?).map_err(in_scratch)?;
    io::Seek::rewind(&mut file).map_err(in_scratch)?;
    Ok(file)
}

/// Writes the bytes of a backup to a new file.
#[cfg(unix)]
pub(crate) fn receive(chunks: impl Iterator<Item = Result<kvdb_core::Bytes>>, to: &Path) -> Result<()> {
    let mut target = Target::new(to)?;
    for chunk in chunks {
        io::Write::write_all(&mut target.file, &chunk?).map_err(|source| failed_at(to, source))?;
    }
    target.finish()
}

pub(crate) fn broke_off(source: tokio::task::JoinError) -> Error {
    Error::new(ErrorKind::Internal, "the backup broke off").with_source(source)
}

fn in_scratch(source: impl Into<Failure>) -> Error {
    source.into().at("a temporary copy of the store").error()
}

/// Returns an anonymous file with room for `bytes`. Falls back to memory if the temporary directory is too full.
#[cfg(target_os = "linux")]
fn scratch(bytes: u64) -> io::Result<File> {
    let has_room = |file: &File| {
        rustix::fs::fstatvfs(file)
            .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) / 2 > bytes + CACHE_BYTES as u64)
    };
    match tempfile::tempfile() {
        Ok(file) if has_room(&file) => Ok(file),
        _ => Ok(rustix::fs::memfd_create("kvdb-copy", rustix::fs::MemfdFlags::CLOEXEC)?.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn scratch(_bytes: u64) -> io::Result<File> {
    tempfile::tempfile()
}

fn write_into(store: &FileStore, file: File) -> Result<(), Failure> {
    let backup = file::open_private(file, CACHE_BYTES)?;
    let (view, (revision, compacted), leases) = store
        .read(|index, view| {
            let leases = index.leases.iter().map(|(id, ttl, deadline)| LeaseUpdate::Set { id, ttl, deadline });
            (view.clone(), (index.mvcc.revision(), index.mvcc.compacted()), Vec::from_iter(leases))
        })
        .map_err(|error| Failure::new(error.kind().clone(), error.message().to_owned()))?;
    let transaction = group::begin(&backup.database, config::Durability::Full)?;
    {
        let mut meta = transaction.open_table(META)?;
        for (name, number) in [
            (META_FORMAT, FORMAT),
            (META_STORE, store.facts.store),
            (META_EPOCH, store.facts.epoch),
            (META_COMPACTED, compacted.get().into()),
            (META_REVISION, revision.get().into()),
        ] {
            meta.insert(name, number)?;
        }
        let history_limits = store.shared().history_limits;
        history_limits.write(&mut meta)?;
        let mut log = transaction.open_table(LOG)?;
        let mut end = log.upper_bound_mut(std::ops::Bound::<(u64, u32)>::Unbounded)?;
        for row in view.iter()? {
            let (at, bytes) = row?;
            end.insert_before(at.value(), bytes.value())?;
        }
        end.close()?;
    }
    group::write_leases(&transaction, &leases, store.clock())?;
    transaction.commit().map_err(Failure::from)
}

/// Opens a private copy of a file that another process may have open. A copy made during a write can be corrupt, in which
/// case the file is copied again. Blocks the thread.
///
/// # Errors
/// `Contention` when writes are faster than the copy; `Corrupt` when the file itself is damaged or not a store.
pub(crate) fn open_copy(from: &Path, cache_bytes: usize) -> Result<Opened> {
    const TRIES: u32 = 20;
    let modified = || from.metadata().and_then(|found| found.modified()).ok();
    let mut before = None;
    let reading = |source: io::Error| failed_at(from, source);
    for tries in 1..=TRIES {
        let now = modified();
        let mut source = match File::open(from) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(failed_at(from, Failure::new(ErrorKind::StoreNotFound, "there is no such file")));
            }
            opened => opened.map_err(reading)?,
        };
        let mut file = scratch(source.metadata().map_err(reading)?.len()).map_err(in_scratch)?;
        io::copy(&mut source, &mut file).map_err(in_scratch)?;
        let Some(damage) = damage(file.try_clone().map_err(in_scratch)?)? else {
            return file::open_private(file, cache_bytes).map_err(in_scratch);
        };
        // The file has not changed since the last attempt began, so the next copy would be the same.
        if before.is_some() && modified() == before {
            return Err(failed_at(from, damage));
        }
        before = now;
        std::thread::sleep(Duration::from_millis(10) * tries);
    }
    let message = format!(
        "{} changes faster than it can be copied; have its own process back it up (`Kvdb::backup`)",
        from.display()
    );
    Err(Error::new(ErrorKind::Contention, message))
}

/// Checks a copy's integrity, and returns the failure if it is corrupt.
fn damage(copy: File) -> Result<Option<Failure>> {
    match file::open_private(copy, CACHE_BYTES).and_then(|mut opened| opened.verify()) {
        Ok(()) => Ok(None),
        Err(failure) if *failure.kind() == ErrorKind::Corrupt => Ok(Some(failure)),
        Err(failure) => Err(failure.error()),
    }
}

/// A backup in progress: a temporary file that is renamed to `path` once it is complete.
struct Target<'a> {
    file: NamedTempFile,
    path: &'a Path,
}

impl<'a> Target<'a> {
    fn new(path: &'a Path) -> Result<Self> {
        if path.exists() {
            return Err(taken(path));
        }
        let file = tempfile::Builder::new().prefix(".kvdb-backup-").tempfile_in(file::directory(path));
        Ok(Self { file: file.map_err(|source| failed_at(path, source))?, path })
    }

    fn finish(self) -> Result<()> {
        self.file.as_file().sync_all().map_err(|source| failed_at(self.path, source))?;
        let path = self.path;
        match self.file.persist_noclobber(path) {
            Ok(_) => {}
            Err(error) if error.error.kind() == io::ErrorKind::AlreadyExists => return Err(taken(path)),
            Err(error) => return Err(failed_at(path, error.error)),
        }
        file::sync_name(path);
        Ok(())
    }
}

fn taken(path: &Path) -> Error {
    Error::invalid(format!("there is a file at {} already: name a new one", path.display()))
}
