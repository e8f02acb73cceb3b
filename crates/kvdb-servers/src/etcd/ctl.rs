//! `etcdctl`, to look at a cluster from outside.

use super::{Etcd, ROOT};
use crate::spawner;
use crate::tls::Tls;
use crate::wait::{self, READY};
use std::io;
use std::process::{Child, Output, Stdio};

impl Etcd {
    /// Runs `etcdctl` against all members, bypassing their proxies. Logs in as root if authentication is enabled.
    ///
    /// # Errors
    /// If `etcdctl` cannot be started. If it runs and fails, the result is `Ok` with its exit status.
    pub fn etcdctl<A: AsRef<str>>(&self, args: impl IntoIterator<Item = A>) -> io::Result<Output> {
        self.ctl(&self.direct_endpoints().join(","), self.setup.auth, args)
    }

    /// Starts an `etcdctl` that keeps running, such as `lock`. The caller kills it, or it ends with this process.
    ///
    /// # Errors
    /// If it cannot be run.
    pub fn start_etcdctl<A: AsRef<str>>(&self, args: impl IntoIterator<Item = A>) -> io::Result<Child> {
        self.start_ctl(&self.direct_endpoints().join(","), self.setup.auth, args)
    }

    /// Like [`etcdctl`](Self::etcdctl), but against a comma-separated list of endpoints.
    ///
    /// # Errors
    /// If `etcdctl` cannot be started. If it runs and fails, the result is `Ok` with its exit status.
    pub fn etcdctl_at<A: AsRef<str>>(&self, endpoints: &str, args: impl IntoIterator<Item = A>) -> io::Result<Output> {
        self.ctl(endpoints, self.setup.auth, args)
    }

    /// Creates the root user, enables authentication, and waits until every member has applied the change.
    pub(super) fn enable_auth(&self) -> io::Result<()> {
        let all = self.direct_endpoints();
        let root = format!("{}:{}", ROOT.0, ROOT.1);
        let steps: [&[&str]; 4] = [
            &["user", "add", &root],
            &["role", "add", ROOT.0],
            &["user", "grant-role", ROOT.0, ROOT.0],
            &["auth", "enable"],
        ];
        for step in steps {
            let done = self.ctl(&all.join(","), false, step)?;
            if !done.status.success() {
                let text = String::from_utf8_lossy(&done.stderr).into_owned();
                return Err(io::Error::other(format!("etcdctl {} fails: {text}", step.first().unwrap_or(&""))));
            }
        }
        for one in &all {
            let on = wait::until(READY, || {
                let status = self.ctl(one, true, ["auth", "status"])?;
                Ok(String::from_utf8_lossy(&status.stdout).contains("Authentication Status: true").then_some(()))
            })?;
            on.ok_or_else(|| wait::timed_out(format!("{one} does not know of authentication")))?;
        }
        Ok(())
    }

    fn direct_endpoints(&self) -> Vec<String> {
        let scheme = if self.setup.common.tls == Tls::Off { "http" } else { "https" };
        self.members().iter().map(|member| format!("{scheme}://127.0.0.1:{}", member.client)).collect()
    }

    fn ctl<A: AsRef<str>>(&self, endpoints: &str, user: bool, args: impl IntoIterator<Item = A>) -> io::Result<Output> {
        self.start_ctl(endpoints, user, args)?.wait_with_output()
    }

    fn start_ctl<A: AsRef<str>>(
        &self,
        endpoints: &str,
        user: bool,
        args: impl IntoIterator<Item = A>,
    ) -> io::Result<Child> {
        let mut command = spawner::command(&self.ctl);
        command.arg(format!("--endpoints={endpoints}")).args(["--dial-timeout=30s", "--command-timeout=30s"]);
        if user {
            command.arg(format!("--user={}:{}", ROOT.0, ROOT.1));
        }
        if let Some(certs) = self.certs() {
            let client = certs.client_files();
            command.arg("--cacert").arg(certs.ca()).arg("--cert").arg(client.cert).arg("--key").arg(client.key);
        }
        for arg in args {
            command.arg(arg.as_ref());
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        spawner::spawn(command)
    }
}
