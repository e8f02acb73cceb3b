//! Saves the keys that a restore replaces, and builds the command that brings them back.
//!
//! An interrupted restore has already replaced some keys, so only its own copy can undo it. A hidden *marker* next to the
//! copies therefore names the first one until the same restore has completed.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufWriter};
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
    /// The command that restores a copy, without the copy's name.
    command: String,
}

impl SafetyCopies {
    pub(super) fn new(restore: &Restore, context: &Context, dump: &Dump) -> Result<Self, Failure> {
        let directory = std::path::absolute(&restore.save_in).map_err(|error| cannot_write(&restore.save_in, error))?;
        let store = parse(context.uri())?.without_secrets().with_absolute_paths().reveal();
        let mut identity = DefaultHasher::new();
        (&store, &context.domain, &restore.prefix, &dump.domain, dump.revision, dump.pairs.len()).hash(&mut identity);
        // KVDB_URL may have a password, which the command must neither show nor lose.
        let is_from_environment = context.store.is_some() && !context.store_is_argument;
        let mut words = vec!["kvdb".to_owned()];
        words.extend((!is_from_environment).then(|| format!("--store {}", quoted(&store))));
        words.extend(context.domain.iter().map(|domain| format!("--domain {}", quoted(domain))));
        words.push("restore".to_owned());
        words.extend(restore.whole_store.then(|| "--whole-store".to_owned()));
        words.extend(restore.live.then(|| "--live".to_owned()));
        let marker = directory.join(format!(".kvdb-restore-{:016x}", identity.finish()));
        Ok(Self { directory, marker, command: words.join(" ") })
    }

    /// Returns whether the same restore has been interrupted.
    pub(super) fn has_begun(&self) -> bool {
        self.marker.exists()
    }

    /// Creates the marker, without a copy's name.
    pub(super) fn begin(&self) -> Result<(), Failure> {
        if self.has_begun() { Ok(()) } else { self.mark(Path::new("")) }
    }

    fn mark(&self, copy: &Path) -> Result<(), Failure> {
        let mut staging = Staging::new(true);
        staging.file(&self.marker, copy.as_os_str().as_bytes()).map_err(with_advice)?;
        staging.publish(|_| Ok(()))
    }

    fn first(&self) -> Option<PathBuf> {
        let name = std::fs::read(&self.marker).ok()?;
        Some(PathBuf::from(std::ffi::OsStr::from_bytes(&name))).filter(|path| path.is_file())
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
        let first = match self.first() {
            Some(first) => first,
            None => self.mark(&path).map(|()| path.clone())?,
        };
        Ok(format!(
            "saved the present keys in {}; to undo the restore, run: {}",
            shown(&path),
            self.command_for(&first)
        ))
    }

    /// Removes the marker. Returns the command that undoes the restore, unless it has changed nothing.
    pub(super) fn finish(&self) -> Result<Option<String>, Failure> {
        let undo = self.first().map(|first| self.command_for(&first));
        match std::fs::remove_file(&self.marker) {
            Err(error) if error.kind() != io::ErrorKind::NotFound && self.has_begun() => {
                Err(cannot_write(&self.marker, error))
            }
            _ => Ok(undo),
        }
    }

    fn command_for(&self, copy: &Path) -> String {
        format!("{} {}", self.command, quoted(&copy.to_string_lossy()))
    }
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
