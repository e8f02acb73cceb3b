//! Finds the files of a directory that become keys.

use std::collections::HashSet;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use walkdir::{DirEntry, WalkDir};

use super::Expiry;
use super::exclude::{Exclude, is_internal};
use super::import::{Item, Source};
use super::name::{TEMPORARY, invalid_key, key_of};
use super::{shown, text_of};
use crate::failure::Failure;

/// Something that cannot be a key.
#[derive(Debug)]
pub(crate) struct BadName {
    /// The path of the file, or the key in a dump.
    pub(crate) name: String,
    pub(crate) error: String,
}

/// Which files of a directory are imported.
#[derive(Debug)]
pub(crate) struct Selection<'a> {
    /// Whether to follow links that lead out of the directory.
    pub(crate) follow_links: bool,
    /// Whether to keep the files of Git and Kubernetes.
    pub(crate) all: bool,
    pub(crate) exclude: &'a [Exclude],
}

/// What a directory holds.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Sorted by path.
    pub(crate) items: Vec<Item>,
    pub(crate) bad: Vec<BadName>,
    /// The files and directories of Git and Kubernetes that were left out.
    pub(crate) internal: Vec<PathBuf>,
}

/// Without a limit, the walk holds two descriptors for each level of the tree.
const MOST_DESCRIPTORS: usize = 20;

/// Finds the files below a directory. Does not read the values.
///
/// # Errors
/// Fails if the directory itself cannot be read, or if its links multiply its files.
pub(crate) fn scan(root: &Path, selection: &Selection<'_>) -> Result<Scan, Failure> {
    let real = std::fs::read_dir(root).and_then(|_| root.canonicalize());
    let real = real.map_err(|error| Failure::Io(format!("cannot read {}", shown(root)), error))?;
    let (mut items, mut bad, mut internal) = (Vec::new(), Vec::new(), Vec::new());
    let mut links = Links::default();
    let mut walk =
        WalkDir::new(root).follow_links(true).max_open(MOST_DESCRIPTORS).min_depth(1).sort_by_file_name().into_iter();
    while let Some(entry) = walk.next() {
        // Get the path even for an error, so that a broken link can be excluded.
        let path = entry.as_ref().map_or_else(|error| error.path().unwrap_or(root), DirEntry::path).to_owned();
        let is_directory = entry.as_ref().is_ok_and(|entry| entry.file_type().is_dir());
        let below = text_of(path.strip_prefix(root).unwrap_or(&path));
        let excluded = selection.exclude.iter().any(|pattern| pattern.matches(&below, is_directory));
        if path != root && (excluded || (!selection.all && is_internal(&path))) {
            if is_directory {
                walk.skip_current_dir();
            }
            internal.extend((!excluded).then_some(path));
            continue;
        }
        if is_directory {
            links.count(&path)?;
        }
        let entry = match entry {
            Ok(entry) => entry,
            Err(error) => {
                bad.push(BadName { name: text_of(&path), error: describe(&error) });
                continue;
            }
        };
        let item = match outside_target(&entry, &real) {
            Some(target) if real.starts_with(&target) => Err(describe_loop(&target)),
            Some(_) if !selection.follow_links => {
                Err("the link leads out of the directory; --follow-links imports it".to_owned())
            }
            Some(_) | None => item_of(&entry, root),
        };
        match item {
            Ok(item) => items.extend(item),
            Err(error) => {
                bad.push(BadName { name: text_of(&path), error });
                if is_directory {
                    // One error for the directory, not one for every file in it.
                    walk.skip_current_dir();
                }
            }
        }
    }
    // The walk sorts only the entries that it can read.
    bad.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Scan { items, bad, internal })
}

/// Counts the paths that lead to links. Directories that link to each other have exponentially many. The limit applies to the
/// average, so that any number of links can share a directory that has a few links of its own.
#[derive(Default)]
struct Links {
    distinct: HashSet<Inode>,
    paths: usize,
}

#[derive(PartialEq, Eq, Hash)]
struct Inode {
    device: u64,
    number: u64,
}

impl Links {
    const MOST_PATHS_PER_LINK: usize = 100;

    /// Counts the path if it is a link.
    fn count(&mut self, path: &Path) -> Result<(), Failure> {
        let Some(link) = path.symlink_metadata().ok().filter(Metadata::is_symlink) else { return Ok(()) };
        self.distinct.insert(Inode { device: link.dev(), number: link.ino() });
        self.paths += 1;
        if self.paths > Self::MOST_PATHS_PER_LINK * self.distinct.len() {
            let message = format!(
                "links to directories repeat the tree more than {} times, for example at {}; nothing was imported. \
                 Leave such links out with --exclude, or import the subdirectories separately",
                Self::MOST_PATHS_PER_LINK,
                shown(path)
            );
            return Err(Failure::Refused { kind: "TooLarge", message });
        }
        Ok(())
    }
}

/// Returns the target of a link that leads out of the directory.
fn outside_target(entry: &DirEntry, root: &Path) -> Option<PathBuf> {
    if !entry.path_is_symlink() {
        return None;
    }
    entry.path().canonicalize().ok().filter(|target| !target.starts_with(root))
}

/// The item for a file; `None` for a directory.
fn item_of(entry: &DirEntry, root: &Path) -> Result<Option<Item>, String> {
    let path: PathBuf = entry.path().to_owned();
    let below = path.strip_prefix(root).unwrap_or(&path);
    let kind = entry.file_type();
    let unreadable = |error: std::io::Error| format!("it cannot be read: {error}");
    if kind.is_dir() {
        // The walk can descend through more links than a path may have. `Links` could not count those below.
        path.metadata().map_err(unreadable)?;
        // Check only the directory's own name, because each file in it is checked separately.
        let name = entry.file_name().to_str().unwrap_or("any other");
        return invalid_key(name).map_or(Ok(None), Err);
    }
    if !kind.is_file() {
        return Err("it is not a file or directory".to_owned());
    }
    if entry.file_name().as_encoded_bytes().starts_with(TEMPORARY.as_bytes()) {
        return Err("a killed export left it behind; delete it".to_owned());
    }
    let key = key_of(below)?;
    let bytes = File::open(&path).and_then(|file| file.metadata()).map_err(unreadable)?.len();
    Ok(Some(Item { key, bytes, source: Source::File(path), expiry: Expiry::Never, flags: None }))
}

fn describe(error: &walkdir::Error) -> String {
    match (error.loop_ancestor(), error.io_error()) {
        (Some(ancestor), _) => describe_loop(ancestor),
        (None, Some(error)) => format!("it cannot be read: {error}"),
        (None, None) => error.to_string(),
    }
}

fn describe_loop(ancestor: &Path) -> String {
    format!("the link leads back to {}; leave it out with --exclude", shown(ancestor))
}
