//! Opens the file, and rejects files that are not a kvdb store.
//!
//! Only redb locks the file. On macOS, our own `flock` would conflict with redb's `F_OFD_SETLK`, even on the same
//! descriptor.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek};
use std::mem::DropGuard;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use kvdb_core::backend::ErrorKind;
use parking_lot::{Condvar, Mutex};
use redb::backends::FileBackend;
use redb::{Builder, Database, DatabaseError, ReadableDatabase, StorageBackend, TableHandle};

use crate::config::RedbConfig;
use crate::error::Failure;
use crate::format::{LEASES, LOG, META};
use crate::journal::{Journaled, Lock, Storage};
use crate::place::Place;
use crate::watermark;

pub(crate) struct Opened {
    pub(crate) database: Database,
    /// The storage below the database and its journal.
    pub(crate) storage: Arc<dyn StorageBackend>,
    /// `None` for a storage that is not a file.
    pub(crate) place: Option<Arc<Place>>,
    /// Whether redb repaired the database after a crash, which verifies all checksums.
    is_repaired: bool,
}

impl Opened {
    fn new(
        journaled: Journaled<impl Storage>,
        place: Option<Arc<Place>>,
        cache_bytes: usize,
    ) -> Result<Self, DatabaseError> {
        let storage = journaled.storage();
        let is_repaired = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&is_repaired);
        let database = Builder::new()
            .set_cache_size(cache_bytes)
            .set_repair_callback(move |_| noted.store(true, Ordering::Relaxed))
            .create_with_backend(journaled)?;
        Ok(Self { database, storage, place, is_repaired: is_repaired.load(Ordering::Relaxed) })
    }

    /// Verifies all checksums. Without this, a copy of a live file or a flipped bit could silently lose keys.
    pub(crate) fn verify(&mut self) -> Result<(), Failure> {
        if !self.is_repaired {
            self.database.check_integrity()?;
        }
        watermark::lower_if_ahead(self)
    }

    /// Fails once the file is no longer at its path.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.place.as_ref().map_or(Ok(()), |place| place.check())
    }

    /// Fails if the file was moved, replaced or removed. Call this after each commit.
    pub(crate) fn seal(&self) -> Result<(), Failure> {
        self.place.as_ref().map_or(Ok(()), |place| place.check_path())
    }
}

/// How long `open` waits for another handle in this process to close the file. A dropped handle still finishes its queued
/// requests.
const CLOSING: Duration = Duration::from_secs(5);

/// Opens the database at `path` exclusively. With [`RedbConfig::create`], creates it if it is missing.
pub(crate) fn open(path: &Path, config: &RedbConfig) -> Result<Opened, Failure> {
    const RETRY_INTERVAL: Duration = Duration::from_millis(20);
    let until = Instant::now() + CLOSING;
    let real_path = real(path);
    // Whether another handle of this process has the file, which it may be closing.
    let is_used_twice = |paths: &mut Vec<PathBuf>| paths.iter().filter(|other| **other == real_path).count() > 1;
    loop {
        // This is read before the attempt, because the other handle may close the file right after it.
        let is_shared = is_used_twice(&mut PATHS_IN_USE.lock());
        match open_once(path, config, |_| Ok(())) {
            Err(failure) if *failure.kind() == ErrorKind::AlreadyOpen && is_shared && Instant::now() < until => {
                CLOSED.wait_while_for(&mut PATHS_IN_USE.lock(), is_used_twice, RETRY_INTERVAL);
            }
            opened => return opened,
        }
    }
}

/// Opens the database without waiting, and calls `when_locked` as soon as this handle has the file's lock.
pub(crate) fn open_once(
    path: &Path,
    config: &RedbConfig,
    when_locked: impl FnOnce(&File) -> Result<(), Failure> + Send + 'static,
) -> Result<Opened, Failure> {
    let create = config.create;
    let name = |failure: Failure| failure.at(path.display());
    let failed = |source: io::Error| name(source.into());
    if let Some(found) = path.metadata().ok().filter(|found| !found.is_file()) {
        let what =
            if found.is_dir() { "it is a directory: name a file" } else { "it is not a regular file: name a file" };
        return Err(name(Failure::new(ErrorKind::InvalidConfig, what)));
    }
    let file = open_file(path, create).map_err(|source| match source.kind() {
        io::ErrorKind::NotFound if !create => name(absent("there is no such file")),
        _ => failed(source),
    })?;
    // Avoid even locking another program's file. Zeros are allowed, because redb writes a new file's magic bytes last.
    if start_of(&file).map_err(failed)?.iter().zip(MAGIC).any(|(found, magic)| ![0, *magic].contains(found)) {
        return Err(name(foreign(&file)));
    }
    let place = Place::new(path, &file).map_err(failed)?;
    let path = path.to_owned();
    let opened = locked(&file, Some(place), config.cache_bytes, config.lock(), move |file| {
        refuse_foreign(file, create)?;
        when_locked(file)?;
        if file.metadata().is_ok_and(|found| found.len() == 0) {
            sync_name(&path);
        }
        Ok(())
    });
    opened.map_err(name)
}

/// Opens or creates a database in a file. Calls `prepare` after redb has locked the file, but before redb reads it.
fn locked(
    file: &File,
    place: Option<Arc<Place>>,
    cache_bytes: usize,
    lock: Lock,
    prepare: impl FnOnce(&File) -> Result<(), Failure> + Send + 'static,
) -> Result<Opened, Failure> {
    let storage = Journaled::new(FileBackend::new(file.try_clone()?), place.clone());
    let file = file.try_clone()?;
    // redb can only propagate an `io::Error`, so keep the original failure here.
    let refusal = Arc::new(OnceLock::new());
    let noted = Arc::clone(&refusal);
    let storage = storage.when_locked(lock, move || {
        prepare(&file).map_err(|failure| io::Error::other(noted.get_or_init(|| failure).error()))
    });
    let opened = Opened::new(storage, place, cache_bytes);
    opened.map_err(|error| refusal.get().cloned().unwrap_or_else(|| Failure::from(error)))
}

/// Calls `act` while holding the file's lock. Does nothing if another handle holds it. Never reads or writes the file.
#[cfg(unix)]
pub(crate) fn if_free(file: &File, act: impl FnOnce() + Send + 'static) {
    drop(locked(file, None, 0, Lock::Required, |_| {
        act();
        Err(Failure::new(ErrorKind::Closed, "only the lock was wanted"))
    }));
}

pub(crate) fn open_with(storage: impl Storage, cache_bytes: usize) -> Result<Opened, Failure> {
    Opened::new(Journaled::new(storage, None), None, cache_bytes).map_err(Failure::from)
}

/// Opens or creates a database in a private file, such as a copy.
pub(crate) fn open_private(file: File, cache_bytes: usize) -> Result<Opened, Failure> {
    open_with(FileBackend::new(file), cache_bytes)
}

/// Syncs a new file's directory entry. Errors are ignored, because some systems cannot open directories.
pub(crate) fn sync_name(path: &Path) {
    if let Some(directory) = real(path).parent() {
        let _ = File::open(directory).and_then(|directory| directory.sync_all());
    }
}

fn absent(why: &'static str) -> Failure {
    Failure::new(ErrorKind::StoreNotFound, why)
}

fn open_file(path: &Path, create: bool) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(create).truncate(false);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt;
        // Only this user may read the store.
        options.mode(0o600);
    }
    options.open(path)
}

/// The first bytes of a redb file.
const MAGIC: &[u8] = b"redb";

/// Rejects a locked file that is not a database. This runs before redb reads the file, so another program's file is never
/// modified. Without `create`, also rejects a file that never held any data.
///
/// Truncates the file if a kill or power cut interrupted its creation before the magic bytes were written. The caller must
/// hold the lock, so that no other process can still be creating the file.
fn refuse_foreign(file: &File, create: bool) -> Result<(), Failure> {
    let start = start_of(file)?;
    if start == MAGIC || (create && start.is_empty()) {
        Ok(())
    } else if !is_unfinished(file)? {
        Err(foreign(file))
    } else if create {
        Ok(file.set_len(0)?)
    } else {
        Err(absent("nothing was ever stored in the file"))
    }
}

fn foreign(file: &File) -> Failure {
    Failure::corrupt(if is_bolt(file) {
        "it is a Bolt file, which kvdb cannot open: write the result of `Serialize` of portworx/kvdb to a file, and \
         `kvdb import` that file into a store at another path. If it is the database of etcd, let etcd open it"
    } else {
        "it is not a kvdb store: name another file, or move this one away to start with an empty store"
    })
}

/// Whether a file is a database of Bolt or bbolt: their magic number follows the 16 bytes of the first page's header.
fn is_bolt(mut file: &File) -> bool {
    let mut start = [0; 20];
    file.rewind().and_then(|()| file.read_exact(&mut start)).is_ok() && start.ends_with(&0xED0C_DAED_u32.to_le_bytes())
}

/// Reads the bytes where [`MAGIC`] should be.
fn start_of(mut file: &File) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.rewind()?;
    file.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start)
}

/// Whether a file has only zeros and perhaps a header without magic bytes, so that emptying it loses nothing.
fn is_unfinished(mut file: &File) -> io::Result<bool> {
    /// More than the size of a new database, which is at most 1 MiB and a header.
    const NEW: u64 = 4 << 20;
    /// The header fills the first page, and records the page size after the magic bytes.
    const PAGE: u32 = 4096;
    const PAGE_SIZE: std::ops::Range<usize> = 12..16;
    let length = file.metadata()?.len();
    if length == 0 {
        return Ok(true);
    }
    if length > NEW || length % u64::from(PAGE) != 0 {
        return Ok(false);
    }
    let mut content = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut content)?;
    let Some((header, rest)) = content.split_at_checked(PAGE as usize) else { return Ok(false) };
    let empty = |bytes: &[u8]| bytes.iter().all(|byte| *byte == 0);
    let no_magic = header.get(..MAGIC.len()).is_some_and(empty);
    let of_a_database = header.get(PAGE_SIZE) == Some(PAGE.to_le_bytes().as_slice());
    Ok(empty(rest) && (empty(header) || (no_magic && of_a_database)))
}

/// Whether a database is empty, so that a store may be created in it.
pub(crate) fn is_empty(database: &Database) -> Result<bool, Failure> {
    let transaction = database.begin_read()?;
    let mut ours = 0;
    let mut others = transaction.list_multimap_tables()?.count();
    for table in transaction.list_tables()? {
        if [META.name(), LOG.name(), LEASES.name()].contains(&table.name()) {
            ours += 1;
        } else {
            others += 1;
        }
    }
    match (ours, others) {
        (0, 0) => Ok(true),
        (3, 0) => Ok(false),
        _ => Err(Failure::corrupt(
            "it is the database of another program: name another file, or move this one away to start with an empty store",
        )),
    }
}

/// Has one entry for each handle in this process that has a file open or is opening it.
static PATHS_IN_USE: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Notified when an entry is removed from [`PATHS_IN_USE`].
static CLOSED: Condvar = Condvar::new();

/// Lists a handle in [`PATHS_IN_USE`] until the returned guard is dropped.
pub(crate) fn mark_in_use(path: &Path) -> impl Sized + use<> {
    let path = real(path);
    PATHS_IN_USE.lock().push(path.clone());
    DropGuard::new(path, |path| {
        let mut paths = PATHS_IN_USE.lock();
        if let Some(entry) = paths.iter().position(|other| *other == path) {
            paths.swap_remove(entry);
        }
        CLOSED.notify_all();
    })
}

/// Canonicalizes the path's directory. The file itself does not have to exist.
fn real(path: &Path) -> PathBuf {
    match (directory(path).canonicalize(), path.file_name()) {
        (Ok(directory), Some(name)) => directory.join(name),
        _ => path.to_owned(),
    }
}

pub(crate) fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
