//! Keys as files: `export` writes a store to files, and `import` reads them.

mod compare;
mod exclude;
mod import;
mod leased;
mod name;
mod scan;
mod spelling;
mod spool;
mod staging;
mod write;

use std::path::Path;

pub(crate) use compare::{Compared, Extent, compare};
pub(crate) use exclude::Exclude;
pub(crate) use import::{Item, Source, load};
pub(crate) use leased::{EqualLeased, Expiry, Leased, LeasedFlags, cannot_expire};
pub(crate) use name::refusal;
pub(crate) use scan::{BadName, Scan, Selection, scan};
pub(crate) use spool::Spool;
pub(crate) use staging::{Staging, cannot_write};
pub(crate) use write::{write_file, write_stdout, write_tree};

use crate::output::note;

/// The name of the file with the value of a key that is also a directory.
const VALUE_FILE: &str = ".value";

/// Converts a path to text in the same way as a key, preserving bytes that are not UTF-8.
fn text_of(path: &Path) -> String {
    kvdb::key_text::from_bytes(path.as_os_str().as_encoded_bytes()).into_owned()
}

/// Formats a path for a message. It is escaped like a key, because paths are often derived from keys.
pub(crate) fn shown(path: &Path) -> String {
    crate::key::shown(&text_of(path)).into_owned()
}

/// The directories that contain a key.
fn parents(key: &str) -> impl Iterator<Item = &str> {
    key.match_indices('/').filter_map(|(end, _)| key.get(..end))
}

/// Prints a note if a flag has no effect. This is not an error, because scripts pass the same flags for every file.
pub(crate) fn remark_if_ignored(is_ignored: bool, flag: &str, applies_to: &str) {
    if is_ignored {
        note(&format!("{flag} has no effect here; it applies only to {applies_to}"));
    }
}
