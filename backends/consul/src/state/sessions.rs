//! The sessions that a handle has created, and their node.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard};

use kvdb_net::locked;

use crate::config::ConsulConfig;

/// The sessions that this handle created recently. A put on a key that one of them holds can skip the session lookup.
#[derive(Debug, Default)]
pub(crate) struct OwnSessions(Mutex<HashSet<String>>);

impl OwnSessions {
    const MOST: usize = 8192;

    pub(crate) fn lock(&self) -> MutexGuard<'_, HashSet<String>> {
        locked(&self.0)
    }

    pub(crate) fn note(&self, id: &str) {
        let mut ids = self.lock();
        if ids.len() >= Self::MOST {
            ids.clear();
        }
        ids.insert(id.to_owned());
    }
}

/// The node that new sessions belong to. They end when it is deregistered.
#[derive(Debug)]
pub(crate) struct SessionNode {
    /// `None` means the node of the agent that receives the request.
    name: Mutex<Option<String>>,
    /// Whether another node may be chosen, which is the case if the user set a datacenter but no node.
    pub(crate) may_change: bool,
}

impl SessionNode {
    pub(crate) fn new(config: &ConsulConfig) -> Self {
        let name = config.session_node.clone().filter(|name| !name.is_empty());
        Self { may_change: name.is_none() && config.datacenter.is_some(), name: Mutex::new(name) }
    }

    pub(crate) fn name(&self) -> MutexGuard<'_, Option<String>> {
        locked(&self.name)
    }
}
