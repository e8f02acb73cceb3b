//! The settings of a Consul cluster.

use super::member::Ports;
use crate::certs::Certs;
use crate::setup::{Common, common_setup};
use crate::tls::Tls;
use serde_json::{Value, json};

/// Settings for [`Consul::start`](super::Consul::start). The default is one in-memory server with a minimum session TTL
/// of 1 s.
///
/// Don't benchmark an in-memory server: it runs with `-dev`, which among other things pretty-prints its JSON.
#[derive(Clone, Debug)]
pub struct ConsulSetup {
    pub(super) common: Common,
    pub(super) durable: bool,
    pub(super) default_sessions: bool,
    pub(super) acl: bool,
    pub(super) config: Value,
    /// Whether other datacenters can join.
    pub(super) wan: bool,
    /// For a client agent, the serf ports of its servers.
    pub(super) servers: Vec<u16>,
}

impl Default for ConsulSetup {
    fn default() -> Self {
        Self {
            common: Common::default(),
            durable: false,
            default_sessions: false,
            acl: false,
            config: json!({}),
            wan: false,
            servers: Vec::new(),
        }
    }
}

common_setup!(ConsulSetup);

impl ConsulSetup {
    /// Makes a single server keep its data across restarts, as larger clusters always do. Startup takes 2 s longer.
    #[must_use]
    pub fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Uses Consul's default session TTL range of 10 s to 24 h, instead of lowering the minimum to 1 s.
    #[must_use]
    pub fn default_sessions(mut self) -> Self {
        self.default_sessions = true;
        self
    }

    /// Requests without a token are refused. The method `token` of the running server returns one.
    #[must_use]
    pub fn acl(mut self) -> Self {
        self.acl = true;
        self
    }

    /// Adds configuration for every server. Each field of the object replaces the default with the same name.
    #[must_use]
    pub fn config(mut self, config: Value) -> Self {
        self.config = config;
        self
    }

    pub(super) fn in_memory(&self) -> bool {
        self.common.nodes == 1 && !self.durable && self.servers.is_empty()
    }

    /// The configuration file of one server.
    pub(super) fn file(&self, ports: Ports, certs: Option<&Certs>, token: Option<&str>) -> Value {
        let mut all = json!({
            "disable_update_check": true,
            "leave_on_terminate": false,
            "skip_leave_on_interrupt": true,
            "autopilot": {"cleanup_dead_servers": false, "server_stabilization_time": "500ms"},
            "gossip_lan": {
                "gossip_interval": "50ms", "probe_interval": "100ms", "probe_timeout": "80ms",
                "suspicion_mult": 2, "retransmit_mult": 2,
            },
        });
        let mut add = |more: Value| {
            if let (Value::Object(all), Value::Object(more)) = (&mut all, more) {
                all.extend(more);
            }
        };
        if !self.in_memory() {
            add(json!({"performance": {"raft_multiplier": 1}}));
        }
        if !self.default_sessions {
            add(json!({"session_ttl_min": "1s"}));
        }
        if let Some(token) = token {
            let tokens = json!({"master": token, "agent": token});
            add(json!({"acl": {"enabled": true, "default_policy": "deny", "tokens": tokens}}));
        }
        if let Some(certs) = certs {
            let files = self.common.server_files(certs);
            add(json!({
                "ports": {"https": ports.https}, "ca_file": certs.ca(), "cert_file": files.cert, "key_file": files.key,
                "verify_incoming": false, "verify_incoming_https": self.common.tls == Tls::Mutual, "verify_outgoing": false,
            }));
        }
        add(self.config.clone());
        all
    }
}
