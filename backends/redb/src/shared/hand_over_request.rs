//! Asks an owner that has no socket to hand the file over.
//!
//! A process without write access to the directory can own the file, but cannot create a socket to serve peers. A process
//! that is waiting for the file then creates `.kvdb-INODE.knock` beside it. The owner sees this request and hands over.

use std::fs::File;
use std::mem::DropGuard;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Creates a request's file, and returns a guard that removes it. Returns `None` if this process may not write the
/// directory either.
pub(super) fn create(path: PathBuf) -> Option<impl Send> {
    let _ = std::fs::remove_file(&path);
    File::create_new(&path).ok()?;
    Some(DropGuard::new(path, |path| drop(std::fs::remove_file(path))))
}

/// Returns a value that distinguishes requests. A killed process leaves its request behind, and it must count only once.
pub(super) fn identity(path: &Path) -> Option<(u64, i64, i64)> {
    path.symlink_metadata().ok().map(|found| (found.ino(), found.mtime(), found.mtime_nsec()))
}
