//! Calls of a second process on a shared file, compared with the same calls on an etcd that syncs.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use kvdb_core::KvdbExt as _;

use super::calls::{our_gets, our_puts};
use super::fixture::Fixture;
use crate::pairs::{Pair, side};
use crate::rows::keys::value;
use crate::rows::shared_file::open;
use crate::rows::tasks::own_keys;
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
    let (etcd, path) = (Fixture::open(&Setup { fsync: true, ..*setup })?, setup.dir.join("peer.redb"));
    let owner = Arc::new(Owner::start(&path)?);
    let peer = etcd.runtime.block_on(open(&path))?;
    for kv in [&peer, &etcd.kv] {
        for key in (0..16).flat_map(own_keys) {
            etcd.runtime.block_on(kv.put(&key, value()).into_future())?;
        }
    }
    let pair = |what, puts: bool, tasks| {
        let calls = |kv: kvdb_core::Handle| {
            let (etcd, owner) = (Arc::clone(&etcd), Arc::clone(&owner));
            side(move |window| {
                let _running = &owner;
                if puts {
                    etcd.run_tasks(tasks, window, |task, end| our_puts(kv.clone(), task, end))
                } else {
                    etcd.run_tasks(tasks, window, |task, end| our_gets(kv.clone(), task, end))
                }
            })
        };
        let (ours, raw) = (calls(peer.clone()), calls(etcd.kv.clone()));
        Pair { what, against: "a local etcd that syncs", window: Duration::from_millis(200), ours, raw }
    };
    Ok(vec![
        pair("shared file, second process: put, 1 task", true, 1),
        pair("shared file, second process: put, 16 tasks", true, 16),
        pair("shared file, second process: get, 1 task", false, 1),
        pair("shared file, second process: get, 16 tasks", false, 16),
    ])
}
