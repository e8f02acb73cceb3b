//! Temporary directories that are removed when this process exits, even if it is killed.
//!
//! Each process starts one helper, which reads the directory names from a pipe. When the process exits, the pipe closes
//! and the helper removes any remaining directories. Otherwise, a killed test would leave 64 MiB behind for each etcd
//! member.

use crate::wait::lock;
use std::io::{self, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use tempfile::TempDir;

static HELPER: Mutex<Option<Child>> = Mutex::new(None);

/// The helper's script. It retries because the servers may still be exiting while it removes their files.
const SCRIPT: &str = "trap '' HUP INT TERM; while IFS= read -r dir; do set -- \"$@\" \"$dir\"; done; \
    for _ in 1 2 3 4 5; do rm -rf -- \"$@\" && exit; sleep 0.1; done";

/// A fresh directory, removed when dropped, or when this process ends without dropping it. It is in
/// `KVDB_SERVERS_DATA` if that variable is set.
pub(crate) fn directory(prefix: &str) -> io::Result<TempDir> {
    let parent = std::env::var_os("KVDB_SERVERS_DATA").map_or_else(std::env::temp_dir, Into::into);
    directory_in(&parent, prefix)
}

/// Like [`directory`], in this parent.
pub(crate) fn directory_in(parent: &Path, prefix: &str) -> io::Result<TempDir> {
    let dir = tempfile::Builder::new().prefix(prefix).tempdir_in(parent)?;
    let mut helper = lock(&HELPER);
    if helper.is_none() {
        let mut command = Command::new("sh");
        command.args(["-c", SCRIPT]).current_dir("/").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        *helper = Some(command.spawn()?);
    }
    if let Some(pipe) = helper.as_mut().and_then(|helper| helper.stdin.as_mut()) {
        writeln!(pipe, "{}", dir.path().display())?;
    }
    Ok(dir)
}
