//! Creates many files, either all or none.

use std::collections::BTreeSet;
use std::fs::{DirBuilder, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use super::name::TEMPORARY;
use super::shown;
use crate::failure::Failure;

/// Threads that sync files. For 1,802 files, 16 threads took a tenth of the time of one.
const SYNC_THREADS: usize = 16;

/// Writes files under temporary names next to their final paths, and renames them all at the end. If it is dropped
/// before then, it deletes the files and directories that it created.
#[derive(Debug)]
pub(crate) struct Staging {
    /// Whether to replace existing files.
    force: bool,
    /// The file of the store, which is not replaced even with `force`.
    store: Option<Metadata>,
    files: Vec<(TempPath, PathBuf)>,
    /// The directories that it created, parents first.
    created: Vec<PathBuf>,
}

impl Staging {
    pub(crate) fn new(force: bool) -> Self {
        Self { force, store: None, files: Vec::new(), created: Vec::new() }
    }

    /// Rejects the file of the store as a destination, under any of its names.
    pub(crate) fn protect(&mut self, store: &Path) {
        self.store = store.metadata().ok();
    }

    fn is_store(&self, file: &Metadata) -> bool {
        self.store.as_ref().is_some_and(|store| store.dev() == file.dev() && store.ino() == file.ino())
    }

    /// Returns an error if a file cannot be created at this path.
    pub(crate) fn check(&self, path: &Path) -> Result<(), Failure> {
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => Err(cannot_create(path, "it is a directory")),
            // The rename would replace the symlink or device itself, such as /dev/stdout.
            Ok(found) if !found.is_file() => Err(cannot_create(path, "it is not a regular file; `-` is stdout")),
            Ok(found) if self.is_store(&found) => {
                Err(cannot_create(path, "it is the store's own file; name another one"))
            }
            Ok(_) if !self.force => Err(exists(path)),
            Ok(_) => Ok(()),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(()),
            Err(error) => Err(Failure::Io(format!("cannot read {}", shown(path)), error)),
        }
    }

    /// Creates a directory and its parents if they do not exist. A link to a directory is an error, because it can lead
    /// anywhere.
    pub(crate) fn directory(&mut self, path: &Path) -> Result<(), Failure> {
        match std::fs::symlink_metadata(path) {
            Ok(found) if found.is_dir() => return Ok(()),
            Ok(_) => return Err(cannot_create(path, "it is not a directory")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Failure::Io(format!("cannot read {}", shown(path)), error)),
        }
        let parent = directory_of(path);
        if !parent.is_dir() {
            self.directory(parent)?;
        }
        let created = DirBuilder::new().mode(0o700).create(path);
        created.map_err(|error| Failure::Io(format!("cannot create the directory {}", shown(path)), error))?;
        self.created.push(path.to_owned());
        Ok(())
    }

    /// Writes the content of the file at `path`.
    pub(crate) fn file(&mut self, path: &Path, content: &[u8]) -> Result<(), Failure> {
        self.create(path)?.write_all(content).map_err(|error| cannot_write(path, error))
    }

    /// Returns an empty file for the content of the file at `path`.
    pub(crate) fn create(&mut self, path: &Path) -> Result<File, Failure> {
        let file = tempfile::Builder::new().prefix(TEMPORARY).tempfile_in(directory_of(path));
        let (file, name) = file.map_err(|error| cannot_write(path, error))?.into_parts();
        self.files.push((name, path.to_owned()));
        Ok(file)
    }

    /// Syncs every file to disk and renames it to its final path, if `check` accepts that path.
    ///
    /// # Errors
    /// Stops at the first file that fails, and deletes the new files that were already renamed.
    pub(crate) fn publish(mut self, mut check: impl FnMut(&Path) -> Result<(), Failure>) -> Result<(), Failure> {
        sync(&self.files.iter().map(|(file, _)| file.as_ref()).collect::<Vec<_>>())?;
        // Replace existing files last: that cannot be undone, and the file system can only reject a new name.
        let (replacing, new): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.files).into_iter().partition(|(_, path)| path.symlink_metadata().is_ok());
        replacing.iter().try_for_each(|(_, path)| check(path))?;
        let new_files = new.len();
        let mut renamed: Vec<PathBuf> = Vec::new();
        for (file, path) in new.into_iter().chain(replacing) {
            if let Err(failure) = check(&path).and_then(|()| self.rename(file, &path)) {
                renamed.iter().take(new_files).for_each(|path| drop(std::fs::remove_file(path)));
                return Err(failure);
            }
            renamed.push(path);
        }
        // A rename is on disk when its directory has been synced.
        let created = std::mem::take(&mut self.created);
        let directories: BTreeSet<&Path> = renamed.iter().chain(&created).map(|path| directory_of(path)).collect();
        sync(&directories.into_iter().collect::<Vec<_>>())
    }

    fn rename(&self, file: TempPath, path: &Path) -> Result<(), Failure> {
        let renamed = if self.force { file.persist(path) } else { file.persist_noclobber(path) };
        renamed.map_err(|failed| match failed.error.kind() {
            io::ErrorKind::AlreadyExists => exists(path),
            _ => cannot_write(path, failed.error),
        })
    }
}

/// Syncs files or directories to disk, several at a time, because a file system can combine them.
fn sync(paths: &[&Path]) -> Result<(), Failure> {
    let share = paths.len().div_ceil(SYNC_THREADS).max(1);
    std::thread::scope(|scope| {
        let shares = paths.chunks(share).map(|paths| {
            std::thread::Builder::new().spawn_scoped(scope, || paths.iter().try_for_each(|path| sync_one(path)))
        });
        let shares = shares.collect::<io::Result<Vec<_>>>();
        let shares = shares.map_err(|error| Failure::Io("cannot start a thread".to_owned(), error))?;
        shares.into_iter().try_for_each(|share| {
            share.join().unwrap_or_else(|_| Err(Failure::Io("cannot write".to_owned(), io::Error::other("a panic"))))
        })
    })
}

fn sync_one(path: &Path) -> Result<(), Failure> {
    let synced = File::open(path).and_then(|file| file.sync_all());
    synced.map_err(|error| cannot_write(path, error))
}

impl Drop for Staging {
    fn drop(&mut self) {
        self.files.clear();
        for directory in self.created.iter().rev() {
            // This fails if another process has put a file in the directory.
            let _ = std::fs::remove_dir(directory);
        }
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

pub(crate) fn cannot_write(path: &Path, error: io::Error) -> Failure {
    Failure::Io(format!("cannot write {}", shown(path)), error)
}

fn exists(path: &Path) -> Failure {
    let message = format!("{} exists already; --force replaces files", shown(path));
    Failure::Refused { kind: "FileExists", message }
}

fn cannot_create(path: &Path, why: &str) -> Failure {
    Failure::Refused { kind: "FileExists", message: format!("{} cannot be written: {why}", shown(path)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_left_unless_published() {
        let root = tempfile::tempdir().unwrap();
        let mut staging = Staging::new(false);
        staging.directory(&root.path().join("a/b")).unwrap();
        staging.file(&root.path().join("a/b/c"), b"1").unwrap();
        drop(staging);
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_file_that_another_process_created_is_kept_and_no_file_is_added() {
        let root = tempfile::tempdir().unwrap();
        let mut staging = Staging::new(false);
        for name in ["a", "b", "c"] {
            staging.check(&root.path().join(name)).unwrap();
            staging.file(&root.path().join(name), b"new").unwrap();
        }
        std::fs::write(root.path().join("b"), "old").unwrap();
        let failure = staging.publish(|_| Ok(())).unwrap_err();
        assert!(failure.message().unwrap().contains("/b exists"), "{failure:?}");
        assert_eq!(std::fs::read_dir(root.path()).unwrap().count(), 1);
        assert_eq!(std::fs::read(root.path().join("b")).unwrap(), b"old");
    }
}
