//! Discovers the servers' TTL bounds. An agent logs each denied request as an error, so discovery sends only requests
//! that are known to be allowed.

use std::time::Duration;

use kvdb_core::{Error, ErrorKind, Limits, Result};
use parking_lot::Mutex;
use serde_json::Value;

use crate::config::{BOUNDS, ConsulConfig};
use crate::connection::{ApiRequest, Client};
use crate::protocol::duration;

/// The TTL bounds as known to a handle.
///
/// If the handle could not read the bounds when it was opened, it reports Consul's defaults, and applications choose
/// their TTLs accordingly. It therefore keeps accepting those TTLs even if the servers' minimum turns out to be higher.
/// Such sessions get the servers' minimum, and `ttl_slack` covers the difference.
#[derive(Debug)]
pub(crate) struct Bounds {
    /// The servers' minimum and maximum TTL, or `None` until a server has reported them.
    known: Mutex<Option<(Duration, Duration)>>,
    /// The shortest TTL that the handle reported at first.
    promised: Duration,
}

impl Bounds {
    pub(crate) fn new(known: Option<(Duration, Duration)>) -> Self {
        Self { known: Mutex::new(known), promised: known.unwrap_or(BOUNDS).0 }
    }

    pub(crate) fn limits(&self, config: &ConsulConfig) -> Limits {
        let limits = config.limits(*self.known.lock());
        Limits { ttl_min: limits.ttl_min.min(self.promised), ..limits }
    }

    /// Returns the TTL of the session for a lease.
    pub(crate) fn session_ttl(&self, ttl: Duration) -> Result<Duration> {
        let Some((min, max)) = *self.known.lock() else { return Ok(ttl) };
        if ttl < min.min(self.promised) || ttl > max {
            let message = format!("{ttl:?} is not granted; the servers take TTLs from {min:?} to {max:?}");
            return Err(Error::new(ErrorKind::TtlNotSupported { min, max: Some(max) }, message));
        }
        Ok(ttl.max(min))
    }

    /// Records the bounds from a `TtlNotSupported` error. Returns `false` for any other error.
    pub(crate) fn learn(&self, error: &Error) -> bool {
        let ErrorKind::TtlNotSupported { min, max: Some(max) } = *error.kind() else { return false };
        let is_new = self.known.lock().replace((min, max)) != Some((min, max));
        if is_new && min > self.promised {
            tracing::warn!("the servers' session_ttl_min is {min:?}; keys and locks with a shorter TTL last that long");
        }
        true
    }
}

/// Reads the bounds from the agent's configuration, if the agent is a server in the target datacenter and ACLs allow
/// access by default.
pub(crate) async fn read(client: &Client) -> Option<(Duration, Duration)> {
    let get = async |path: &str| client.send(&ApiRequest::get(path)).await;
    let allowed = match get("/v1/status/leader").await.ok()?.allows_by_default {
        Some(allowed) => allowed,
        // This endpoint needs no permission. If ACLs are disabled, it returns 401, which is not logged (measured on 1.8.7).
        None => get("/v1/acl/replication").await.is_err_and(|error| *error.kind() == ErrorKind::PermissionDenied),
    };
    if !allowed {
        return None;
    }
    let agent: Value = get("/v1/agent/self").await.ok()?.json().ok()?;
    let own = agent.pointer("/Config/Datacenter")?.as_str()?;
    let datacenter = client.config.datacenter.as_deref();
    let decides = agent.pointer("/Config/Server")?.as_bool()? && datacenter.is_none_or(|name| name == own);
    let min = duration::parse(agent.pointer("/DebugConfig/SessionTTLMin")?.as_str()?)?;
    decides.then_some(if min.is_zero() { BOUNDS } else { (min, BOUNDS.1) })
}
