//! Snapshots, and restores from them.

use super::{Etcd, unique};
use crate::{binary, spawner};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

impl Etcd {
    /// Saves a snapshot of the first member, and returns its file.
    ///
    /// # Errors
    /// If `etcdctl` fails.
    pub fn save_snapshot(&self) -> io::Result<PathBuf> {
        let file = self.dir.path().join(unique());
        succeeded(&self.etcdctl_at(self.member(0)?.endpoint(), ["snapshot", "save", &file.display().to_string()])?)?;
        Ok(file)
    }

    /// Kills all members, replaces their data with a snapshot, and restarts them. `flags` are passed to `etcdutl
    /// snapshot restore`. The cluster keeps its id unless `flags` sets a different `--initial-cluster-token`.
    ///
    /// # Errors
    /// If `etcdutl` fails, or a member does not serve within two minutes.
    pub fn restore(&self, snapshot: &Path, flags: &[&str]) -> io::Result<()> {
        for member in self.members() {
            member.kill()?;
            std::fs::remove_dir_all(self.dir.path().join(member.name()))?;
            let is_kept =
                |arg: &&String| ["--name=", "--data-dir=", "--initial-"].iter().any(|flag| arg.starts_with(flag));
            let mut command = spawner::command(&binary::find("etcd", "etcdutl")?);
            command.args(["snapshot", "restore"]).arg(snapshot).args(member.args.iter().filter(is_kept)).args(flags);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
            succeeded(&spawner::spawn(command)?.wait_with_output()?)?;
        }
        self.restart()
    }
}

fn succeeded(output: &Output) -> io::Result<()> {
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned())),
    }
}
