//! Saves the keys that a restore replaces, and builds the command that brings them back.
//!
//! An interrupted restore has already replaced some keys, so only its own copy can undo it. A hidden *marker* next to the
//! copies therefore names the first one until the same restore has completed, or has been undone.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io::BufWriter;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvdb::recipes::{Dump, RestorePlan};

use super::Restore;
use crate::failure::Failure;
use crate::files::{Staging, cannot_write, shown};
use crate::store::{Context, parse};

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct SafetyCopies {
    directory: PathBuf,
    marker: PathBuf,
    /// How the names of all markers for this store and domain begin.
    marker_start: String,
    /// The file, if all of it is being restored. It may itself be the copy that another marker names.
    restored: Option<PathBuf>,
    /// The command that restores a copy, without the copy's name.
    command: String,
}

impl SafetyCopies {
    pub(super) fn new(restore: &Restore, context: &Context, dump: &Dump) -> Result<Self, Failure> {
        let directory = std::path::absolute(&restore.save_in).map_err(|error| cannot_write(&restore.save_in, error))?;
        let store = parse(context.uri())?.without_secrets().with_absolute_paths().reveal();
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let marker_start = format!(".kvdb-restore-{:016x}-", hasher.hash_one((&store, &context.domain)));
        let identity = hasher.hash_one((&restore.prefix, &dump.domain, dump.revision, dump.pairs.len()));
        // KVDB_URL may have a password, which the command must neither show nor lose.
        let is_from_environment = context.store.is_some() && !context.store_is_argument;
        let mut words = vec!["kvdb".to_owned()];
        words.extend((!is_from_environment).then(|| format!("--store {}", quoted(&store))));
        words.extend(context.domain.iter().map(|domain| format!("--domain {}", quoted(domain))));
        words.push("restore".to_owned());
        words.extend(restore.whole_store.then(|| "--whole-store".to_owned()));
        words.extend(restore.live.then(|| "--live".to_owned()));
        let marker = directory.join(format!("{marker_start}{identity:016x}"));
        let restored = restore.file.canonicalize().ok().filter(|_| restore.prefix.is_empty());
        Ok(Self { directory, marker, marker_start, restored, command: words.join(" ") })
    }

    /// The marker of a restore that has replaced a damaged store.
    fn replacement_marker(&self) -> PathBuf {
        self.marker.with_extension("replaced")
    }

    /// Returns whether the same restore was interrupted after it had set a damaged store aside.
    pub(super) fn has_replaced(&self) -> bool {
        self.replacement_marker().exists()
    }

    pub(super) fn begin_replacing(&self) -> Result<(), Failure> {
        mark(&self.replacement_marker(), Path::new(""))
    }

    pub(super) fn cancel_replacing(&self) -> Result<(), Failure> {
        remove(&self.replacement_marker())
    }

    /// Writes the keys that the plan has read to a new private file, and syncs it. Returns a note for the user.
    pub(super) fn save(&self, plan: &RestorePlan<'_>) -> Result<String, Failure> {
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
        let path = self.directory.join(format!("before-restore-{time}.json"));
        let mut staging = Staging::new(false);
        let file = staging.create(&path).map_err(with_advice)?;
        plan.save(BufWriter::with_capacity(BUFFER_BYTES, file))
            .map_err(|error| with_advice(cannot_write(&path, error)))?;
        staging.publish(|_| Ok(()))?;
        let saved = format!("saved the present keys in {}", shown(&path));
        let undo = self.command_for(&path);
        Ok(match named_by(&self.marker) {
            Some(first) => format!(
                "{saved}; to undo only this run, run: {undo}\nan earlier run was interrupted, and its copy lacks the \
                 changes since then; to return to that copy, run: {}",
                self.command_for(&first)
            ),
            None => mark(&self.marker, &path).map(|()| format!("{saved}; to undo the restore, run: {undo}"))?,
        })
    }

    /// Removes the markers. Returns the command that undoes the restore, unless it has changed nothing.
    pub(super) fn finish(&self) -> Result<Option<String>, Failure> {
        let undo = named_by(&self.marker).map(|first| self.command_for(&first));
        let markers = [self.marker.clone(), self.replacement_marker()].into_iter().chain(self.undone_markers());
        for marker in markers.filter(|marker| marker.exists()) {
            remove(&marker)?;
        }
        Ok(undo)
    }

    /// Returns the markers of the interrupted restores that this one undoes.
    fn undone_markers(&self) -> impl Iterator<Item = PathBuf> {
        let directory = self.restored.as_deref().and_then(Path::parent);
        let entries = directory.and_then(|directory| directory.read_dir().ok()).into_iter().flatten().flatten();
        let markers = entries.filter(|entry| entry.file_name().as_bytes().starts_with(self.marker_start.as_bytes()));
        let is_undone = |marker: &PathBuf| named_by(marker).and_then(|copy| copy.canonicalize().ok()) == self.restored;
        markers.map(|entry| entry.path()).filter(is_undone)
    }

    fn command_for(&self, copy: &Path) -> String {
        format!("{} {}", self.command, quoted(&copy.to_string_lossy()))
    }
}

fn mark(marker: &Path, copy: &Path) -> Result<(), Failure> {
    let mut staging = Staging::new(true);
    staging.file(marker, copy.as_os_str().as_bytes()).map_err(with_advice)?;
    staging.publish(|_| Ok(()))
}

fn remove(marker: &Path) -> Result<(), Failure> {
    std::fs::remove_file(marker).map_err(|error| cannot_write(marker, error))
}

/// Returns the safety copy that a marker names, if both exist.
fn named_by(marker: &Path) -> Option<PathBuf> {
    let name = std::fs::read(marker).ok()?;
    Some(PathBuf::from(std::ffi::OsStr::from_bytes(&name))).filter(|path| path.is_file())
}

fn with_advice(failure: Failure) -> Failure {
    match failure {
        Failure::Io(what, error) => {
            Failure::Io(format!("nothing was changed; name another directory with --save-in: {what}"), error)
        }
        failure => failure,
    }
}

/// Quotes a word for a shell.
pub(super) fn quoted(word: &str) -> String {
    // An argument cannot contain the NUL that makes this fail.
    shlex::try_quote(word).unwrap_or_default().into_owned()
}
