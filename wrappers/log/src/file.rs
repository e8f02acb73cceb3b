use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvdb_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;

/// How often to check for a rotation. A check before every line would add a system call to every logged call.
const ROTATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The destination of the lines.
#[derive(Debug)]
pub(crate) enum Sink {
    /// The end of a file.
    File(Mutex<LogFile>),
    /// The stderr of this process.
    Stderr,
}

/// An open log that follows its path when it is rotated.
#[derive(Debug)]
pub(crate) struct LogFile {
    file: File,
    /// The path to reopen, which is absolute because the working directory can change. `None` if the log is never rotated.
    path: Option<PathBuf>,
    checked: Instant,
}

/// Opens a log for appending. On Unix, only its owner can read it, because it contains keys. On Windows it has the
/// permissions of its directory.
pub(crate) fn open(path: &Path) -> Result<Sink> {
    // Do not open stderr by name. If it is a file, the two descriptors would have separate offsets and overwrite each
    // other's output. If it is a socket, opening it would fail.
    if path == Path::new("/dev/stderr") {
        return Ok(Sink::Stderr);
    }
    LogFile::open(path).map(|file| Sink::File(Mutex::new(file))).map_err(|error| {
        let message = format!("cannot open the log {}: {error}; check `log_path` and the permissions", path.display());
        Error::new(ErrorKind::InvalidConfig, message)
    })
}

/// Fails if the log is the store's own file, which log lines would corrupt.
pub(crate) fn check_is_not_store(log: &Path, store: &Path) -> Result<()> {
    let is_store = cfg_select! {
        // `same_file` opens both paths, which blocks on Unix if the log is a pipe.
        unix => log.metadata().is_ok_and(|log| store.metadata().is_ok_and(|store| is_same_file(&log, &store))),
        _ => same_file::is_same_file(log, store).unwrap_or(false),
    };
    if is_store {
        let message = format!("the log {} is the store's own file; name another one", log.display());
        return Err(Error::new(ErrorKind::InvalidConfig, message));
    }
    Ok(())
}

impl LogFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = open_private(path)?;
        // Never reopen a path that names a file descriptor, because its number can be reused for an unrelated file.
        let is_descriptor = path.starts_with("/dev/fd") || path.starts_with("/proc");
        let can_rotate = file.metadata()?.is_file() && !is_descriptor;
        let path = std::path::absolute(path).ok().filter(|_| can_rotate);
        Ok(Self { file, path, checked: Instant::now() })
    }

    /// Reopens the path if it no longer names the open file. After an error, the old file stays open.
    fn follow_rotation(&mut self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        if self.checked.elapsed() < ROTATION_CHECK_INTERVAL {
            return Ok(());
        }
        self.checked = Instant::now();
        match path.metadata() {
            Ok(named) if is_same_file(&named, &self.file.metadata()?) => {}
            // Opening a pipe would block the logged call until the pipe has a reader.
            Ok(named) if !named.is_file() => return Err(io::Error::other("the path is not a regular file")),
            _ => self.file = open_private(path)?,
        }
        Ok(())
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = options.open(path)?;
    #[cfg(unix)]
    make_private(&file)?;
    Ok(file)
}

#[cfg(unix)]
fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    one.dev() == other.dev() && one.ino() == other.ino()
}

/// The standard library has no stable file id on other systems, so the path is always reopened there.
#[cfg(not(unix))]
fn is_same_file(_: &Metadata, _: &Metadata) -> bool {
    false
}

/// Removes the permissions of other users from an existing file. Pipes and devices keep theirs.
#[cfg(unix)]
fn make_private(file: &File) -> io::Result<()> {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    let found = file.metadata()?;
    let is_private = found.permissions().mode() & 0o077 == 0;
    if found.is_file() && !is_private { file.set_permissions(Permissions::from_mode(0o600)) } else { Ok(()) }
}

impl Sink {
    /// Appends one line in one write, so that lines of several processes do not mix.
    pub(crate) fn append(&self, line: &serde_json::Value) {
        let mut text = line.to_string();
        text.push('\n');
        let written = match self {
            Self::File(log) => {
                let mut log = log.lock();
                if let Err(error) = log.follow_rotation() {
                    tracing::warn!(target: "kvdb::log", %error, "cannot reopen the log; writing to the old file");
                }
                log.file.write_all(text.as_bytes())
            }
            Self::Stderr => io::stderr().lock().write_all(text.as_bytes()),
        };
        // A full disk must not fail the logged call.
        if let Err(error) = written {
            tracing::warn!(target: "kvdb::log", %error, "cannot write the log");
        }
    }
}
