//! Detects when a file system treats two names as one, as macOS does with `Host` and `host` or both forms of `é`.
//!
//! Case folding and Unicode normalization vary, so this module asks the file system: a name is another spelling of an
//! entry if looking it up finds a file, but the directory listing doesn't contain the name.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::shown;
use crate::failure::Failure;

/// The names in the directories that were read so far.
#[derive(Debug, Default)]
pub(super) struct Spelling {
    listed: HashMap<PathBuf, HashSet<OsString>>,
}

impl Spelling {
    /// Fails if the last component of `path` resolves to a file or directory that is listed under another name.
    pub(super) fn check(&mut self, path: &Path) -> Result<(), Failure> {
        let Some((directory, name)) = path.parent().zip(path.file_name()) else { return Ok(()) };
        if self.listed.get(directory).is_some_and(|names| names.contains(name)) {
            return Ok(());
        }
        let Ok(found) = path.symlink_metadata() else { return Ok(()) };
        // A directory may be writable and not readable.
        let Ok(entries) = directory.read_dir() else { return Ok(()) };
        let names = self.listed.entry(directory.to_owned()).or_default();
        *names = entries.flatten().map(|entry| entry.file_name()).collect();
        if names.contains(name) {
            return Ok(());
        }
        let is_same = |other: &PathBuf| other.symlink_metadata().is_ok_and(|other| other.ino() == found.ino());
        let other = names.iter().map(|name| directory.join(name)).find(is_same);
        let message = format!(
            "{} cannot be written: this disk takes it for {}, whose name differs only in case or Unicode form; export to a JSON \
             file instead, or remove that file if it is an old one",
            shown(path),
            other.map_or("another file".to_owned(), |other| shown(&other)),
        );
        Err(Failure::Refused { kind: "BadNames", message })
    }
}
