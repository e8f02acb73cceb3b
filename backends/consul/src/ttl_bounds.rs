//! The servers' bounds of a TTL. An agent logs each refused request as an error, so only requests that it is known to
//! allow are sent to find them.

use std::time::Duration;

use kvdb_core::ErrorKind;
use serde_json::Value;

use crate::client::{Client, Request};
use crate::config::BOUNDS;
use crate::duration;

/// Reads the bounds from the settings of the agent, if that is a server of the datacenter and shows them to everybody.
pub(crate) async fn read(client: &Client, datacenter: Option<&str>) -> Option<(Duration, Duration)> {
    let get = async |path: &str| client.send(&Request::get(path)).await;
    let allowed = match get("/v1/status/leader").await.ok()?.allows_by_default {
        Some(allowed) => allowed,
        // This takes no right. Without ACLs the reply is 401, which is not logged (measured on 1.8.7).
        None => get("/v1/acl/replication").await.is_err_and(|error| *error.kind() == ErrorKind::PermissionDenied),
    };
    if !allowed {
        return None;
    }
    let agent: Value = get("/v1/agent/self").await.ok()?.json().ok()?;
    let own = agent.pointer("/Config/Datacenter")?.as_str()?;
    let decides = agent.pointer("/Config/Server")?.as_bool()? && datacenter.is_none_or(|name| name == own);
    let min = duration::parse(agent.pointer("/DebugConfig/SessionTTLMin")?.as_str()?)?;
    decides.then_some(if min.is_zero() { BOUNDS } else { (min, BOUNDS.1) })
}
