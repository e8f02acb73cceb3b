//! The settings of an etcd cluster.

use crate::setup::{Common, common_setup};
use std::time::Duration;

/// Settings for [`Etcd::start`](super::Etcd::start). The default is one node with fast elections and no fsync. Peer
/// traffic is unencrypted.
#[derive(Clone, Debug)]
pub struct EtcdSetup {
    pub(super) common: Common,
    pub(super) client_name: String,
    pub(super) auth: bool,
    pub(super) token_ttl: Option<Duration>,
    pub(super) timing: Timing,
    pub(super) fsync: bool,
    pub(super) peer_proxy: bool,
    pub(super) extra_args: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Timing {
    Fast,
    Servers,
    Set { heartbeat: Duration, election: Duration },
}

impl Default for EtcdSetup {
    fn default() -> Self {
        Self {
            common: Common::default(),
            client_name: super::ROOT.0.to_owned(),
            auth: false,
            token_ttl: None,
            timing: Timing::Fast,
            fsync: false,
            peer_proxy: false,
            extra_args: Vec::new(),
        }
    }
}

common_setup!(EtcdSetup);

impl EtcdSetup {
    /// Sets the client certificates' common name (`root` by default). If authentication is enabled, a client without a
    /// password logs in as this user.
    #[must_use]
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.client_name = name.into();
        self
    }

    /// Enables authentication and creates the user `root` with the password `rootpw`.
    #[must_use]
    pub fn auth(mut self) -> Self {
        self.auth = true;
        self
    }

    /// How long an unused token stays valid: whole seconds, 300 by default.
    #[must_use]
    pub fn token_ttl(mut self, ttl: Duration) -> Self {
        self.token_ttl = Some(ttl);
        self
    }

    /// The heartbeat interval and the election timeout, instead of 10 ms and 100 ms for one node, 50 ms and 500 ms for
    /// more. The shortest lease is 1.5 election timeouts, rounded up to whole seconds.
    #[must_use]
    pub fn timing(mut self, heartbeat: Duration, election: Duration) -> Self {
        self.timing = Timing::Set { heartbeat, election };
        self
    }

    /// Uses etcd's default timing: a 100 ms heartbeat interval and a 1 s election timeout.
    #[must_use]
    pub fn default_timing(mut self) -> Self {
        self.timing = Timing::Servers;
        self
    }

    /// Writes with fsync, as in production: for measurements.
    #[must_use]
    pub fn fsync(mut self) -> Self {
        self.fsync = true;
        self
    }

    /// With a proxy between each member and its peers, for [`Cluster::partition`](crate::Cluster::partition).
    #[must_use]
    pub fn peer_proxy(mut self) -> Self {
        self.peer_proxy = true;
        self
    }

    /// More flags for every member.
    #[must_use]
    pub fn extra_args<A: Into<String>>(mut self, args: impl IntoIterator<Item = A>) -> Self {
        self.extra_args.extend(args.into_iter().map(Into::into));
        self
    }

    /// The flags that are the same for every member.
    pub(super) fn flags(&self) -> Vec<String> {
        // With the default cost, checking a password takes 64 times as long, and many logins at once time out on a busy machine.
        let mut flags = vec!["--log-level=warn".to_owned(), "--bcrypt-cost=4".to_owned()];
        let timing = match (self.timing, self.common.nodes) {
            (Timing::Servers, _) => None,
            (Timing::Set { heartbeat, election }, _) => Some((heartbeat.as_millis(), election.as_millis())),
            (Timing::Fast, 1) => Some((10, 100)),
            (Timing::Fast, _) => Some((50, 500)),
        };
        if let Some((heartbeat, election)) = timing {
            flags.push(format!("--heartbeat-interval={heartbeat}"));
            flags.push(format!("--election-timeout={election}"));
        }
        if let Some(ttl) = self.token_ttl {
            flags.push("--auth-token=simple".to_owned());
            flags.push(format!("--auth-token-ttl={}", ttl.as_secs()));
        }
        if !self.fsync {
            flags.push("--unsafe-no-fsync".to_owned());
        }
        flags.extend(self.extra_args.iter().cloned());
        flags
    }
}
