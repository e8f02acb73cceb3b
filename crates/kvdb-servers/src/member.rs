//! One server of a cluster, of whatever store.

use crate::ports;
use crate::process::Process;
use crate::proxy::Proxy;
use crate::wait::{self, READY, lock};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

/// A readiness check for a member whose process is running.
pub(crate) type Probe = Box<dyn Fn(&Member) -> bool + Send + Sync>;

/// One server, alive or not. It keeps its ports and its directory over restarts.
pub struct Member {
    pub(crate) name: String,
    pub(crate) endpoint: String,
    pub(crate) binary: PathBuf,
    pub(crate) args: Vec<String>,
    /// Where its process listens for clients, behind its proxy if it has one.
    pub(crate) client: u16,
    /// The plaintext port for status queries: etcd's metrics port, Consul's HTTP port or ZooKeeper's client port.
    pub(crate) admin: u16,
    /// All ports that its process may listen on.
    pub(crate) listens: Vec<u16>,
    pub(crate) log: PathBuf,
    pub(crate) probe: Probe,
    pub(crate) client_proxy: Option<Proxy>,
    pub(crate) peer_proxy: Option<Proxy>,
    pub(crate) process: Mutex<Option<Arc<Process>>>,
}

impl Member {
    /// Returns the member's client URL, which points to its proxy if it has one.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The port of its endpoint, whose host is 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.client_proxy.as_ref().map_or(self.client, Proxy::port)
    }

    /// Its name, unique over all clusters.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the member's process is alive. A paused process counts as alive.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.process().is_ok_and(|process| process.is_alive())
    }

    /// Its process.
    ///
    /// # Errors
    /// If it was never started.
    pub fn process(&self) -> io::Result<Arc<Process>> {
        lock(&self.process).clone().ok_or_else(|| io::Error::other(format!("{} was not started", self.name)))
    }

    /// The proxy between it and its clients.
    ///
    /// # Errors
    /// If the setup asked for none.
    pub fn client_proxy(&self) -> io::Result<&Proxy> {
        self.client_proxy.as_ref().ok_or_else(|| self.lacks("client_proxy"))
    }

    /// Returns the proxy that carries traffic from the member's peers to the member.
    ///
    /// # Errors
    /// If the setup asked for none.
    pub fn peer_proxy(&self) -> io::Result<&Proxy> {
        self.peer_proxy.as_ref().ok_or_else(|| self.lacks("peer_proxy"))
    }

    /// Returns the port for status queries.
    ///
    /// # Errors
    /// If it is dead or paused.
    pub(crate) fn admin(&self) -> io::Result<u16> {
        let process = self.process()?;
        if process.is_paused() || !process.listens_on(self.admin) {
            return Err(process.error(io::ErrorKind::NotConnected, &format!("{} is dead or paused", self.name)));
        }
        Ok(self.admin)
    }

    /// Returns whether the member's own process, rather than some other one, is listening on its client and admin
    /// ports.
    pub(crate) fn owns_its_ports(&self) -> bool {
        let owns = |process: Arc<Process>| process.listens_on(self.client) && process.listens_on(self.admin);
        self.process().is_ok_and(owns)
    }

    /// Kills it with SIGKILL and waits until it is gone.
    ///
    /// # Errors
    /// See [`Process::kill`].
    pub fn kill(&self) -> io::Result<()> {
        self.process()?.kill()
    }

    /// Stops it with SIGSTOP; see [`Process::pause`].
    ///
    /// # Errors
    /// See [`Process::pause`].
    pub fn pause(&self) -> io::Result<()> {
        self.process()?.pause()
    }

    /// Resumes the member after [`pause`](Self::pause).
    ///
    /// # Errors
    /// See [`Process::resume`].
    pub fn resume(&self) -> io::Result<()> {
        self.process()?.resume()
    }

    /// Kills the member if it is running, restarts it with the same data and ports, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the member isn't ready within two minutes, for example because the cluster has no quorum. Use
    /// [`launch`](Self::launch) in that case.
    pub fn restart(&self) -> io::Result<()> {
        self.launch()?;
        self.ready()
    }

    /// Kills the member if it is running and restarts it, without waiting until it is ready.
    ///
    /// # Errors
    /// If the old process is not gone after 10 s, or no new one can be started.
    pub fn launch(&self) -> io::Result<()> {
        let mut slot = lock(&self.process);
        if let Some(old) = slot.as_ref() {
            old.kill()?;
        }
        *slot = Some(Arc::new(Process::spawn(&self.binary, &self.args, &self.log)?));
        Ok(())
    }

    /// Waits until the member is ready: its own process is listening and reports that it is healthy, which requires a
    /// quorum. A learner only needs to have a leader.
    ///
    /// # Errors
    /// If it has ended, or does not serve within two minutes.
    pub fn ready(&self) -> io::Result<()> {
        let process = self.process()?;
        let ready = wait::until(READY, || {
            if !process.is_alive() {
                return Err(self.has_ended(&process));
            }
            Ok((self.probe)(self).then_some(()))
        })?;
        let what = || format!("{} does not serve after {} s", self.name, READY.as_secs());
        ready.ok_or_else(|| process.error(io::ErrorKind::TimedOut, &what()))
    }

    /// Builds the error for a process that exited before it was ready. This checks for port conflicts itself, because
    /// etcd may crash before logging one.
    fn has_ended(&self, process: &Process) -> io::Error {
        match self.listens.iter().find(|port| ports::is_taken(**port)) {
            Some(port) => {
                let what = format!("{} has ended: another process listens on its port {port}", self.name);
                process.error(io::ErrorKind::AddrInUse, &what)
            }
            None => process.error(io::ErrorKind::BrokenPipe, &format!("{} has ended", self.name)),
        }
    }

    /// An error that ends with the server's log.
    pub(crate) fn error(&self, kind: io::ErrorKind, what: &str) -> io::Error {
        let text = format!("{} {what}", self.name);
        match self.process() {
            Ok(process) => process.error(kind, &text),
            Err(_) => io::Error::new(kind, text),
        }
    }

    fn lacks(&self, what: &str) -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, format!("{}: the setup did not ask for {what}", self.name))
    }
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member").field("name", &self.name).field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}
