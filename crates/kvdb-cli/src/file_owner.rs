//! Finds the process that has a file open.

use std::fs::{metadata, read_dir, read_link};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Describes another process that has this file open, such as `process 4711 (kvdb)`, or returns `None` if none is
/// found. Finding one requires Linux and permission to inspect the process.
pub(crate) fn find(path: &Path) -> Option<String> {
    let path = path.canonicalize().ok()?;
    let file = metadata(&path).ok()?;
    let own = std::process::id().to_string();
    read_dir("/proc").ok()?.flatten().find_map(|process| {
        let id = process.file_name().into_string().ok().filter(|id| *id != own && id.parse::<u32>().is_ok())?;
        read_dir(process.path().join("fd")).ok()?.flatten().find(|open| {
            // Compare inodes too, because in a container the same path can refer to a different file.
            read_link(open.path()).is_ok_and(|target| target == path)
                && metadata(open.path()).is_ok_and(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
        })?;
        let name = std::fs::read_to_string(process.path().join("comm")).unwrap_or_default();
        Some(format!("process {id} ({})", name.trim_end().escape_debug()))
    })
}
