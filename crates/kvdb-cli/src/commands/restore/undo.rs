//! Saves the keys that a restore replaces, and builds the command that brings them back.
//!
//! An interrupted restore has already replaced some keys, and only its safety copy has their old state. A hidden *marker* next to
//! the copies therefore names that copy until a restore has completed. The next run carries those keys over into its own copy.

use std::io::BufWriter;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use kvdb::internal::stable_hash;
use kvdb::recipes::{Dump, MirrorAction, RestorePlan};
use rustix::fs::{Access, access};
use serde_json::{Value, json};

use super::Restore;
use crate::advice::quoted;
use crate::failure::Failure;
use crate::files::{Staging, cannot_write, shown};
use crate::formats::{Limits, read_snapshot};
use crate::store::{Context, parse};

/// The extension of a marker that records the replacement of a damaged store.
const REPLACED: &str = "replaced";

const BUFFER_BYTES: usize = 64 << 10;

pub(super) struct SafetyCopies {
    directory: PathBuf,
    marker: PathBuf,
    /// How the names of all markers for this store and domain begin.
    marker_start: String,
    /// The directory of the file that is being restored. If that file is a safety copy, its marker is there.
    file_directory: Option<PathBuf>,
    is_live: bool,
    /// The command that restores a copy, without the copy's name and the flags for leased keys.
    command: String,
}

/// A safety copy that is on disk.
pub(super) struct SafetyCopy {
    pub(super) path: PathBuf,
    /// The command that restores it.
    pub(super) undo: String,
    /// The copy of the interrupted run that this one continues.
    pub(super) earlier: Option<PathBuf>,
}

impl SafetyCopies {
    pub(super) fn new(restore: &Restore, context: &Context, dump: &Dump) -> Result<Self, Failure> {
        let directory = std::path::absolute(&restore.save_in).map_err(|error| cannot_write(&restore.save_in, error))?;
        let store = parse(context.uri())?.without_secrets().with_absolute_paths().reveal();
        let hash = |facts: Value| stable_hash(facts.to_string().as_bytes());
        let marker_start = format!(".kvdb-restore-{:016x}-", hash(json!([store, context.domain])));
        let selection = json!([restore.prefix, restore.key, dump.directories, dump.keys]);
        let identity = hash(json!([selection, dump.domain, dump.revision, dump.pairs.len()]));
        // KVDB_URL may have a password, which the command must neither show nor lose.
        let is_from_environment = context.store.is_some() && !context.store_is_argument;
        let mut words = vec!["kvdb".to_owned()];
        words.extend((!is_from_environment).then(|| format!("--store {}", quoted(&store))));
        words.extend(context.domain.iter().map(|domain| format!("--domain {}", quoted(domain))));
        words.push("restore".to_owned());
        words.extend(restore.whole_store.then(|| "--whole-store".to_owned()));
        if restore.save_in != Path::new(".") {
            words.push(format!("--save-in {}", quoted(&directory.to_string_lossy())));
        }
        Ok(Self {
            marker: directory.join(format!("{marker_start}{identity:016x}")),
            directory,
            marker_start,
            file_directory: restore.file.canonicalize().ok().and_then(|file| Some(file.parent()?.to_owned())),
            is_live: restore.live,
            command: words.join(" "),
        })
    }

    /// Fails if no copy can be created.
    pub(super) fn check_directory(&self) -> Result<(), Failure> {
        let usable = access(self.directory.join("."), Access::WRITE_OK);
        usable.map_err(|error| with_advice(cannot_write(&self.directory, error.into())))
    }

    /// The marker of a restore that has replaced a damaged store.
    fn replacement_marker(&self) -> PathBuf {
        self.marker.with_extension(REPLACED)
    }

    /// Returns whether this restore, or an interrupted run of it, has set a damaged store aside.
    pub(super) fn has_replaced(&self) -> bool {
        self.replacement_marker().exists()
    }

    pub(super) fn begin_replacing(&self) -> Result<(), Failure> {
        mark(&self.replacement_marker(), Path::new(""))
    }

    pub(super) fn cancel_replacing(&self) -> Result<(), Failure> {
        remove(&self.replacement_marker())
    }

    /// Writes the keys that the plan changes to a new private file, and syncs it. Returns `None` if there is nothing to undo, or if
    /// the plan only fills the replacement of a damaged store, whose keys no restore brings back.
    pub(super) fn save(&self, plan: &mut RestorePlan<'_>) -> Result<Option<SafetyCopy>, Failure> {
        let earlier = named_by(&self.marker);
        let only_fills = self.has_replaced() && plan.changes().all(|(action, _)| action == MirrorAction::Create);
        if only_fills || (earlier.is_none() && plan.changes().len() == 0) {
            return Ok(None);
        }
        if let Some(earlier) = &earlier {
            plan.continue_after(read_copy(earlier)?);
        }
        let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(':', "");
        let path = self.directory.join(format!("before-restore-{time}.json"));
        let mut staging = Staging::new(false);
        let file = staging.create(&path).map_err(with_advice)?;
        plan.save(BufWriter::with_capacity(BUFFER_BYTES, file))
            .map_err(|error| with_advice(cannot_write(&path, error)))?;
        staging.publish(|_| Ok(()))?;
        mark(&self.marker, &path)?;
        // A live undo would skip the keys that this restore gives a TTL.
        let flag = if plan.undo_overwrites_leased() {
            " --overwrite-leased"
        } else if self.is_live {
            " --live"
        } else {
            ""
        };
        let undo = format!("{}{flag} {}", self.command, quoted(&path.to_string_lossy()));
        Ok(Some(SafetyCopy { path, undo, earlier }))
    }

    /// Forgets the copy of a run that has written nothing, so that the next run doesn't carry its keys over.
    pub(super) fn withdraw(&self, copy: &SafetyCopy) -> Result<(), Failure> {
        copy.earlier.as_ref().map_or_else(|| remove(&self.marker), |earlier| mark(&self.marker, earlier))
    }

    /// Returns the markers that running the plan ends: those of replacements, and of other restores whose keys it covers.
    pub(super) fn superseded_by(&self, plan: &RestorePlan<'_>) -> Vec<PathBuf> {
        let directories = std::iter::once(&self.directory).chain(&self.file_directory);
        let entries = directories.filter_map(|directory| directory.read_dir().ok()).flatten().flatten();
        let markers = entries.filter(|entry| entry.file_name().as_bytes().starts_with(self.marker_start.as_bytes()));
        let is_covered = |marker: &PathBuf| {
            let keys = named_by(marker).and_then(|copy| read_copy(&copy).ok()?.keys);
            keys.is_some_and(|keys| keys.iter().all(|key| plan.covers(key)))
        };
        let is_superseded = |marker: &PathBuf| marker.extension() == Some(REPLACED.as_ref()) || is_covered(marker);
        markers.map(|entry| entry.path()).filter(|marker| *marker != self.marker && is_superseded(marker)).collect()
    }

    /// Removes this restore's markers, and the `superseded` ones.
    pub(super) fn finish(&self, superseded: Vec<PathBuf>) -> Result<(), Failure> {
        let markers = [self.marker.clone(), self.replacement_marker()].into_iter().chain(superseded);
        markers.filter(|marker| marker.exists()).try_for_each(|marker| remove(&marker))
    }
}

impl SafetyCopy {
    pub(super) fn note(&self) -> String {
        let runs = if self.earlier.is_some() { "this run and the interrupted one" } else { "the restore" };
        format!("saved the present keys in {}; to undo {runs}, run: {}", shown(&self.path), self.undo)
    }
}

fn read_copy(path: &Path) -> Result<Dump, Failure> {
    read_snapshot(path, Limits { megabytes: Some(usize::MAX) }, "continue after")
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
