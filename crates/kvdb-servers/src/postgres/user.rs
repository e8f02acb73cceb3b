//! The user that PostgreSQL and pgbouncer run as. Both refuse to run as root, so root starts them as `nobody`.

use crate::{binary, janitor, wait};
use std::collections::btree_map::{BTreeMap, Entry};
use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use tempfile::TempDir;

/// The user and the group `nobody`.
const NOBODY: u32 = 65534;

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Gives a file to the user that the server runs as.
pub(super) fn own(path: &Path) -> io::Result<()> {
    if is_root() { chown(path, Some(NOBODY), Some(NOBODY)) } else { Ok(()) }
}

/// Builds a command that runs one of a package's programs as the server's user. Changing the user clears the
/// parent-death signal, so the command sets it again.
pub(super) fn as_user(
    package: &'static str,
    name: &str,
    arguments: impl IntoIterator<Item = String>,
) -> io::Result<(PathBuf, Vec<String>)> {
    static COPIES: Mutex<BTreeMap<&str, Option<TempDir>>> = Mutex::new(BTreeMap::new());
    let binary = binary::find(package, name)?;
    if !is_root() {
        return Ok((binary, arguments.into_iter().collect()));
    }
    let mut copies = wait::lock(&COPIES);
    let copy = match copies.entry(package) {
        Entry::Occupied(known) => known.into_mut(),
        Entry::Vacant(slot) => slot.insert(if can_run(&binary)? { None } else { Some(readable_copy(package)?) }),
    };
    let binary = copy.as_ref().map_or(binary, |dir| dir.path().join("usr/bin").join(name));
    let user = [format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")];
    let rest = ["--clear-groups", "--pdeathsig", "KILL", "--"].map(str::to_owned);
    let command = user.into_iter().chain(rest).chain([binary.display().to_string()]).chain(arguments);
    Ok((PathBuf::from("setpriv"), command.collect()))
}

/// Whether the user `nobody` can run a program. It cannot if the program is below a home of mode 0700.
fn can_run(binary: &Path) -> io::Result<bool> {
    Ok(Command::new("test").arg("-x").arg(binary).uid(NOBODY).gid(NOBODY).status()?.success())
}

/// Copies a package to the temporary directory. The servers' data directory won't do, because it may be in `/dev/shm`,
/// which is often mounted `noexec`.
fn readable_copy(package: &str) -> io::Result<TempDir> {
    let (from, to) =
        (binary::directory().join(package), janitor::directory_in(&std::env::temp_dir(), "kvdb-programs-")?);
    let script = r#"cp -RP "$0/." "$1" && chmod -R a+rX,go-w "$1""#;
    let copied = Command::new("sh").args(["-c", script]).arg(from).arg(to.path()).status()?.success();
    if copied && can_run(&to.path().join("usr/bin").join(package))? {
        return Ok(to);
    }
    Err(io::Error::other(format!(
        "no copy of {package} in {} runs as the user `nobody`: set TMPDIR to a directory with room that all users can enter",
        to.path().display()
    )))
}
