//! Session ids, the sessions that a handle has created, and their node.

use std::collections::HashSet;

use kvdb_core::{LeaseId, Result};
use parking_lot::{Mutex, MutexGuard};

use crate::config::ConsulConfig;
use crate::connection::ApiRequest;
use crate::error::lease_gone;

/// The name of each session that this library creates.
pub(crate) const NAME: &str = "kvdb";

/// Returns the session id of a lease.
///
/// # Errors
/// Returns `LeaseNotFound` if the id is not a valid session id.
pub(crate) fn session(lease: &LeaseId) -> Result<&str> {
    match lease {
        LeaseId::Text(text) if text.len() == 36 && text.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-') => Ok(text),
        _ => Err(lease_gone()),
    }
}

/// Returns a linearizable read of a session.
pub(crate) fn info(id: &str) -> ApiRequest {
    ApiRequest::get(format!("/v1/session/info/{id}?consistent"))
}

/// The sessions that this handle created recently. A put on a key that one of them holds can skip the session lookup.
#[derive(Debug, Default)]
pub(crate) struct OwnSessions(Mutex<HashSet<String>>);

impl OwnSessions {
    const MOST: usize = 8192;

    pub(crate) fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0.lock()
    }

    pub(crate) fn note(&self, id: &str) {
        let mut ids = self.lock();
        if ids.len() >= Self::MOST {
            ids.clear();
        }
        ids.insert(id.to_owned());
    }
}

/// The node that sessions belong to by default. It has no agent, so no restart deregisters it.
pub(crate) const AGENTLESS: &str = "kvdb";

/// The node that new sessions belong to. They end when it is deregistered.
///
/// A handle starts with `Named` if the user has chosen a node, and otherwise with `Agentless`. It changes to `Agent` if it may
/// not use that node, and to `Server` if the datacenter doesn't know the agent.
#[derive(Clone, Debug)]
pub(crate) enum Node {
    Named(String),
    Agentless,
    /// The node of the agent that receives the request.
    Agent,
    /// A server of another datacenter.
    Server(String),
}

impl Node {
    pub(crate) fn first(config: &ConsulConfig) -> Self {
        match config.session_node.as_deref() {
            None => Self::Agentless,
            Some("") => Self::Agent,
            Some(name) => Self::Named(name.to_owned()),
        }
    }

    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Named(name) | Self::Server(name) => Some(name),
            Self::Agentless => Some(AGENTLESS),
            Self::Agent => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use kvdb_core::ErrorKind;

    use super::*;

    #[test]
    fn only_a_valid_session_id_is_put_into_a_path() {
        let good = LeaseId::Text("1e14370d-ad5d-f95f-d5f6-e99012520949".into());
        assert!(session(&good).is_ok());
        for bad in [
            LeaseId::Number(7),
            LeaseId::Text("x".into()),
            LeaseId::Text("../../kv/a?recurse&x=0000000000000000".into()),
            LeaseId::Text("1e14370d-ad5d-f95f-d5f6-e9901252/949".into()),
        ] {
            assert_eq!(*session(&bad).unwrap_err().kind(), ErrorKind::LeaseNotFound, "{bad}");
        }
    }
}
