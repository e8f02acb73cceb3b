//! Provides the servers, and finds out which tests this machine and this user can't run.

use std::process::Stdio;

use anyhow::Result;

use crate::marks::Need;
use crate::shell::{Shell, output, variable};
use crate::stores::Store;

pub const FETCH: &str = "crates/kvdb-servers/fetch.sh";

/// Something whose tests are skipped, and what the user can do about that.
pub struct Skipped {
    pub what: String,
    pub advice: String,
}

pub struct Machine {
    pub is_linux: bool,
    pub missing: Vec<Need>,
    pub skipped: Vec<Skipped>,
    /// A line with the version and origin of each server.
    pub versions: String,
}

impl Machine {
    pub fn inspect(shell: &Shell) -> Result<Self> {
        let is_linux = output(&mut shell.command("uname"))?.trim() == "Linux";
        let mut missing = Vec::new();
        if !is_linux {
            missing.push(Need::Linux);
        }
        if output(shell.command("id").arg("-u"))?.trim() != "0" {
            missing.push(Need::Root);
        }
        if !succeeds(shell, "unshare", &["--map-root-user", "--mount", "true"]) {
            missing.push(Need::Unshare);
        }
        Ok(Self { is_linux, missing, skipped: Vec::new(), versions: String::new() })
    }

    /// Provides a store's servers. Returns false if none of its tests can run.
    pub fn provide(&mut self, shell: &Shell, store: &Store) -> Result<bool> {
        for (index, server) in store.servers.iter().enumerate() {
            let Some(problem) = self.fetch(shell, server)? else { continue };
            self.skip(server, problem.trim_end());
            if index == 0 {
                self.missing.extend([Need::Store(store.name.clone()), Need::Servers]);
                return Ok(false);
            }
            self.missing.push(Need::Server(server.clone()));
        }
        Ok(true)
    }

    /// Returns the problem if the server is unavailable.
    fn fetch(&mut self, shell: &Shell, server: &str) -> Result<Option<String>> {
        if !self.is_linux {
            return Ok(Some("the test servers need Linux.".to_owned()));
        }
        if !succeeds(shell, "setpriv", &["--help"]) {
            return Ok(Some("servers are started by setpriv. Install util-linux.".to_owned()));
        }
        let fetched = shell.command(FETCH).arg(server).stdin(Stdio::null()).output()?;
        self.versions += &String::from_utf8_lossy(&fetched.stdout);
        Ok((!fetched.status.success()).then(|| String::from_utf8_lossy(&fetched.stderr).replace("fetch.sh: ", "")))
    }

    pub fn check_system(&mut self) {
        if !self.is_linux {
            let advice = "the tests of signals and terminals of commands, of full disks and of a few file names use its tools or /proc. \
                kvdb-servers, kvdb-compat and the backends of servers are left out too.";
            self.skip("Linux", advice);
        }
    }

    /// Records that tests are skipped if `need` is a privilege that this user lacks.
    pub fn check_privilege(&mut self, need: &Need) {
        if !self.is_linux || !self.missing.contains(need) {
            return;
        }
        match need {
            Need::Root => {
                self.skip("root", "some tests of the CLI act as several users, or run a name server. Run them as root.")
            }
            Need::Unshare => {
                let advice =
                    "the tests of full disks and of containers need user namespaces. Allow them, or run as root.";
                self.skip("unshare", advice);
            }
            Need::Store(_) | Need::Servers | Need::Server(_) | Need::Linux => {}
        }
    }

    fn skip(&mut self, what: &str, advice: &str) {
        if !self.skipped_names().contains(&what) {
            self.skipped.push(Skipped { what: what.to_owned(), advice: advice.to_owned() });
        }
    }

    /// Returns whether the CLI's tests of signals will fail. They are part of `cargo test`, so they can't be skipped.
    pub fn lacks_flock(&self, shell: &Shell) -> bool {
        self.is_linux && !succeeds(shell, "flock", &["--help"])
    }

    pub fn skipped_names(&self) -> Vec<&str> {
        self.skipped.iter().map(|skipped| skipped.what.as_str()).collect()
    }

    pub fn advice(&self) -> String {
        self.skipped.iter().map(|Skipped { what, advice }| format!("SKIPPED {what}: {advice}\n")).collect()
    }

    /// Returns whether tests are skipped although `KVDB_TEST_REQUIRE` forbids that.
    pub fn lacks_what_is_required(&self) -> bool {
        !self.skipped.is_empty() && variable("KVDB_TEST_REQUIRE").is_some()
    }
}

fn succeeds(shell: &Shell, program: &str, arguments: &[&str]) -> bool {
    output(shell.command(program).args(arguments)).is_ok()
}
