//! Calls of a second process on a shared file, compared with the same calls on an etcd that syncs.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use super::fixture::Fixture;
use crate::pairs::{Pair, side};
use crate::rows::calls::Verb;
use crate::rows::shared_file::open;
use crate::rows::{Failure, Setup};

/// Another process that owns a file. Dropping it kills the process.
struct Owner(Child);

impl Owner {
    fn start(path: &Path) -> Result<Self, Failure> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut owner = Self(command.arg("--own").arg(path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let ready = owner.0.stdout.take().and_then(|out| BufReader::new(out).lines().next());
        ready.map(|_| owner).ok_or_else(|| "the owner could not open the file".into())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(in crate::rows) fn file_peer(setup: &Setup<'_>) -> Result<Vec<Pair>, Failure> {
    let etcd = Fixture::open(&Setup { fsync: true, ..*setup })?;
    let path = setup.dir.join("peer.redb");
    let owner = Arc::new(Owner::start(&path)?);
    let peer = etcd.host.runtime.block_on(open(&path))?;
    let pair = |what, workload| -> Result<_, Failure> {
        let owner = Arc::clone(&owner);
        let mut calls = etcd.host.side(slice::from_ref(&peer), workload)?;
        let ours = side(move |window| {
            let _running = &owner;
            calls.run(window)
        });
        let raw = etcd.host.side(slice::from_ref(&etcd.kv), workload)?;
        Ok(Pair { what, against: "a local etcd that syncs", window: Duration::from_millis(200), ours, raw })
    };
    Ok(vec![
        pair("shared file, second process: put, 1 task", Verb::Put.by(1))?,
        pair("shared file, second process: put, 16 tasks", Verb::Put.by(16))?,
        pair("shared file, second process: get, 1 task", Verb::Get.by(1))?,
        pair("shared file, second process: get, 16 tasks", Verb::Get.by(16))?,
    ])
}
