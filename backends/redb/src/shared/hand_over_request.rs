//! Asks an owner that has no socket to make way.
//!
//! A process that may not write the directory can own the file, but cannot serve peers. A process that waits for the file then
//! creates `.kvdb-INODE.knock` beside it. That owner sees the new file, and hands over.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The file of one knock. Dropping this removes it.
#[derive(Debug)]
pub(super) struct HandOverRequest(PathBuf);

impl HandOverRequest {
    /// Returns `None` if this process may not write the directory either.
    pub(super) fn new(path: PathBuf) -> Option<Self> {
        let _ = std::fs::remove_file(&path);
        File::create_new(&path).ok().map(|_| Self(path))
    }
}

impl Drop for HandOverRequest {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns what tells one knock from the next. The file of a killed process stays, and must count only once.
pub(super) fn identity(path: &Path) -> Option<(u64, i64, i64)> {
    path.symlink_metadata().ok().map(|found| (found.ino(), found.mtime(), found.mtime_nsec()))
}
