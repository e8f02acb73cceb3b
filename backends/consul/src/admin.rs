//! Lists a datacenter's servers and reads an agent's version.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use kvdb_core::{AdminReply, AdminRequest, Capabilities, Error, ErrorKind, MemberInfo, Result};
use kvdb_net::Call;
use serde::Deserialize;
use tokio::time::timeout;

use crate::connection::{ApiRequest, Client};
use crate::error::silent;
use crate::protocol::origin::HEALTH;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    servers: Vec<Server>,
}

/// A server in the Raft configuration.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    #[serde(rename = "ID")]
    id: String,
    node: String,
    address: String,
    leader: bool,
    voter: bool,
}

/// A node in the gossip pool.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    #[serde(default)]
    tags: HashMap<String, String>,
    status: i64,
}

/// The server health report from the leader's autopilot.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Report {
    servers: Option<Vec<Reported>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Reported {
    #[serde(rename = "ID")]
    id: String,
    serf_status: String,
    version: String,
}

/// How long to wait for the autopilot report. A new leader needs about 2 s to produce its first one (measured on 1.8.7).
const REPORT_TIMEOUT: Duration = Duration::from_secs(4);

/// The gossip status of a live node.
const ALIVE: i64 = 1;

pub(crate) async fn admin(client: &Client, request: &AdminRequest) -> Result<AdminReply> {
    match request {
        // Gossip shows which members are alive, so there is no need to query each one.
        AdminRequest::ListMembers { .. } => members(client).await.map(AdminReply::Members),
        _ if request.needs() == Capabilities::USERS => Err(Error::unsupported(Capabilities::USERS)),
        AdminRequest::Endpoints => Ok(AdminReply::Endpoints(client.endpoints())),
        AdminRequest::SetEndpoints(endpoints) => client.set_endpoints(endpoints).map(|()| AdminReply::Done),
        // The servers compact the Raft log themselves.
        AdminRequest::Defragment { .. } => Err(Error::unsupported(Capabilities::COMPACT)),
        _ => Err(Error::new(
            ErrorKind::Unsupported(Capabilities::MEMBERS),
            "kvdb can only list the servers of Consul; they join with `-retry-join` and leave with `consul leave`",
        )),
    }
}

async fn members(client: &Client) -> Result<BTreeMap<u64, MemberInfo>> {
    let (raft, gossip) =
        (ApiRequest::get("/v1/operator/raft/configuration?stale"), ApiRequest::get("/v1/agent/members"));
    let (raft, gossip) =
        futures_util::future::try_join(client.send(&raft), client.send(&gossip)).await.map_err(with_rights)?;
    let raft: Configuration = raft.json()?;
    let gossip: Vec<Member> = gossip.json()?;
    let mut members: Vec<_> = raft.servers.into_iter().map(|server| info(server, &gossip)).collect();
    // The agent's gossip pool omits other datacenters and nodes that the token may not read, so fall back to autopilot.
    if members.iter().any(|member| member.version.is_empty()) && members.iter().any(|member| member.leader) {
        let report = timeout(REPORT_TIMEOUT, report(client)).await;
        let report = match report.unwrap_or_else(|_| Err(silent(Call::Read, REPORT_TIMEOUT))) {
            // A server may be missing only because gossip forgets dead servers, so tolerate a failed report.
            Err(_) if members.iter().any(|member| member.healthy) => Vec::new(),
            report => report?,
        };
        for member in members.iter_mut().filter(|member| member.version.is_empty()) {
            if let Some(reported) = report.iter().find(|reported| reported.id == member.id) {
                member.healthy = reported.serf_status == "alive";
                member.version.clone_from(&reported.version);
            }
        }
    }
    Ok(members.into_iter().map(|member| (number(&member.id), member)).collect())
}

async fn report(client: &Client) -> Result<Vec<Reported>> {
    loop {
        match client.send(&ApiRequest::get(HEALTH)).await?.json::<Report>()?.servers {
            Some(servers) if !servers.is_empty() => return Ok(servers),
            _ => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Rewrites a `PermissionDenied` error to name the permissions needed to list the members.
fn with_rights(error: Error) -> Error {
    const RIGHTS: &str =
        r#"to list the servers, the token needs operator = "read" and node_prefix "" { policy = "read" }"#;
    if *error.kind() == ErrorKind::PermissionDenied { Error::new(ErrorKind::PermissionDenied, RIGHTS) } else { error }
}

fn info(server: Server, gossip: &[Member]) -> MemberInfo {
    let same = |member: &&Member| match member.tags.get("id") {
        Some(id) => *id == server.id,
        None => member.name == server.node,
    };
    let member = gossip.iter().find(same);
    let build = member.and_then(|member| member.tags.get("build")).map(String::as_str).unwrap_or_default();
    let mut info = MemberInfo::default();
    info.healthy = member.is_some_and(|member| member.status == ALIVE);
    info.version = build.split(':').next().unwrap_or_default().to_owned();
    info.id = server.id;
    info.name = server.node;
    info.peer_urls = vec![server.address];
    info.leader = server.leader;
    info.learner = !server.voter;
    info.started = true;
    info
}

/// Derives a numeric member id from the first 64 bits of a server's UUID. Other ids are hashed.
fn number(id: &str) -> u64 {
    let digits: String = id.chars().filter(|char| *char != '-').take(16).collect();
    u64::from_str_radix(&digits, 16).unwrap_or_else(|_| {
        // FNV-1a gives the same number in every process.
        id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
    })
}

/// Returns the version of the agent. The token needs `agent:read`.
///
/// # Errors
/// Returns `Timeout` if the agent does not reply within `limit`.
pub(crate) async fn version(client: &Client, limit: Duration) -> Result<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Itself {
        config: Config,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Config {
        version: String,
    }
    let request = ApiRequest::get("/v1/agent/self");
    let timed_out = |_| client.unanswered_name().unwrap_or_else(|| silent(Call::Read, limit));
    let reply = timeout(limit, client.send(&request)).await.map_err(timed_out)??;
    let agent: Itself = reply.json()?;
    Ok(agent.config.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_a_number_that_stays() {
        assert_eq!(number("b81d1dda-e121-4c64-d871-6dee0cffaf2c"), 0xb81d_1dda_e121_4c64);
        // With an old Raft protocol version, a server's id is its address.
        assert_eq!(number("127.0.0.1:8300"), number("127.0.0.1:8300"));
        assert_ne!(number("127.0.0.1:8300"), number("127.0.0.2:8300"));
    }
}
