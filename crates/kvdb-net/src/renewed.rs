//! Reloads certificates that are renewed while the process is running, for example by cert-manager or Vault.

use std::collections::BTreeMap;
#[cfg(unix)]
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use kvdb_core::{Error, Result};
use parking_lot::Mutex;

/// A value that is loaded from files, and reloaded when any of them changes.
#[derive(derive_more::Debug)]
#[debug("Renewed({files:?})")]
pub(crate) struct Renewed<T> {
    files: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<Arc<T>> + Send + Sync>,
    /// When the files were last modified, and what they contained.
    current: Mutex<(Vec<Option<Stamp>>, Arc<T>)>,
}

impl<T> Renewed<T> {
    /// Reads the files.
    pub(crate) fn new(files: &[&Path], read: impl Fn() -> Result<Arc<T>> + Send + Sync + 'static) -> Result<Self> {
        let files: Vec<PathBuf> = files.iter().map(|file| file.to_path_buf()).collect();
        // The times are taken before the files are read, so that a change in between is noticed later.
        let modified = modified(&files);
        let current = Mutex::new((modified, read()?));
        Ok(Self { files, read: Box::new(read), current })
    }

    /// Returns the content of the files. If they are being replaced or cannot be read, returns their last content.
    pub(crate) fn current(&self) -> Arc<T> {
        let modified = modified(&self.files);
        let mut current = self.current.lock();
        if current.0 != modified {
            match (self.read)() {
                Ok(renewed) => *current = (modified, renewed),
                Err(error) => warn_once(&self.files, modified, &error),
            }
        }
        Arc::clone(&current.1)
    }
}

/// Warns once for each state of the files, however many connections and handles read them.
fn warn_once(files: &[PathBuf], state: Vec<Option<Stamp>>, error: &Error) {
    static REPORTED: Mutex<BTreeMap<Vec<PathBuf>, Vec<Option<Stamp>>>> = Mutex::new(BTreeMap::new());
    if REPORTED.lock().insert(files.to_vec(), state.clone()) != Some(state) {
        let cause = error.message();
        tracing::warn!(target: "kvdb::notice", %error, "the changed TLS files cannot be used; the old ones stay in use: {cause}");
    }
}

/// Identifies one state of a file. The modification time is not enough: a replacement file can have the same time, and
/// `chmod` can make a file readable without changing that time.
#[derive(Clone, PartialEq)]
struct Stamp {
    modified: Option<SystemTime>,
    #[cfg(unix)]
    inode: u64,
    #[cfg(unix)]
    status_changed: [i64; 2],
}

fn modified(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |file: std::fs::Metadata| Stamp {
        modified: file.modified().ok(),
        #[cfg(unix)]
        inode: file.ino(),
        #[cfg(unix)]
        status_changed: [file.ctime(), file.ctime_nsec()],
    };
    files.iter().map(|file| file.metadata().ok().map(stamp)).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_file_is_read_again_once_it_has_changed_and_can_be_used() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("number");
        let write = |text: &str, second: u64| {
            fs::write(&file, text).unwrap();
            let file = File::options().write(true).open(&file).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second)).unwrap();
        };
        write("1", 1);
        let path = file.clone();
        let read = move || {
            let text = fs::read_to_string(&path).unwrap();
            text.parse::<u32>().map(Arc::new).map_err(|_| crate::invalid("no number"))
        };
        let number = Renewed::new(&[&file], read).unwrap();
        assert_eq!(*number.current(), 1);
        write("half", 2);
        assert_eq!(*number.current(), 1);
        write("2", 3);
        assert_eq!(*number.current(), 2);
        fs::remove_file(&file).unwrap();
        write("3", 4);
        assert_eq!(*number.current(), 3);
    }
}
